package core

import (
	"context"
	"errors"
	"slices"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
)

// PublishTopic atomically copies messages to all bound queues and returns once they are durable. It appends one result
// per message to the out slice.
//
// It succeeds even if no queue is bound. It skips a queue for which the message is too large. If a queue with
// settings.OverflowReject is full, it stores nothing and returns ErrQueueFull. It skips such a queue instead if SkipFull
// is set, or if the users who bound the queue may not publish to the topic themselves. See also
// settings.QueueConfig.OperatorRejects. A queue that has used its share of the store is skipped only with SkipFull.
//
// A delayed message is stored until it is due, and is then copied to the queues bound at that time. Because those
// queues are not known yet, TopicResult.Matched is 1 for a delayed message.
//
// A FIFO queue needs a message group and a deduplication ID. If the group is missing, the topic is used. If the ID is
// missing, the message is treated as unique, unless the queue uses content-based deduplication.
func (c *Client) PublishTopic(ctx context.Context, p TopicPublish, out []TopicResult) (_ []TopicResult, err error) {
	if c.traced() {
		var trace publishTrace
		p.Messages, trace = c.tracePublish(Target{Topic: p.Topic, Retain: p.Retain}, p.Messages)
		defer func() { trace.end(err) }()
	}
	allowed, err := c.authorizePublish(&p)
	if err != nil {
		return out, err
	}
	msgs, tx, err := c.interceptBatch(ctx, "", p, p.Messages)
	if err != nil {
		return out, err
	}
	if tx != nil { // an interceptor has changed a destination
		if _, err := tx.Commit(ctx); err != nil {
			return out, err
		}
		return append(out, tx.Topics()...), nil
	}
	p.Messages = msgs
	if r := allowed.router(onHomeShard); r != nil {
		results, err := c.publishTopicVia(ctx, r, p)
		return append(out, results...), err
	}
	results, done, err := c.engine.publishTopic(c, &p, nil)
	if err != nil {
		return out, err
	}
	if done != nil {
		if err := c.engine.seq.AwaitAck(ctx, done); err != nil {
			return out, err
		}
	}
	return append(out, results...), nil
}

// PublishTopicAsync publishes to a topic, as PublishTopic does, without waiting for the commit. It calls the done
// callback as [Client.PublishAsync] does.
func (c *Client) PublishTopicAsync(p TopicPublish, done func([]TopicResult, error)) (err error) {
	if c.traced() {
		var trace publishTrace
		p.Messages, trace = c.tracePublish(Target{Topic: p.Topic, Retain: p.Retain}, p.Messages)
		done = endBefore(trace, done)
		defer func() {
			if err != nil {
				trace.end(err)
			}
		}()
	}
	allowed, err := c.authorizePublish(&p)
	if err != nil {
		return err
	}
	msgs, tx, err := c.interceptBatch(context.Background(), "", p, p.Messages)
	if err != nil {
		return err
	}
	if tx != nil { // an interceptor has changed a destination
		// Capture a copy of done. The parameter is reassigned above, so capturing it would allocate in every call.
		done := done
		return tx.CommitAsync(func(_ []Published, err error) {
			if done != nil {
				done(tx.Topics(), err)
			}
		})
	}
	p.Messages = msgs
	if r := allowed.router(onHomeShard); r != nil {
		return r.PublishTopic(context.Background(), c, p, done)
	}
	_, _, err = c.engine.publishTopic(c, &p, done)
	return err
}

// PublishTopicEach has the effect of one call of PublishTopicAsync, without a callback, for each of p.Messages. It calls
// refused with the error of each call that fails. If that returns an error, PublishTopicEach stops and returns it.
//
// It is faster than those calls, because it publishes the messages together whenever that makes no other difference.
func (c *Client) PublishTopicEach(p TopicPublish, refused func(error) error) error {
	n := c.topicBatchSize(&p)
	for rest := p.Messages; len(rest) > 0; {
		p.Messages = rest[:min(n, len(rest))]
		err := c.PublishTopicAsync(p, nil)
		if err != nil && n > 1 {
			n = 1 // nothing was published; find out which messages are refused
			continue
		}
		if err != nil {
			if err := refused(err); err != nil {
				return err
			}
		}
		rest = rest[len(p.Messages):]
	}
	return nil
}

// topicBatchSize returns how many of p.Messages can be published at a time without affecting each other.
//
// That is 1 for a retained message, and if the client's publishes cannot be merged.
func (c *Client) topicBatchSize(p *TopicPublish) int {
	e := c.engine
	if len(p.Messages) == 1 || p.Retain || !c.mayMergePublishes() || e.bindings.awaitLoaded() != nil {
		return 1
	}
	// Stay below the amount of work at which subscribers are skipped or the publisher has to wait for its turn.
	var buf [16]*binding
	weight := int64(1)
	for _, b := range e.bindings.tree.Append(buf[:0], p.Topic) {
		weight += b.weight()
	}
	return int(max(maxWorkWithoutTurn/weight, 1))
}

