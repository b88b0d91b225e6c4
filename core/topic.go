package core

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
)

// maxFanoutBytes limits the total stored size of the copies made by one publish.
const maxFanoutBytes = 64 << 20

// TopicPublish is a request to publish messages to a topic. Every queue with a matching binding gets a copy of each
// message, with the same message ID.
type TopicPublish struct {
	Topic    string // levels joined by '/', see package match
	Messages []Message
	// Retain stores the last of Messages as the topic's retained message. If its body is empty, the topic's retained
	// message is deleted instead.
	Retain bool
	// From identifies the publisher. Bindings whose NoLocal equals From are skipped.
	From string
	// Unreliable marks the messages as at-most-once (QoS 0). A binding can filter on this with BindingOptions.Accept.
	Unreliable bool
	// AllOrNothing makes the whole publish fail with ErrQueueFull instead of skipping a full queue.
	AllOrNothing bool
}

// TopicResult is the result of publishing one message to a topic.
type TopicResult struct {
	Matched  int // queues that got a copy
	Full     int // queues skipped because they are full; queues with OverflowClose are not counted
	TooLarge int // queues skipped because of their MaxMessageBytes
}

// PublishTopic atomically copies messages to all bound queues and returns once they are durable. It appends one result
// per message to the out slice.
//
// It succeeds even if no queue is bound. It skips a queue for which the message is too large. It also skips a full
// queue, unless AllOrNothing is set.
//
// A FIFO queue needs a message group and a deduplication ID. If the group is missing, the topic is used. If the ID is
// missing, the message is treated as unique, unless the queue uses content-based deduplication.
func (c *Client) PublishTopic(ctx context.Context, p TopicPublish, out []TopicResult) ([]TopicResult, error) {
	if err := c.AuthorizeTopic(access.Write, p.Topic); err != nil {
		return out, err
	}
	msgs, tx, err := c.interceptBatch(ctx, "", p, p.Messages)
	if err != nil {
		return out, err
	}
	if tx != nil {
		if _, err := tx.Commit(ctx); err != nil {
			return out, err
		}
		return append(out, tx.Topics()...), nil
	}
	p.Messages = msgs
	results, done, err := c.engine.publishTopic(c.principal.Name, &p, nil)
	if err != nil {
		return out, err
	}
	if done != nil {
		if err := c.engine.awaitAck(ctx, done); err != nil {
			return out, err
		}
	}
	return append(out, results...), nil
}

// PublishTopicAsync is like PublishTopic but does not wait. It calls the done callback as [Client.PublishAsync] does.
func (c *Client) PublishTopicAsync(p TopicPublish, done func([]TopicResult, error)) error {
	if err := c.AuthorizeTopic(access.Write, p.Topic); err != nil {
		return err
	}
	msgs, tx, err := c.interceptBatch(context.Background(), "", p, p.Messages)
	if err != nil {
		return err
	}
	if tx != nil {
		return tx.CommitAsync(func(_ []Published, err error) {
			if done != nil {
				done(tx.Topics(), err)
			}
		})
	}
	p.Messages = msgs
	_, _, err = c.engine.publishTopic(c.principal.Name, &p, done)
	return err
}

func (e *Engine) publishTopic(user string, p *TopicPublish, async func([]TopicResult, error)) ([]TopicResult, *commit, error) {
	if err := e.producersBlocked(); err != nil {
		return nil, nil, err
	}
	f, err := e.topicFanout(p)
	if err != nil {
		return nil, nil, err
	}
	size := bytesOf(p.Messages)
	e.seq.admit(size)
	defer e.seq.releaseAdmission(size)
	for {
		parts, err := f.parts()
		if err != nil {
			return nil, nil, err
		}
		if len(parts) == 0 && async == nil && !p.Retain {
			return make([]TopicResult, len(f.msgs)), nil, nil
		}
		results := make([]TopicResult, len(f.msgs))
		done, err := e.commitOps(user, parts, func(batch *commitBatch) {
			countCopies(parts, results)
			f.retain(batch)
			if async != nil {
				batch.callbacks = append(batch.callbacks, func(err error) { async(results, err) })
			}
		})
		if err != errEvicted {
			return results, done, err
		}
	}
}

