package router

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// maxConfigureAttempts limits how often a change of settings is repeated because another client changed them first.
const maxConfigureAttempts = 32

type lookUpResult struct {
	UID    core.QID
	Memory bool // the queue is a memory queue, of which other shards have no copy
}

type declareCall struct {
	Name     string
	Config   settings.QueueConfig
	Bindings []core.Binding
}

type declareResult struct {
	Queue   core.Queue
	Created bool
}

// configureCall replaces a queue's settings if they still equal Before. Both values are a settings.QueueConfig in JSON.
type configureCall struct {
	Name          string
	Before, After []byte
}

type configureResult struct {
	Queue    core.Queue
	Conflict bool
}

type describeCall struct {
	Name  string
	Touch bool
}

// pageCall asks for one page of a list.
type pageCall struct {
	Key, After string // Key is the prefix, filter or queue that selects the list
	Limit      int
}

// route returns the route of a queue. Only the home shard can tell that a queue does not exist, so it is asked if this
// shard has no copy.
func (r *Router) route(ctx context.Context, c *core.Client, name string) (core.Route, error) {
	if !r.isHome() && c.ReservedQueue(name) {
		return r.homeRoute, nil
	}
	route, err := r.entries.Route(name)
	if err != core.ErrNoQueue {
		return route, err
	}
	if suspended := r.Suspended(); suspended != nil || r.isHome() {
		return route, cmp.Or(suspended, err)
	}
	found, err := lookUpMethod.query(ctx, r, core.HomeShard, r.broker, name)
	if err != nil {
		return core.Route{}, err
	}
	if found.Memory {
		route = r.homeRoute
		route.UID = found.UID
		return route, nil
	}
	if route, err = r.entries.Route(name); err == core.ErrNoQueue {
		err = fmt.Errorf("%w: shard %d has not received the definition of queue %q yet",
			core.ErrShardUnavailable, r.shard, name)
	}
	return route, err
}

// serveLookUp returns once the calling shard has a copy of the queue.
func serveLookUp(ctx context.Context, s *inbound, _ *core.Client, name string) (lookUpResult, error) {
	r := s.router
	route, err := r.entries.Route(name)
	if err != nil {
		return lookUpResult{}, err
	}
	if route.Config.Kind == settings.KindMemory {
		return lookUpResult{UID: route.UID, Memory: true}, nil
	}
	return lookUpResult{UID: route.UID}, r.peers.all()[s.peer.Remote().Shard].copier.awaitSynced(ctx, name)
}

// queueRouter manages queues across shards. The home shard makes every change, and waits until the partitions have it.
type queueRouter struct{ router *Router }

// Declare implements core.Router.
func (v queueRouter) Declare(
	ctx context.Context, c *core.Client, name string, cfg settings.QueueConfig, bindings []core.Binding,
) (core.Queue, bool, error) {
	r := v.router
	if r.isHome() {
		if err := r.Suspended(); err != nil {
			return core.Queue{}, false, err
		}
		q, created, err := c.Local().Declare(ctx, name, cfg, bindings...)
		if err != nil {
			return q, created, err
		}
		for _, shard := range q.Placement.Partitions {
			if p := r.peers.all()[shard]; p != nil && !created {
				// The client may be repeating a creation that a failover has interrupted.
				p.copier.markIfNeverCompared(name)
			}
		}
		return q, created, r.catalog.confirm(ctx, name, q.Placement.Partitions)
	}
	if r.peers.leastBusy(core.HomeShard) == nil {
		// Many applications declare their queues when they start. Let them start while the home shard is down.
		if q, err := c.Local().Queue(ctx, name); err == nil {
			return q, false, nil
		}
	}
	out, err := declareMethod.query(ctx, r, core.HomeShard, c, declareCall{name, cfg, bindings})
	return out.Queue, out.Created, err
}

// Configure implements core.Router.
func (v queueRouter) Configure(
	ctx context.Context, c *core.Client, name string, edit func(*settings.QueueConfig) error,
) (core.Queue, error) {
	r := v.router
	if r.isHome() {
		if err := r.Suspended(); err != nil {
			return core.Queue{}, err
		}
		q, err := c.Local().Configure(ctx, name, edit)
		if err == nil {
			err = r.catalog.confirm(ctx, name, q.Placement.Partitions)
		}
		return q, err
	}
	for range maxConfigureAttempts {
		in := configureCall{Name: name}
		var cfg settings.QueueConfig
		var err error
		if in.Before, err = settingsMethod.query(ctx, r, core.HomeShard, c, name); err == nil {
			err = json.Unmarshal(in.Before, &cfg)
		}
		if err == nil {
			err = edit(&cfg)
		}
		if err != nil {
			return core.Queue{}, err
		}
		if in.After, err = json.Marshal(&cfg); err != nil {
			return core.Queue{}, fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
		}
		if out, err := configureMethod.call(ctx, r, core.HomeShard, c, in); err != nil || !out.Conflict {
			return out.Queue, err
		}
	}
	return core.Queue{}, fmt.Errorf("%w: other clients keep changing the settings of queue %q",
		core.ErrShardUnavailable, name)
}

