package core_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// This file adds topics to the crash model. A publish to a topic stores a copy of the message in each bound queue, and
// all copies have the same ID. The rest of the model assumes that message IDs are unique, so topics are bound only to a
// separate set of queues.

// Bindings and retained messages are stored as named records. These are the prefixes of their names.
const (
	bindingsPrefix = "binding/"
	retainedPrefix = "retained/"
)

// topicMessage tracks a message published to a topic.
type topicMessage struct {
	msg     core.Message
	topic   string
	retain  bool
	queues  []core.QID
	change  int // 1-based index of the Change that stored the message, or 0
	term    uint32
	dropped map[core.Ref]bool // copies for which a delete was requested
	deleted map[core.Ref]bool // copies whose delete was acknowledged
}

// newSubs returns the queues that subscribe to topics.
func newSubs() []*driverQueue {
	config := func(kind settings.QueueKind) settings.QueueConfig {
		c := settings.DefaultQueueConfig(kind)
		c.VisibilityTimeout = 5 * time.Second
		return c
	}
	withDLQ := func(c settings.QueueConfig) settings.QueueConfig {
		c.Redelivery = settings.Redelivery{DeadLetterQueue: "sub.dead", ClientTarget: "sub.dead", MaxReceives: 2}
		return c
	}
	return []*driverQueue{
		{name: "sub", cfg: withDLQ(config(settings.KindStandard))},
		{name: "sub2", cfg: config(settings.KindStandard)},
		{name: "sub3", cfg: withDLQ(config(settings.KindStandard))},
		{name: "sub.fifo", cfg: config(settings.KindFIFO)},
		{name: "sub.priority", cfg: config(settings.KindPriority)},
		{name: "sub.dead", cfg: config(settings.KindStandard)},
	}
}

// operateTopics performs one random topic operation.
func (w *crashDriver) operateTopics(awaited bool) {
	y := pick(w.rng, w.subs...)
	switch n := w.rng.IntN(100); {
	case n < 45:
		w.publish(awaited)
	case n < 62:
		w.bind(y, awaited)
	case n < 66:
		w.unbind(y, awaited)
	case n < 72: // drain the subscriber queues, so that shared bodies can be freed
		for _, y := range w.subs {
			w.take(y, 100)
		}
	case n < 95:
		w.take(y, 1+w.rng.IntN(8))
	case n < 98 && y.exists && awaited:
		w.endQueue(y, w.chance(50), true)
	case !y.exists:
		w.declare(y, true)
	}
}

func (w *crashDriver) publish(awaited bool) {
	p := core.TopicPublish{Topic: pick(w.rng, "t/0", "t/1", "u", "u/0"), Retain: w.chance(30), Unreliable: w.chance(20)}
	publishes := make([]*topicMessage, 1+w.rng.IntN(3)/2)
	w.history.mu.Lock()
	for i := range publishes {
		m := core.Message{Priority: message.PriorityOf(uint8(w.rng.IntN(10))), Topic: p.Topic}
		binary.BigEndian.PutUint64(m.ID[:], w.rng.Uint64())
		binary.BigEndian.PutUint64(m.ID[8:], uint64(len(w.history.publishes)+1)<<32)
		if !p.Retain || w.chance(80) { // an empty body clears the retained message
			m.Body = append([]byte(m.ID.String()), make([]byte, pick(w.rng, 0, 100, minSharedBytes-37, minSharedBytes-36, minSharedBytes-36, 1500, 1500))...)
		}
		if w.chance(10) {
			m.TTL = pick(w.rng, time.Second, 30*time.Second)
		}
		publishes[i] = &topicMessage{msg: m, topic: p.Topic, retain: p.Retain && i == len(publishes)-1, dropped: map[core.Ref]bool{}, deleted: map[core.Ref]bool{}}
		w.history.publishes[m.ID] = publishes[i]
		w.history.unreliable[m.ID] = p.Unreliable
		p.Messages = append(p.Messages, m)
	}
	w.history.mu.Unlock()
	c := w.client
	var out []core.TopicResult
	var err error
	run := func() { out, err = c.PublishTopic(context.Background(), p, nil) }
	if w.chance(30) {
		run = func() {
			tx := c.Begin()
			if err = tx.PublishTopic(p); err == nil {
				_, err = tx.Commit(context.Background())
			}
			out = tx.Topics()
		}
	}
	w.note("publish %d to %s retain=%t awaited=%t", len(publishes), p.Topic, p.Retain, awaited)
	w.launch(awaited, run, func() { w.published(publishes, out, err) })
}