// target is the queue and optional selector of a matching binding.
type target struct {
	q   *queue
	sel *selector.Selector
}

// targets returns one entry per binding that matches p, sorted in the order in which their queues must be locked.
func (e *Engine) targets(p *TopicPublish) ([]target, error) {
	if err := e.bindings.awaitLoaded(); err != nil {
		return nil, err
	}
	var buf [16]*binding
	bindings := e.bindings.tree.Append(buf[:0], p.Topic)
	targets := make([]target, 0, len(bindings))
	for _, b := range bindings {
		if !b.Options.accepts(p) {
			continue
		}
		q, err := e.queue(b.Queue)
		switch {
		case err == ErrNoQueue || err == nil && q.id != b.id:
			continue // the queue is being deleted
		case err != nil:
			return nil, err
		}
		targets = append(targets, target{q: q, sel: b.sel})
	}
	slices.SortFunc(targets, func(a, b target) int { return cmp.Compare(a.q.id, b.q.id) })
	return targets, nil
}

// fanout copies messages to several queues. The copies of a message share one encoded record, unless a FIFO queue has
// to add a group or deduplication ID.
type fanout struct {
	engine  *Engine
	publish *TopicPublish // nil if the copies are made by a queue's route, not by a topic
	group   string        // message group to use in a FIFO queue if the message has none
	msgs    []Message
	base    []pendingMessage
	shares  []sharedBody // one entry per message, set if its body is large enough to share
	// bytes is the space that the copies take in storage. For a small publish it may be too high, because every copy is
	// counted in full, even if it shares its body or goes to a memory queue.
	bytes int
	envs  []*message.SelectorEnv // selector inputs, one per message; created on demand
}

func (e *Engine) topicFanout(p *TopicPublish) (*fanout, error) {
	if match.CheckTopic(p.Topic) != nil {
		return nil, ErrInvalidTopic
	}
	msgs := slices.Clone(p.Messages)
	for i := range msgs {
		msgs[i].Topic = p.Topic
		if err := checkMessage(&msgs[i], &QueueConfig{}); err != nil {
			return nil, err
		}
	}
	f := e.newFanout(msgs, p.Topic)
	f.publish = p
	for i := range f.base {
		f.base[i].allOrNothing = p.AllOrNothing
	}
	return f, nil
}

// newFanout encodes msgs, which must be valid, and takes ownership of the slice.
func (e *Engine) newFanout(msgs []Message, group string) *fanout {
	f := &fanout{engine: e, group: group[:min(len(group), MaxGroupBytes)], msgs: msgs, base: make([]pendingMessage, len(msgs))}
	now := e.clock.Now()
	total := 0
	for i := range f.msgs {
		m := &f.msgs[i]
		if m.ID == (MessageID{}) {
			m.ID = NewMessageID()
		}
		counted := m.CountedBytes()
		f.base[i] = pendingMessage{id: m.ID, at: now, counted: int64(counted), size: int64(m.SizeBytes()), copy: true, op: int32(i)}
		total += m.MaxRecordBytes(counted)
	}
	mem := make([]byte, 0, total)
	for i := range f.base {
		mem = f.base[i].encode(&f.msgs[i], mem)
	}
	f.prepareSharing()
	return f
}

// prepareSharing marks the bodies that are large enough to be stored once for all copies.
func (f *fanout) prepareSharing() {
	for i := range f.base {
		if n := len(f.msgs[i].Body); n >= minShareBytes {
			if f.shares == nil {
				f.shares = make([]sharedBody, len(f.base))
			}
			f.shares[i] = sharedBody{base: f.base[i].rec, length: n}
			f.base[i].share = &f.shares[i]
		}
	}
}