// errUnchanged makes Client.Configure return without storing anything.
var errUnchanged = errors.New("settings were not changed")

func serveSettings(ctx context.Context, _ *inbound, c *core.Client, name string) (encoded []byte, err error) {
	_, err = c.Configure(ctx, name, func(cfg *settings.QueueConfig) (err error) {
		if encoded, err = json.Marshal(cfg); err != nil {
			return err
		}
		return errUnchanged
	})
	if err == errUnchanged {
		err = nil
	}
	return encoded, err
}

func serveConfigure(ctx context.Context, s *inbound, c *core.Client, in configureCall) (configureResult, error) {
	q, err := queueRouter{s.router}.Configure(ctx, c, in.Name, func(cfg *settings.QueueConfig) error {
		if current, err := json.Marshal(cfg); err != nil || !bytes.Equal(current, in.Before) {
			return errUnchanged
		}
		*cfg = settings.QueueConfig{}
		return json.Unmarshal(in.After, cfg)
	})
	if err == errUnchanged {
		return configureResult{Conflict: true}, nil
	}
	return configureResult{Queue: q}, err
}

// DeleteIfEmpty implements core.Router.
func (v queueRouter) DeleteIfEmpty(ctx context.Context, c *core.Client, name string) error {
	if err := v.router.Suspended(); err != nil {
		return err
	}
	if err := c.Local().DeleteIf(ctx, name, core.IfEmpty); err != nil {
		return err
	}
	return v.router.catalog.confirm(ctx, name, nil)
}

// Delete implements core.Router.
func (v queueRouter) Delete(ctx context.Context, c *core.Client, name string) error {
	r := v.router
	if r.isHome() {
		return r.catalog.delete(ctx, c, name)
	}
	if k := r.peers.all()[core.HomeShard].current.Load(); k != nil {
		defer k.forgetMemoryQueue(name)
	}
	_, err := deleteMethod.call(ctx, r, core.HomeShard, c, name)
	return err
}

// Queue implements core.Router.
func (v queueRouter) Queue(ctx context.Context, c *core.Client, name string) (core.Queue, error) {
	r := v.router
	q, err := c.Local().Queue(ctx, name)
	if err != core.ErrNoQueue || r.isHome() {
		return q, err
	}
	route, err := r.route(ctx, c, name)
	if err != nil {
		return core.Queue{}, err
	}
	if route.Config == r.homeRoute.Config {
		return describeMethod.query(ctx, r, core.HomeShard, c, describeCall{Name: name})
	}
	return c.Local().Queue(ctx, name)
}

// Touch implements core.Router. Only queues on the home shard can expire.
func (v queueRouter) Touch(ctx context.Context, c *core.Client, name string) (core.Queue, error) {
	if !c.ReservedQueue(name) {
		if q, err := v.Queue(ctx, c, name); err != nil || !expires(&q.Config) {
			return q, err
		}
	}
	return describeMethod.query(ctx, v.router, core.HomeShard, c, describeCall{Name: name, Touch: true})
}

// Queues implements core.Router. While the home shard is down, the result lacks the internal queues.
func (v queueRouter) Queues(ctx context.Context, c *core.Client, prefix, after string, max int) ([]string, error) {
	r := v.router
	if internal := c.ReservedQueue(prefix); internal || r.peers.leastBusy(core.HomeShard) != nil {
		names, err := queuesMethod.query(ctx, r, core.HomeShard, c, pageCall{prefix, after, max})
		if internal || !errors.Is(err, core.ErrShardUnavailable) {
			return names, err
		}
	}
	return c.Local().Queues(ctx, prefix, after, max)
}

func handleQueues(h handlers) {
	lookUpMethod.handleBlocking(h, serveLookUp)
	settingsMethod.handleBlocking(h, serveSettings)
	configureMethod.handleBlocking(h, serveConfigure)
	declareMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, in declareCall,
	) (out declareResult, err error) {
		out.Queue, out.Created, err = queueRouter{s.router}.Declare(ctx, c, in.Name, in.Config, in.Bindings)
		return out, err
	})
	deleteMethod.handleBlocking(h, func(ctx context.Context, s *inbound, c *core.Client, name string) (none, error) {
		return none{}, s.router.catalog.delete(ctx, c, name)
	})
	describeMethod.handleBlocking(h, func(
		ctx context.Context, _ *inbound, c *core.Client, in describeCall,
	) (core.Queue, error) {
		if in.Touch {
			return c.Touch(ctx, in.Name)
		}
		return c.Queue(ctx, in.Name)
	})
	queuesMethod.handleBlocking(h, func(
		ctx context.Context, _ *inbound, c *core.Client, in pageCall,
	) ([]string, error) {
		return c.Queues(ctx, in.Key, in.After, in.Limit)
	})
}