// published checks the result of a publish.
func (w *crashDriver) published(publishes []*topicMessage, out []core.TopicResult, err error) {
	switch {
	case errors.Is(err, core.ErrStopped):
		return
	case err != nil || len(out) != len(publishes):
		w.failf("publish to topic %s returned %d results and error %w; want one result per message and no error", publishes[0].topic, len(out), err)
		return
	}
	w.tap.mu.Lock()
	defer w.tap.mu.Unlock()
	for i, p := range publishes {
		if out[i].Matched != len(p.queues) {
			w.failf("publish to %s reported %d matching queues, but the message is stored in queues %v", p.topic, out[i].Matched, p.queues)
		}
		if p.change > w.tap.acked && p.term == w.tap.term {
			w.failf("publish to %s was acknowledged before it was durable", p.topic)
		}
		if p.retain && p.change == 0 {
			w.failf("publish to %s was acknowledged, but its retained message is not stored", p.topic)
		}
	}
}

func (w *crashDriver) bind(y *driverQueue, awaited bool) {
	b := core.Binding{Filter: pick(w.rng, "t/0", "t/+", "u/#", "+/0", "#", "#"), Queue: y.name}
	b.Options.QoS = uint8(w.rng.IntN(2))
	if w.chance(30) {
		b.Options.Accept = core.Accept(w.rng.IntN(3))
	}
	if w.chance(20) {
		b.Options.Selector = pick(w.rng, w.selectors...).Text()
	}
	c := w.client
	var err error
	w.note("bind %s to %s awaited=%t", y.name, b.Filter, awaited)
	w.launch(awaited, func() { err = c.Bind(context.Background(), b) }, func() {
		if err != nil && !errors.Is(err, core.ErrStopped) && !errors.Is(err, core.ErrNoQueue) {
			w.failf("bind %s to %s: %w", y.name, b.Filter, err)
		}
		if err == nil && awaited {
			w.tap.withLedgers(func(l, _ *ledger) {
				for _, known := range l.bindings() {
					if known.Queue == y.name && known.Filter == b.Filter {
						return
					}
				}
				w.failf("the engine acknowledged binding queue %s to filter %s, but the binding is not in storage", y.name, b.Filter)
			})
		}
	})
}

func (w *crashDriver) unbind(y *driverQueue, awaited bool) {
	filter := pick(w.rng, "t/0", "t/+", "u/#", "+/0", "#")
	c := w.client
	var err error
	w.note("unbind %s from %s awaited=%t", y.name, filter, awaited)
	w.launch(awaited, func() { err = c.Unbind(context.Background(), filter, y.name) }, func() {
		if err != nil && !errors.Is(err, core.ErrStopped) && !errors.Is(err, core.ErrNoQueue) && !errors.Is(err, core.ErrNoBinding) {
			w.failf("unbind %s from %s: %w", y.name, filter, err)
		}
	})
}

