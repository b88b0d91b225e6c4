package router

import (
	"context"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
)

// Limits of one page of records, retained messages or catalog entries.
const (
	pageEntries = 256
	pageBytes   = 1 << 20
)

// page holds records or retained messages, in name order.
type page struct {
	Entries []pageEntry
	More    bool
	size    int
}

type pageEntry struct {
	Name  string
	Value []byte
}

// add appends an entry, and reports whether the page has room for another.
func (p *page) add(name string, value []byte) bool {
	p.Entries = append(p.Entries, pageEntry{name, value})
	p.size = p.size + len(value)
	p.More = len(p.Entries) >= pageEntries || p.size >= pageBytes
	return !p.More
}

type isRetainedCall struct {
	Topic string
	ID    core.MessageID
}

type serviceCall struct {
	Service     string
	Request     [][]byte
	Permissions string // from core.Engine.PermissionsKey
}

// homeRouter sends the calls about topics and records to the home shard.
type homeRouter struct{ router *Router }

// Bind implements core.Router.
func (v homeRouter) Bind(ctx context.Context, c *core.Client, b core.Binding) error {
	_, err := bindMethod.query(ctx, v.router, core.HomeShard, c, b)
	return err
}

// Unbind implements core.Router.
func (v homeRouter) Unbind(ctx context.Context, c *core.Client, filter, name string) error {
	_, err := unbindMethod.call(ctx, v.router, core.HomeShard, c, core.Binding{Filter: filter, Queue: name})
	return err
}

// Bindings implements core.Router.
func (v homeRouter) Bindings(
	ctx context.Context, c *core.Client, name, after string, limit int,
) ([]core.Binding, error) {
	return bindingsMethod.query(ctx, v.router, core.HomeShard, c, pageCall{name, after, limit})
}

// ResumeBindings implements core.Router.
func (v homeRouter) ResumeBindings(ctx context.Context, c *core.Client, name string) error {
	_, err := resumeBindingsMethod.query(ctx, v.router, core.HomeShard, c, name)
	return err
}

// IsRetained implements core.Router.
func (v homeRouter) IsRetained(c *core.Client, topic string, id core.MessageID) (bool, error) {
	return isRetainedMethod.query(v.router.ctx, v.router, core.HomeShard, c, isRetainedCall{topic, id})
}

// RetainedAfter implements core.Router.
func (v homeRouter) RetainedAfter(
	ctx context.Context, c *core.Client, filter, after string, visit func(string, *core.Stored) bool,
) error {
	var bad error
	err := v.walk(ctx, retainedMethod, c, pageCall{Key: filter, After: after}, func(topic string, record []byte) bool {
		var m core.Stored
		bad = message.Decode(record, &m)
		return bad == nil && visit(topic, &m)
	})
	if err != nil {
		return err
	}
	return bad
}

// Record implements core.Router.
func (v homeRouter) Record(ctx context.Context, c *core.Client, name string) ([]byte, error) {
	p, err := recordMethod.query(ctx, v.router, core.HomeShard, c, name)
	if err != nil || len(p.Entries) == 0 {
		return nil, err
	}
	return append([]byte{}, p.Entries[0].Value...), nil // an empty value is not nil
}

// Records implements core.Router.
func (v homeRouter) Records(
	ctx context.Context, c *core.Client, prefix, after string, visit func(string, []byte) bool,
) error {
	return v.walk(ctx, recordsMethod, c, pageCall{Key: prefix, After: after}, visit)
}

// Call implements core.Router.
func (v homeRouter) Call(ctx context.Context, c *core.Client, service string, request [][]byte) ([][]byte, error) {
	permissions := v.router.options.Engine.PermissionsKey(c)
	return serviceMethod.call(ctx, v.router, core.HomeShard, c, serviceCall{service, request, permissions})
}

// walk fetches pages until the list ends or visit returns false.
func (v homeRouter) walk(
	ctx context.Context, m method[pageCall, page], c *core.Client, in pageCall, visit func(string, []byte) bool,
) error {
	for {
		p, err := m.query(ctx, v.router, core.HomeShard, c, in)
		for _, e := range p.Entries {
			in.After = e.Name
			if !visit(e.Name, e.Value) {
				return nil
			}
		}
		if err != nil || !p.More {
			return err
		}
	}
}

func handleHome(h handlers) {
	publishTopicMethod.handle(h, func(
		_ *inbound, c *core.Client, in core.TopicPublish, respond func([]core.TopicResult, error),
	) error {
		return c.PublishTopicAsync(in, respond)
	})
	serviceMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, in serviceCall,
	) ([][]byte, error) {
		c, err := s.router.options.Engine.WithPermissions(c, in.Permissions)
		if err != nil {
			return nil, err
		}
		return c.Call(ctx, in.Service, in.Request)
	})
	bindMethod.handleBlocking(h, func(ctx context.Context, _ *inbound, c *core.Client, b core.Binding) (none, error) {
		return none{}, c.Bind(ctx, b)
	})
	unbindMethod.handleBlocking(h, func(ctx context.Context, _ *inbound, c *core.Client, b core.Binding) (none, error) {
		return none{}, c.Unbind(ctx, b.Filter, b.Queue)
	})
	bindingsMethod.handlePaged(h, func(
		ctx context.Context, _ *inbound, c *core.Client, in pageCall,
	) ([]core.Binding, error) {
		return c.Bindings(ctx, in.Key, in.After, in.Limit)
	})
	resumeBindingsMethod.handleBlocking(h, func(
		ctx context.Context, _ *inbound, c *core.Client, name string,
	) (none, error) {
		return none{}, c.ResumeBindings(ctx, name)
	})
	isRetainedMethod.handleBlocking(h, func(
		_ context.Context, _ *inbound, c *core.Client, in isRetainedCall,
	) (bool, error) {
		return c.Retained().Holds(in.Topic, in.ID)
	})
	retainedMethod.handlePaged(h, func(
		ctx context.Context, _ *inbound, c *core.Client, in pageCall,
	) (p page, err error) {
		err = c.Retained().Visit(ctx, in.Key, in.After, func(topic string, m *core.Stored) bool {
			return p.add(topic, message.EncodeWithBody(*m))
		})
		return p, err
	})
	recordMethod.handlePaged(h, func(ctx context.Context, _ *inbound, c *core.Client, name string) (p page, err error) {
		value, err := c.Record(ctx, name)
		if value != nil {
			p.add(name, value)
		}
		return p, err
	})
	recordsMethod.handlePaged(h, func(
		ctx context.Context, _ *inbound, c *core.Client, in pageCall,
	) (p page, err error) {
		err = c.Records(ctx, in.Key, in.After, p.add)
		return p, err
	})
}
