package admin

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// shardChangeTimeout limits a request to add or drain a shard. It is shorter than relayResponseWait.
const shardChangeTimeout = 50 * time.Second

// Shards gives the admin API access to the shards of a cluster. Its methods must be safe for concurrent use. They are
// called only on a primary.
type Shards interface {
	// List describes the shards. An unreachable shard does not cause an error.
	List(ctx context.Context) (adminapi.ShardList, error)
	// Add registers a shard, and Drain starts to retire one. They run on shard 0, and succeed if they are repeated.
	Add(ctx context.Context, shard int) error
	Drain(ctx context.Context, shard int) error
	// Confirm returns the consequences of accepting that a suspended shard has lost data, or none if the shard is not
	// suspended. If apply is set, it also makes the shard resume, provided that the consequences are those of the given
	// preview; see ShardConfirmation.Preview.
	Confirm(ctx context.Context, shard int, apply bool, preview string) (adminapi.ShardConfirmation, error)
	// Suspended reports whether this shard has returned empty or older. It must not block.
	Suspended() bool
	// Peers reports, for each other shard that is in use, whether it is reachable. It must not block.
	Peers() map[int]bool
	// Reports returns one report per name from each other shard that responds. It skips unreachable shards at once.
	Reports(ctx context.Context, names []string) map[int][]core.QueueReport
	// Dial connects to the admin API of a shard's primary.
	Dial(ctx context.Context, shard int) (net.Conn, error)
}

func (a *backend) listShards(r *http.Request) (adminapi.ShardList, error) {
	if a.shards == nil {
		return adminapi.ShardList{}, errNoCluster
	}
	return a.shards.List(r.Context())
}

func (a *backend) addShard(r *http.Request, req adminapi.AddShardRequest) (adminapi.None, error) {
	if req.Shard == nil {
		return nil, fmt.Errorf("%w: shard is required", errBadRequest)
	}
	number := strconv.Itoa(*req.Shard)
	auditResource(r, number)
	return a.changeShard(r, number, Shards.Add)
}

func (a *backend) drainShard(r *http.Request) (adminapi.None, error) {
	return a.changeShard(r, r.PathValue("shard"), Shards.Drain)
}

// resumeShard only describes the confirmation unless the method is POST.
func (a *backend) resumeShard(r *http.Request) (adminapi.ShardConfirmation, error) {
	var out adminapi.ShardConfirmation
	_, err := a.changeShard(r, r.PathValue("shard"), func(s Shards, ctx context.Context, shard int) (err error) {
		out, err = s.Confirm(ctx, shard, r.Method == http.MethodPost, r.URL.Query().Get("preview"))
		return err
	})
	return out, err
}

// suspended reports whether this shard's own counts must not be trusted.
func (a *backend) suspended() bool { return a.shards != nil && a.shards.Suspended() }

func (a *backend) changeShard(
	r *http.Request, number string, change func(Shards, context.Context, int) error,
) (adminapi.None, error) {
	shard, err := strconv.Atoi(number)
	switch {
	case err != nil || shard < 0 || shard > core.MaxShard:
		return nil, fmt.Errorf("%w: invalid shard %.40q: use a number from 0 to %d",
			errBadRequest, number, core.MaxShard)
	case a.shards == nil:
		return nil, errNoCluster
	}
	ctx, cancel := context.WithTimeout(r.Context(), shardChangeTimeout)
	defer cancel()
	return nil, change(a.shards, ctx, shard)
}

// peers returns the other shards that are in use, and whether each is reachable.
func (a *backend) peers() map[int]bool {
	if a.shards == nil {
		return nil
	}
	return a.shards.Peers()
}

// ownShard returns the number of this shard, or nil if the cluster has no other shard.
func (a *backend) ownShard() *int {
	if len(a.peers()) == 0 {
		return nil
	}
	return new(a.engine.Shard())
}