// take receives messages from a queue that is bound to topics, and deletes some of them.
func (w *crashDriver) take(y *driverQueue, limit int) (n int) {
	w.collectTasks()
	got, err := w.client.Receive(context.Background(), y.name, core.ReceiveOptions{Max: limit}, nil)
	if err != nil && !errors.Is(err, core.ErrNoQueue) {
		w.failf("receive from %s: %w", y.name, err)
	}
	w.note("take %d of %s", len(got), y.name)
	var list []core.Settlement
	w.history.mu.Lock()
	for i := range got {
		d := &got[i]
		p := w.history.publishes[d.ID]
		switch {
		case p == nil || string(d.Topic) != p.topic || !bytes.Equal(d.Body, p.msg.Body):
			w.failf("queue %s delivered message %v with a %d-byte body, but no published message has that ID, topic and body", y.name, d.ID, len(d.Body))
			continue
		case p.deleted[d.Receipt.Ref]:
			w.failf("queue %s delivered message %v after the engine had acknowledged its deletion", y.name, d.ID)
		}
		if limit > 20 || w.chance(70) {
			p.dropped[d.Receipt.Ref] = true
			list = append(list, core.Settlement{Receipt: d.Receipt})
		}
	}
	w.history.mu.Unlock()
	w.tap.withLedgers(func(durable, head *ledger) {
		for i := range got {
			if ref := got[i].Receipt.Ref; head.queue(ref.QID).bodies[ref] != nil && durable.queue(ref.QID).bodies[ref] == nil {
				w.failf("%s delivered %v before it is durable", y.name, got[i].ID)
			}
		}
	})
	if len(list) > 0 {
		errs, err := w.client.Settle(context.Background(), y.name, list, nil)
		if err = errors.Join(append(errs, err)...); err != nil && !errors.Is(err, core.ErrNoQueue) {
			w.failf("delete from %s: %w", y.name, err)
		}
		for i := range got {
			if p := w.history.publishes[got[i].ID]; err == nil && p != nil && p.dropped[got[i].Receipt.Ref] {
				p.deleted[got[i].Receipt.Ref] = true
			}
		}
	}
	return len(got)
}

// drainSubs receives and deletes every message in the queues that are bound to topics.
func (w *crashDriver) drainSubs() {
	for _, y := range w.subs {
		for w.take(y, 100) > 0 && w.failed() == nil {
		}
		time.Sleep(time.Second) // the last receive may have deleted expired messages; wait for that commit
		w.tap.withLedgers(func(_, l *ledger) {
			if n := len(l.queue(l.names[y.name]).bodies); n > 0 {
				w.failf("%d messages are stored in %s but cannot be received", n, y.name)
			}
		})
	}
}

// checkTopics compares the engine's bindings and retained messages with the expected ones in the ledger. It does
// nothing while any operation is still in progress.
func (w *crashDriver) checkTopics() {
	if !w.tap.idle() || len(w.tasks) > 0 {
		return
	}
	before := w.tap.submitted()
	listed, err := w.client.Bindings(context.Background(), "", "", 1000)
	kept := map[string]core.MessageID{}
	err = errors.Join(err, w.client.Retained().Visit(context.Background(), "#", "", func(topic string, m *core.Stored) bool {
		kept[topic] = m.ID
		return true
	}))
	if err != nil {
		w.failf("list bindings and retained messages: %w", err)
	}
	var indexed []core.Binding
	for _, y := range w.subs {
		if of, err := w.client.Bindings(context.Background(), y.name, "", 1000); err == nil {
			indexed = append(indexed, of...)
		}
	}
	if w.tap.submitted() != before {
		return
	}
	now := w.engine.Now()
	w.tap.withLedgers(func(l, _ *ledger) {
		stored := l.bindings()
		if len(listed) != len(stored) || len(indexed) != len(stored) {
			w.failf("listing all bindings returned %v and listing them per queue returned %v, but storage has %d bindings", listed, indexed, len(stored))
		}
		for i := range listed {
			if b := stored[listed[i].After()]; b == nil || b.Filter != listed[i].Filter || b.Options.Selector != listed[i].Options.Selector {
				w.failf("binding %+v differs from the stored %+v", listed[i], b)
			}
		}
		for name, v := range l.records {
			topic, ok := strings.CutPrefix(name, retainedPrefix)
			if !ok {
				continue
			}
			s, err := core.DecodeRecord(bytes.Clone(v))
			id, there := kept[topic]
			delete(kept, topic)
			expired := s.ExpiresAt != 0 && s.ExpiresAt <= now
			if err != nil || !there && !expired || there && id != s.ID {
				w.failf("topic %s: storage holds retained message %v, but the engine returned %v (found=%t, error %v)", topic, s.ID, id, there, err)
			}
		}
		if len(kept) > 0 {
			w.failf("the engine returned retained messages that are not in storage: %v", kept)
		}
	})
}

