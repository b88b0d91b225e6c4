package core

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/access"
)

// PublishEach is like Publish for a batch that need not be atomic. It appends one entry per message to both out and
// errs. A message was published if its entry in errs is nil. If the whole call fails, PublishEach appends nothing and
// returns a separate error.
//
// The batch is split only if its messages may belong on different shards. Messages with the same destination and
// message group are always stored together and in order, or not at all.
func (c *Client) PublishEach(ctx context.Context, name string, msgs []Message, out []Published, errs []error) ([]Published, []error, error) {
	if r := c.router(); r != nil && len(msgs) > 1 {
		b := splitBatch{client: c, router: r, queue: name, msgs: slices.Clone(msgs)}
		if err := b.publish(ctx); err != nil {
			return out, errs, err
		}
		return append(out, b.published...), append(errs, b.errs...), nil
	}
	out, err := c.Publish(ctx, name, msgs, out)
	if err != nil {
		return out, errs, err
	}
	return out, append(errs, make([]error, len(msgs))...), nil
}

// splitBatch is a call of PublishEach on a sharded broker. Its slices have one entry per message.
type splitBatch struct {
	client    *Client
	router    Router
	queue     string
	msgs      []Message
	rerouted  []txOp // nil unless an interceptor has changed a destination
	published []Published
	errs      []error
}

func (b *splitBatch) publish(ctx context.Context) (err error) {
	c := b.client
	b.published, b.errs = make([]Published, len(b.msgs)), make([]error, len(b.msgs))
	if c.traced() {
		traces := make([]publishTrace, len(b.msgs))
		for i := range b.msgs {
			var one []Message
			one, traces[i] = c.tracePublish(Target{Queue: b.queue}, b.msgs[i:i+1])
			b.msgs[i] = one[0]
		}
		defer func() {
			for i, trace := range traces {
				trace.end(cmp.Or(err, b.errs[i]))
			}
		}()
	}
	if err := c.authorize(access.Write, b.queue); err != nil {
		return err
	}
	if b.msgs, b.rerouted, err = c.intercept(ctx, b.queue, TopicPublish{}, b.msgs); err != nil {
		return err
	}
	parts := b.split()
	// Publish the parts concurrently, so that waiting for one shard does not delay the others.
	var others sync.WaitGroup
	for _, part := range parts[1:] {
		others.Go(func() { b.publishPart(ctx, part) })
	}
	b.publishPart(ctx, parts[0])
	if others.Wait(); len(parts) == 1 {
		return b.errs[0]
	}
	return nil
}

// split divides the positions of the messages into parts that each go to one shard.
func (b *splitBatch) split() (parts [][]int) {
	type partKey struct{ queue, topic, group string }
	index := make(map[partKey]int)
	for i := range b.msgs {
		key := partKey{queue: b.queue}
		if b.rerouted != nil {
			if key.queue = b.rerouted[i].queue; key.queue == "" {
				key.topic = b.rerouted[i].topic.Topic
			}
		}
		if key.queue != "" && b.client.engine.splitsGroups(key.queue) {
			key.group = b.msgs[i].Group
		}
		if _, known := index[key]; !known {
			index[key], parts = len(parts), append(parts, nil)
		}
		parts[index[key]] = append(parts[index[key]], i)
	}
	return parts
}

// publishPart atomically publishes the messages at the given positions, and records their results.
func (b *splitBatch) publishPart(ctx context.Context, part []int) {
	var published []Published
	var err error
	if b.rerouted == nil {
		published, err = b.client.publishVia(ctx, b.router, b.queue, elementsAt(b.msgs, part))
	} else {
		tx := b.client.Begin()
		if err = tx.addRerouted(elementsAt(b.rerouted, part)); err == nil {
			published, err = tx.Commit(ctx)
		}
	}
	for n, i := range part {
		if b.errs[i] = err; err == nil {
			b.published[i] = published[n]
		}
	}
}

func elementsAt[T any](all []T, positions []int) []T {
	elements := make([]T, len(positions))
	for n, i := range positions {
		elements[n] = all[i]
	}
	return elements
}