// parts finds the queues that are bound to the topic, and returns the message copies to add to each.
func (f *fanout) parts() ([]queueOps, error) {
	targets, err := f.engine.targets(f.publish)
	if err != nil {
		return nil, err
	}
	parts := make([]queueOps, 0, len(targets))
	pending := make([]pendingMessage, 0, len(f.base)*len(targets))
	f.bytes = 0
	for n := 0; len(targets) > 0; targets = targets[n:] {
		q := targets[0].q
		for n = 1; n < len(targets) && targets[n].q == q; n++ {
		}
		from := len(pending)
		for j := range f.base {
			if f.selects(targets[:n], j) {
				pending = append(pending, f.copyFor(j, q.config()))
				f.bytes += len(f.base[j].rec)
			}
		}
		if len(pending) > from {
			parts = append(parts, queueOps{q: q, pending: pending[from:len(pending):len(pending)]})
		}
	}
	if f.bytes > maxSegmentBytes {
		f.bytes = f.storedBytes(parts)
	}
	if f.bytes > maxFanoutBytes && len(parts) > 1 {
		return nil, ErrTooLarge
	}
	return parts, nil
}

// storedBytes returns how many bytes the copies take in storage. A shared body counts only once, and copies for memory
// queues do not count.
func (f *fanout) storedBytes(parts []queueOps) int {
	total := 0
	sharing := make([]int, len(f.base)) // for each message, the number of copies that can share its body
	for i := range parts {
		if parts[i].q.memory != nil {
			continue
		}
		for j := range parts[i].pending {
			d := &parts[i].pending[j]
			if d.share != nil && &d.rec[0] == &f.base[d.op].rec[0] {
				sharing[d.op]++
			} else {
				total += len(d.rec)
			}
		}
	}
	for i, n := range sharing {
		each := len(f.base[i].rec)
		if n >= minShareCopies {
			body := f.shares[i].length
			each -= body - message.BodyRefBytes
			total += body
		}
		total += n * each
	}
	return total
}

// selects reports whether any of the bindings accepts message i.
func (f *fanout) selects(bindings []target, i int) bool {
	for _, b := range bindings {
		if b.sel == nil || f.env(i).Match(b.sel) {
			return true
		}
	}
	return false
}

// env returns the values of message i that selectors can test, decoding them on first use.
func (f *fanout) env(i int) *message.SelectorEnv {
	if f.envs == nil {
		f.envs = make([]*message.SelectorEnv, len(f.base))
	}
	if f.envs[i] == nil {
		f.envs[i] = message.NewSelectorEnv()
		if err := f.envs[i].Load(f.base[i].rec); err != nil {
			panic(fmt.Sprintf("cannot decode newly encoded record: %v", err))
		}
	}
	return f.envs[i]
}

// copyFor returns a copy of message i for a queue with configuration cfg.
func (f *fanout) copyFor(i int, cfg *QueueConfig) pendingMessage {
	d, m := f.base[i], &f.msgs[i]
	if cfg.Kind != KindFIFO || m.Group != "" && m.DedupID != "" {
		d.assignLane(m, cfg)
		return d
	}
	own := *m
	if own.Group == "" {
		own.Group = f.group
	}
	if own.DedupID == "" && !cfg.ContentDedup {
		own.DedupID = NewMessageID().String()
	}
	d.init(&own, cfg, d.at, nil)
	return d
}

// countCopies updates each message's result with the number of queues that got a copy or were skipped.
func countCopies(parts []queueOps, results []TopicResult) {
	for i := range parts {
		for j := range parts[i].pending {
			d := &parts[i].pending[j]
			switch {
			case !d.copy, d.op < 0, d.skip == skipGone, d.skip == skipFull && parts[i].q.rec.Config.Overflow == OverflowClose:
			case d.skip == skipFull:
				results[d.op].Full++
			case d.skip == skipTooLarge:
				results[d.op].TooLarge++
			default:
				results[d.op].Matched++
			}
		}
	}
}