// storedBinding is a decoded binding record.
type storedBinding struct {
	core.Binding
	id core.QID // permanent ID of the bound queue (Queue.ID)
}

// bindings returns the stored bindings. Each map key is the name of the binding's record, without bindingsPrefix.
func (l *ledger) bindings() map[string]*storedBinding {
	out := map[string]*storedBinding{}
	for name, v := range l.records {
		if rest, ok := strings.CutPrefix(name, bindingsPrefix); ok {
			out[rest] = decodeBinding(name, v)
		}
	}
	return out
}

func decodeBinding(name string, v []byte) *storedBinding {
	b, id, err := core.DecodeStoredBinding(name, v)
	if err != nil {
		return nil
	}
	return &storedBinding{Binding: b, id: id}
}

// selects reports whether the binding should copy the published message p to its queue, based on the binding's filter,
// selector and Accept option.
func (b *storedBinding) selects(p *topicMessage, unreliable bool) bool {
	sel, err := selector.Parse(b.Options.Selector)
	return err == nil && match.Matches(b.Filter, p.topic) && (sel == nil || selectsPriority(sel, p.msg.Priority.Level())) &&
		(b.Options.Accept == core.AcceptAll || (b.Options.Accept == core.AcceptUnreliable) == unreliable)
}

// justifyCopy checks that the stored message s matches a message that the test published to a topic. If s was
// dead-lettered, the given edits must also remove it from its source queue. The caller holds b.mu.
func (b *history) justifyCopy(s *core.Stored, edits []change.Edit, before *ledger) error {
	p := b.publishes[s.ID]
	if p == nil || p.topic != string(s.Topic) || !bytes.Equal(p.msg.Body, s.Body) {
		return fmt.Errorf("a queue stores topic message %v, but the test published no message with that ID, topic and body", s.ID)
	}
	if s.DeadLetter.Reason == core.DeadLetterNone {
		return nil
	}
	for i := range edits {
		from := before.queues[edits[i].QID]
		if edits[i].Kind != change.EditDropMessage || from == nil || from.name != s.DeadLetter.Source {
			continue
		}
		if m := from.bodies[edits[i].Ref]; m != nil && m.id == s.ID {
			return nil
		}
	}
	return fmt.Errorf("topic message %v was added to a dead-letter queue but not removed from its source queue", s.ID)
}

// justifyLoss checks that c.Edits[i] has a valid reason to delete or dead-letter m, which is one queue's copy of a
// topic message. The caller holds b.mu.
func (b *history) justifyLoss(m *ledgerMessage, c *change.Change, i int, s *ledgerQueue) error {
	now, keep := c.Time, s.cfg.Retention.Milliseconds()
	if b.publishes[m.id].dropped[c.Edits[i].Ref] || m.expires != 0 && m.expires <= now || keep > 0 && m.at+keep <= now {
		return nil
	}
	for j := i + 1; j < len(c.Edits) && s.cfg.Redelivery.DeadLetterQueue != ""; j++ {
		if c.Edits[j].Kind == change.EditPutMessage && sameMessage(m.whole, c.Edits[j].Value) {
			return nil
		}
	}
	return fmt.Errorf("a queue's copy of topic message %v was deleted without a reason", m.id)
}

