package core

import "fmt"

// A permit shows that a client's operation has been authorized. It is the only source of the operation's [Router], and of
// the parts of the engine that only the home shard has. Every method of [Client] therefore takes the same steps:
//
//	allowed, err := c.authorize(access.See, name)
//	if err != nil {
//		return QueueStats{}, err
//	}
//	if r := allowed.router(onPartitions); r != nil {
//		return r.Stats(ctx, c, name)
//	}
//	return c.engine.stats(name)
//
// Permits come from the authorize functions in access_check.go, and from [Client.unchecked]. A new method also needs
// an entry in cluster/router/permissions_test.go.
//
// A denial comes with the zero permit, whose methods panic.
type permit struct {
	client *Client
	queue  string // empty unless the operation is on a queue
}

// unchecked returns a permit for an operation that needs no permission, or whose parts are authorized one by one.
func (c *Client) unchecked() permit { return permit{client: c} }

// permitUnless returns a permit for an operation on the queue, which may be "", unless the operation has been denied.
func (c *Client) permitUnless(denied error, queue string) (permit, error) {
	if denied != nil {
		return permit{}, denied
	}
	return permit{c, queue}, nil
}

// Histories, schedules and jobs are on the home shard, and the router does not forward their operations.
var (
	errHistoryShard  = fmt.Errorf("%w: histories are on shard 0; use one of its nodes", ErrCrossShard)
	errScheduleShard = fmt.Errorf("%w: schedules and their queues must be on shard 0; connect to that shard", ErrCrossShard)
	errJobShard      = fmt.Errorf("%w: jobs can be listed and removed only on shard 0; connect to that shard", ErrCrossShard)
)

func (p permit) histories() (*Histories, error) {
	return atHome(p, &p.client.engine.histories, errHistoryShard)
}

func (p permit) schedules() (*Schedules, error) {
	return atHome(p, p.client.engine.schedules, errScheduleShard)
}

func (p permit) jobs() (*jobIndex, error) { return atHome(p, p.client.engine.jobs, errJobShard) }

// atHome returns a part of the engine on the home shard, and the refusal on any other.
func atHome[T any](p permit, part *T, refusal error) (*T, error) {
	if p.client.engine.shard != HomeShard {
		return nil, refusal
	}
	return part, nil
}

// router returns the router that must perform the operation, or nil if this shard's engine does.
func (p permit) router(on shardScope) Router {
	if !p.client.routed(on, p.queue) {
		return nil
	}
	return p.client.engine.currentRouter()
}

// A shardScope says which shards an operation involves.
type shardScope uint8

const (
	onAnyShard   shardScope = iota // any of them, so that the router always decides
	onHomeShard                    // the home shard, which has the catalog, the topics and the records
	onPartitions                   // those that store the queue's messages
)

// routed reports whether an operation of c goes to the router. The queue matters only with onPartitions.
func (c *Client) routed(on shardScope, queue string) bool {
	e := c.engine
	r := e.currentRouter()
	switch {
	case r == nil || c.isLocal:
		return false
	case on == onAnyShard || e.shard != HomeShard:
		return true
	case on == onHomeShard:
		return false
	case r.Suspended() != nil:
		return true
	}
	rec, err := e.queueRecord(queue)
	return err == nil && rec.Placement != nil
}
