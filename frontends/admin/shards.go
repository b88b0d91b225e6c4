package admin

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/leasemq/broker/core"
)

// shardChangeTimeout limits a request to add or drain a shard. It is shorter than relayResponseWait.
const shardChangeTimeout = 50 * time.Second

// Values of Shard.State.
const (
	ShardStarting = "starting" // some of its nodes are running, but it has not connected to shard 0
	ShardJoined   = "joined"   // it has connected to shard 0, but has not been added
	ShardActive   = "active"
	ShardDraining = "draining" // it takes no new sends, and retires once it is empty
	ShardRetired  = "retired"
)

// Shards gives the admin API access to the shards of a cluster. Its methods must be safe for concurrent use. They are
// called only on a primary.
type Shards interface {
	// List describes the shards. An unreachable shard does not cause an error.
	List(ctx context.Context) (ShardList, error)
	// Add registers a shard, and Drain starts to retire one. They run on shard 0, and succeed if they are repeated.
	Add(ctx context.Context, shard int) error
	Drain(ctx context.Context, shard int) error
	// Confirm returns the consequences of accepting that a suspended shard has lost data, or none if the shard is not
	// suspended. If apply is set, it also makes the shard resume, provided that the consequences are those of the given
	// preview; see ShardConfirmation.Preview.
	Confirm(ctx context.Context, shard int, apply bool, preview string) (ShardConfirmation, error)
	// Suspended reports whether this shard has returned empty or older. It must not block.
	Suspended() bool
	// Peers reports, for each other shard that is in use, whether it is reachable. It must not block.
	Peers() map[int]bool
	// Reports returns one report per name from each other shard that responds. It skips unreachable shards at once.
	Reports(ctx context.Context, names []string) map[int][]core.QueueReport
	// Dial connects to the admin API of a shard's primary.
	Dial(ctx context.Context, shard int) (net.Conn, error)
}

// ShardList is the view that one shard has of all shards.
type ShardList struct {
	Shard    int      `json:"shard"`              // the reporting shard
	Shards   []Shard  `json:"shards"`             // sorted by number
	Problems []string `json:"problems"`           // empty if all shards are healthy
	Warnings []string `json:"warnings,omitempty"` // those in the cluster status of each shard
}

// Shard is the status of one shard.
type Shard struct {
	Shard     int    `json:"shard"`
	State     string `json:"state"`
	Primary   string `json:"primary,omitempty"` // empty if unknown, or if the shard has stopped responding
	Admin     string `json:"admin,omitempty"`   // address of the primary's admin listener
	Reachable bool   `json:"reachable"`         // whether the shard has responded to the reporting shard
	// Suspended is set if the shard has returned empty or older. It is not used until its data returns or an operator
	// confirms the loss.
	Suspended bool `json:"suspended,omitzero"`
	// FailuresTolerated is the number of additional node failures that the shard can survive, or nil if unknown.
	FailuresTolerated *int     `json:"failures_tolerated,omitzero"`
	Problems          []string `json:"problems,omitempty"` // also listed in ShardList.Problems
	// Partitions counts the queues that have a partition on the shard, and Messages the messages in them. Both are nil
	// if the shard is unreachable or suspended.
	Partitions *int   `json:"partitions,omitempty"`
	Messages   *int64 `json:"messages,omitempty"`
	// Largest lists up to five queues with the most messages on the shard, largest first.
	Largest []ShardBacklog `json:"largest,omitempty"`
}

// ShardBacklog counts the messages of one queue on one shard.
type ShardBacklog struct {
	Queue       string `json:"queue"`
	Messages    int64  `json:"messages"`
	Ready       int64  `json:"ready"`
	Blocked     int64  `json:"blocked,omitzero"`
	InFlight    int64  `json:"in_flight"`
	Delayed     int64  `json:"delayed"`
	DeadLetters bool   `json:"dead_letters,omitzero"` // the queue is a dead-letter queue
}

// ShardConfirmation describes what it means to confirm that a shard has lost data.
type ShardConfirmation struct {
	Effects []string `json:"effects"` // empty if the shard is not suspended
	// Preview identifies the effects. A confirmation that passes it is refused if they have changed, and a confirmation that
	// discards messages or replaces users and policies must pass it.
	Preview string `json:"preview,omitempty"`
}

// AddShardRequest names the shard to add.
type AddShardRequest struct {
	Shard *int `json:"shard"`
}

func (a *backend) listShards(r *http.Request) (int, any, error) {
	if a.shards == nil {
		return 0, nil, errNoCluster
	}
	list, err := a.shards.List(r.Context())
	return http.StatusOK, list, err
}

func (a *backend) addShard(r *http.Request, body []byte) (int, any, error) {
	var req AddShardRequest
	if err := decode(body, &req); err != nil {
		return 0, nil, err
	}
	if req.Shard == nil {
		return 0, nil, fmt.Errorf("%w: shard is required", errBadRequest)
	}
	number := strconv.Itoa(*req.Shard)
	auditResource(r, number)
	return a.changeShard(r, number, Shards.Add)
}

func (a *backend) drainShard(r *http.Request) (int, any, error) {
	return a.changeShard(r, r.PathValue("shard"), Shards.Drain)
}

// resumeShard only describes the confirmation unless the method is POST.
func (a *backend) resumeShard(r *http.Request) (int, any, error) {
	var out ShardConfirmation
	_, _, err := a.changeShard(r, r.PathValue("shard"), func(s Shards, ctx context.Context, shard int) (err error) {
		out, err = s.Confirm(ctx, shard, r.Method == http.MethodPost, r.URL.Query().Get("preview"))
		return err
	})
	return http.StatusOK, out, err
}

// suspended reports whether this shard's own counts must not be trusted.
func (a *backend) suspended() bool { return a.shards != nil && a.shards.Suspended() }

func (a *backend) changeShard(r *http.Request, number string, change func(Shards, context.Context, int) error) (int, any, error) {
	shard, err := strconv.Atoi(number)
	switch {
	case err != nil || shard < 0 || shard > core.MaxShard:
		return 0, nil, fmt.Errorf("%w: invalid shard %.40q: use a number from 0 to %d", errBadRequest, number, core.MaxShard)
	case a.shards == nil:
		return 0, nil, errNoCluster
	}
	ctx, cancel := context.WithTimeout(r.Context(), shardChangeTimeout)
	defer cancel()
	return http.StatusNoContent, nil, change(a.shards, ctx, shard)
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
