package cli

import (
	"context"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// Time limit and polling interval when waiting for a new primary.
const (
	failoverTimeout = 30 * time.Second
	failoverPoll    = 20 * time.Millisecond
)

func clusterStatus(ctx context.Context, c *client) (status.Cluster, error) {
	st := status.Cluster{Nodes: []status.Node{}}
	err := call(ctx, c, adminapi.GetCluster, nil, &st)
	return st, err
}
