package command

import (
	"context"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// Time limit and polling interval when waiting for a new primary.
const (
	FailoverTimeout = 30 * time.Second
	FailoverPoll    = 20 * time.Millisecond
)

// ClusterStatus returns the cluster as the node at --admin sees it.
func ClusterStatus(ctx context.Context, c *Client) (status.Cluster, error) {
	st := status.Cluster{Nodes: []status.Node{}}
	err := Call(ctx, c, adminapi.GetCluster, nil, &st)
	return st, err
}