// mayMergePublishes reports whether nothing acts on each publish: no interceptor, trace, router or rate limit.
func (c *Client) mayMergePublishes() bool {
	e := c.engine
	return len(e.hooks.interceptors) == 0 && !c.traced() && !c.routed(onHomeShard, "") &&
		e.quotas.Policy().Limit(c.principal.Name, quota.PublishRate) == 0
}

// Bind creates or replaces a binding for an existing queue and returns once it is durable. Bindings of memory queues
// are not stored. An invalid selector yields an error that wraps both the syntax error and ErrInvalidArgument.
//
// Bind returns ErrQuota if the binding would exceed the user's memory or quota.Fanout.
//
// Bind normally returns ErrForbidden if the client may not create the binding. There is one exception: the binding
// already exists, and the client may read the topics and see the queue. Bind then succeeds and changes nothing.
func (c *Client) Bind(ctx context.Context, b Binding) error {
	allowed, err := c.authorizeBind(b.Filter, b.Queue)
	if err != nil {
		if c.checkTopic(access.Read, b.Filter) == nil && c.check(access.See, b.Queue) == nil {
			// An unreachable home shard is not a denial, because the binding may exist.
			if bound, err := c.isBound(ctx, b.Filter, b.Queue); bound || errors.Is(err, ErrShardUnavailable) {
				return err
			}
		}
		return c.auditDenial(err)
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.Bind(ctx, c, b)
	}
	return c.engine.bind(ctx, c, b)
}

func (c *Client) isBound(ctx context.Context, filter, queue string) (bool, error) {
	bindings, err := c.Bindings(ctx, queue, "", MaxQueueBindings)
	return err == nil && slices.ContainsFunc(bindings, func(b Binding) bool { return b.Filter == filter }), err
}

// Unbind durably removes a binding, or returns ErrNoBinding. Messages already enqueued are unaffected.
func (c *Client) Unbind(ctx context.Context, filter, name string) error {
	return c.unbind(ctx, nil, filter, name)
}

// unbind implements Unbind. The group may be nil.
func (c *Client) unbind(ctx context.Context, group *CommitGroup, filter, name string) error {
	allowed, err := c.authorize(access.Manage, name)
	if err != nil {
		return err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.Unbind(ctx, c, filter, name)
	}
	return c.engine.unbind(ctx, c, group, filter, name)
}

// Bindings returns one page of up to limit durable bindings.
//
// If name is set, it lists that queue's bindings, sorted by filter. For the next page, set the after argument to the
// last filter returned.
//
// If name is empty, it lists the bindings of all queues that the client may see, except memory queues. For the next
// page, use the last binding's After method.
func (c *Client) Bindings(ctx context.Context, name, after string, limit int) ([]Binding, error) {
	allowed, err := c.authorize(access.See, name)
	if err != nil {
		return nil, err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.Bindings(ctx, c, name, after, limit)
	}
	return c.engine.listBindings(ctx, c, name, after, limit)
}

// ResumeBindings records c as a user of every binding of the named internal queue. Call it when a client resumes a
// stored subscription. The stored user may be outdated, because the user's groups can change. It may also be missing,
// because the subscription was created anonymously while there was no ACL.
func (c *Client) ResumeBindings(ctx context.Context, name string) error {
	allowed, err := c.authorizeOwner(access.Write, name)
	if err != nil {
		return err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.ResumeBindings(ctx, c, name)
	}
	return c.engine.resumeBindings(ctx, c, name)
}

// BindingCounts returns how many bindings each internal queue has, for the queues whose names start with prefix. It
// does not load the queues into memory.
func (c *Client) BindingCounts(prefix string) (map[string]int, error) {
	return c.engine.bindingCounts(prefix)
}

// VirtualBindings returns the bindings that a queue gets because its name matches a rule in Options.VirtualTopics.
//
// Declare creates these bindings together with the queue. A frontend should still pass them to Bind whenever a client
// subscribes, because the queue may be older than the rule.
//
// Calling Bind also records the client as one of the binding's creators. The queue gets messages only from topics that
// the creators may read.
func (c *Client) VirtualBindings(queue string) []Binding {
	return c.engine.names.appendVirtualBindings(nil, queue)
}

// ApplyVirtualDefaults keeps an absent consumer of a virtual topic from blocking publishers. If the new queue consumes
// a virtual topic, its default overflow policy becomes settings.OverflowDropOldest. Otherwise, cfg is unchanged.
//
// A frontend calls ApplyVirtualDefaults before applying the operator's and the client's settings.
func (c *Client) ApplyVirtualDefaults(queue string, cfg *settings.QueueConfig) {
	if len(c.VirtualBindings(queue)) > 0 {
		cfg.Overflow = settings.OverflowDropOldest
		cfg.SaveDefaults()
	}
}