// checkFanOuts checks that every topic publish in c is atomic: c must store the message in exactly the bound queues,
// and must include any update of the retained message.
//
// The argument n is the number of c among the Changes submitted since the node opened. The ledger "before" holds the
// state before c was applied.
func (b *history) checkFanOuts(c *change.Change, before *ledger, n int, term uint32) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	bound, names := before.bindings(), maps.Clone(before.names)
	ids := map[core.QID]core.QID{} // maps each queue's permanent ID to its QID, which changes with every purge
	for _, qid := range names {
		ids[before.queue(qid).id] = qid
	}
	want, got, kept := map[core.MessageID][]core.QID{}, map[core.MessageID][]core.QID{}, map[core.MessageID]bool{}
	for i := range c.Edits {
		e := &c.Edits[i]
		rest, binds := strings.CutPrefix(string(e.Key), bindingsPrefix)
		switch {
		case e.Kind == change.EditPutRecord && binds:
			if bound[rest] = decodeBinding(string(e.Key), e.Value); bound[rest] == nil {
				return fmt.Errorf("binding %q cannot be read", rest)
			}
		case e.Kind == change.EditDropRecord && binds:
			delete(bound, rest)
		case e.Kind == change.EditPutQueue:
			_, id, _, err := core.DecodeStoredQueue(e.Value)
			if err != nil {
				return err
			}
			ids[id] = e.QID
		case e.Kind == change.EditPutRecord && strings.HasPrefix(string(e.Key), retainedPrefix):
			s, err := core.DecodeRecord(bytes.Clone(e.Value))
			if err != nil {
				return err
			}
			if p := b.publishes[s.ID]; p == nil || !p.retain || retainedPrefix+p.topic != string(e.Key) {
				return fmt.Errorf("record %s stores message %v as retained, but no publish asked to retain it on that topic", e.Key, s.ID)
			}
			kept[s.ID] = true
			b.publishes[s.ID].change, b.publishes[s.ID].term = n, term
		case e.Kind == change.EditDropRecord && strings.HasPrefix(string(e.Key), retainedPrefix):
			b.retainedCleared(string(e.Key)[len(retainedPrefix):], n, term)
		case e.Kind == change.EditPutMessage:
			s, err := core.DecodeRecord(bytes.Clone(e.Value))
			if err != nil {
				return err
			}
			p := b.publishes[s.ID]
			if len(s.Topic) == 0 || p == nil || s.DeadLetter.Reason != core.DeadLetterNone {
				continue
			}
			if got[s.ID] == nil {
				for _, bd := range bound {
					if q := ids[bd.id]; bd.selects(p, b.unreliable[s.ID]) && !slices.Contains(want[s.ID], q) {
						want[s.ID] = append(want[s.ID], q)
					}
				}
			}
			got[s.ID] = append(got[s.ID], e.QID)
		}
	}
	for id, queues := range got {
		p := b.publishes[id]
		slices.Sort(queues)
		slices.Sort(want[id])
		switch {
		case !slices.Equal(queues, want[id]):
			return fmt.Errorf("message published to %s is stored in queues %v, want %v", p.topic, queues, want[id])
		case p.change != 0 && (p.change != n || p.term != term):
			return fmt.Errorf("publish to %s was split across two Changes", p.topic)
		case p.retain && len(p.msg.Body) > 0 && !kept[id]:
			return fmt.Errorf("a publish to %s stored the message in the bound queues, but the same Change did not store it as retained", p.topic)
		}
		p.queues, p.change, p.term = queues, n, term
	}
	return nil
}

// retainedCleared records that the nth Change deleted the topic's retained message.
//
// A client deletes a retained message by publishing an empty one. Several such publishes may be pending, and the Change
// does not say which of them caused the deletion. The test therefore treats all of them as committed by this Change.
func (b *history) retainedCleared(topic string, n int, term uint32) {
	for _, p := range b.publishes {
		if p.topic == topic && p.retain && len(p.msg.Body) == 0 && p.change == 0 {
			p.change, p.term = n, term
		}
	}
}
