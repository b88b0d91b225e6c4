package core

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/fence"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/internal/paced"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// A topic's retained message is stored as a node-wide record under this prefix. It is not cached in memory.
const retainedPrefix = "retained/"

// retainedSlots is the length of retainedStore.wrote, which is indexed by a hash of the topic.
const retainedSlots = 1 << 12

// retainedStore writes, lists and expires retained messages.
type retainedStore struct {
	discards *discard.Counter
	store    change.Index
	seq      *sequencer
	clock    *clock.Clock
	life     *lifecycle.State
	usage    retainedUsage
	// fence keeps a new subscriber from missing an update of a retained message. A publish first looks up the topic's
	// bindings and then joins a commit batch. A client that subscribes between those two steps is too late to get a
	// copy, but too early to read the new retained message. It therefore waits for the publishes in progress.
	fence fence.Fence

	// The expiry sweep must not delete a retained message that was replaced while the sweep was scanning. This array
	// lets the sweep detect a replacement. It is indexed by topic hash, and each element holds the number of the newest
	// commit batch that wrote a topic with that hash. The sequencer lock guards the array.
	wrote [retainedSlots]uint64
	// expiry is the earliest time at which a retained message can expire. Sweeps are skipped until then. Set expiry to
	// 0 to force the next sweep to run.
	expiry atomic.Int64
	// watches holds the open watches by topic. The sequencer lock guards it.
	watches map[string][]*retainedWatch
}

// retainedWatch detects a change of a topic's retained message; see Client.WatchRetained.
type retainedWatch struct {
	changed bool // guarded by the sequencer lock
}

// watch opens a watch on the topic, and returns it with the function that closes it.
func (t *retainedStore) watch(topic string) (w *retainedWatch, stop func()) {
	w = &retainedWatch{}
	t.seq.mu.Lock()
	defer t.seq.mu.Unlock()
	if t.watches == nil {
		t.watches = make(map[string][]*retainedWatch)
	}
	t.watches[topic] = append(t.watches[topic], w)
	return w, func() {
		t.seq.mu.Lock()
		defer t.seq.mu.Unlock()
		t.watches[topic] = slices.DeleteFunc(t.watches[topic], func(other *retainedWatch) bool { return other == w })
		if len(t.watches[topic]) == 0 {
			delete(t.watches, topic)
		}
	}
}

// checkWatches returns ErrSuperseded if one of the watches has seen a change. The sequencer lock is held.
func checkWatches(watches []*retainedWatch) error {
	if slices.ContainsFunc(watches, func(w *retainedWatch) bool { return w.changed }) {
		return ErrSuperseded
	}
	return nil
}

// retainsNow reports whether the publish sets the topic's retained message immediately. A delayed message is retained
// only when its delay ends.
func (f *fanout) retainsNow() bool {
	return f.publish.Retain && (len(f.msgs) == 0 || f.msgs[len(f.msgs)-1].Delay <= 0)
}

// retain updates the topic's retained message if the publish requests it.
func (f *fanout) retain(c *Client, batch *commitBatch) {
	if !f.publish.Retain || len(f.msgs) == 0 {
		return
	}
	if f.publish.watch == nil {
		for _, w := range f.engine.retained.watches[f.publish.Topic] {
			w.changed = true
		}
	}
	rec := f.retainedRecord()
	f.engine.retained.put(batch, f.publish.Topic, rec)
	if rec != nil {
		batch.putRetainedBy(f.publisher(c), f.publish.Topic, message.RecordID(rec))
	}
}

// retainedRecord returns the message to retain, or nil if the publish clears the topic's retained message.
func (f *fanout) retainedRecord() []byte {
	if last := len(f.msgs) - 1; len(f.msgs[last].Body) > 0 {
		return f.base[last].rec
	}
	return nil
}

// publisher returns the client that counts as the publisher. That is c, the client that commits the publish, unless
// Tx.PublishTopicAs named another client.
func (f *fanout) publisher(c *Client) *Client { return cmp.Or(f.publish.by, c) }

// put replaces the retained message of a topic with rec, or removes it if rec is nil. The sequencer lock is held.
func (t *retainedStore) put(batch *commitBatch, topic string, rec []byte) {
	t.wrote[settings.GroupHash(topic)%retainedSlots] = batch.n
	if rec == nil {
		batch.dropRetained(topic)
		return
	}
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: []byte(retainedPrefix + topic), Value: rec})
	if at := message.ExpiresAt(rec); at != 0 && at < t.expiry.Load() {
		t.expiry.Store(at)
	}
}

// expiresAt returns when a retained message expires, or 0 if it never does.
func (t *retainedStore) expiresAt(rec []byte) int64 {
	return t.clock.Deadline(message.EnqueuedAt(rec), message.ExpiresAt(rec))
}

// visitRetained implements Client.RetainedAfter on the home shard. It skips the topics that c may not read.
func (e *Engine) visitRetained(ctx context.Context, c *Client, filter, after string, visit func(topic string, m *Stored) bool) error {
	e.retained.fence.Wait()
	if err := e.readBarrier(ctx); err != nil {
		return err
	}
	store := paced.Open(ctx, e.store, e.budget.Pool, &e.retainedReads, c.principal.Name)
	defer store.Close()
	more := true
	show := func(topic string, rec []byte) (bool, error) {
		if at := e.retained.expiresAt(rec); at != 0 && at <= e.clock.Now() || !match.Matches(filter, topic) || !c.mayRead(topic) {
			return true, ctx.Err()
		}
		var m Stored
		if err := message.Decode(rec, &m); err != nil {
			return false, err
		}
		e.adjustExpiry(&m)
		more = visit(topic, &m)
		return more, ctx.Err()
	}
	literal, wild := cutLiteral(filter)
	name := literal
	if wild {
		name = strings.TrimSuffix(literal, "/")
	}
	if name > after && (!wild || name != literal) {
		// Look up a single topic directly, in two cases:
		//   - The filter has no wildcard.
		//   - The filter is like "a/#". It also matches topic "a", which the scan of prefix "a/" below would miss.
		rec, err := store.Record(retainedPrefix + name)
		if err == nil && rec != nil {
			if err = message.CheckRecord(rec); err == nil {
				_, err = show(name, rec)
			}
		}
		if err != nil || !more {
			return err
		}
	}
	if !wild {
		return nil
	}
	return walkRetained(store, literal, after, show)
}

// isRetained implements Client.IsRetained on the home shard.
func (e *Engine) isRetained(topic string, id MessageID) (bool, error) {
	if err := e.life.CheckServing(); err != nil {
		return false, err
	}
	rec, err := e.store.Record(retainedPrefix + topic)
	if err != nil || rec == nil {
		return false, err
	}
	if err := message.CheckRecord(rec); err != nil {
		return false, err
	}
	var m Stored
	err = message.Decode(rec, &m)
	return err == nil && m.ID == id, err
}

// DeleteRetained durably deletes the retained messages of the given topics in one commit, and counts them as purged.
// Unlike a publish with an empty body, it sends nothing to subscribers and works while the disk is full. It is meant for
// the operator, so the ACL does not apply. Only the home shard has retained messages.
func (e *Engine) DeleteRetained(ctx context.Context, topics []string) error {
	if err := cmp.Or(e.life.CheckServing(), e.suspended()); err != nil || len(topics) == 0 {
		return err
	}
	done, err := e.retained.delete(topics)
	if err != nil {
		return err
	}
	e.discards.AddRequested(discard.Purged, topics[0], int64(len(topics)))
	return wait(ctx, done)
}

func (t *retainedStore) delete(topics []string) (*commit, error) {
	t.usage.changing.RLock()
	defer t.usage.changing.RUnlock()
	batch, err := t.seq.begin()
	if err != nil {
		return nil, err
	}
	defer t.seq.end()
	for _, topic := range topics {
		t.put(batch, topic, nil)
		t.usage.set(t.usage.key(topic), retainedCharge{})
	}
	return batch.done, nil
}

// cutLiteral returns the part of filter before the first wildcard, and whether there is a wildcard.
func cutLiteral(filter string) (string, bool) {
	i := strings.IndexAny(filter, "+#")
	if i < 0 {
		return filter, false
	}
	return filter[:i], true
}

// walkRetained visits, in order, the retained messages whose topics have the prefix and sort after the given topic.
func walkRetained(store change.Index, prefix, after string, visit func(topic string, rec []byte) (bool, error)) error {
	var bad error
	err := paced.Walk(store, retainedPrefix+prefix, retainedPrefix+after, func(name string, rec []byte) bool {
		if bad = message.CheckRecord(rec); bad != nil {
			return false
		}
		var more bool
		more, bad = visit(name[len(retainedPrefix):], rec)
		return more && bad == nil
	})
	return cmp.Or(err, bad)
}

// sweep deletes expired retained messages.
func (t *retainedStore) sweep() {
	if at := t.expiry.Load(); at > t.clock.Now() {
		return
	}
	if _, err := t.seq.begin(); err != nil {
		return
	}
	// Reset the next expiry time to "never". The scan below, or a concurrent publish, lowers it again if a retained
	// message is going to expire.
	t.expiry.Store(message.MaxTime + 1)
	t.seq.end()
	t.seq.flush() // makes earlier publishes visible to the scan
	next := int64(message.MaxTime + 1)
	durable := t.seq.durableBatch()
	err := walkRetained(t.store, "", "", func(topic string, rec []byte) (bool, error) {
		at := t.expiresAt(rec)
		switch {
		case at == 0:
		case at > t.clock.Now():
			next = min(next, at)
		default:
			if err := t.drop(topic, durable); err != nil {
				return false, err
			}
		}
		return !t.life.Stopped(), nil
	})
	if err != nil {
		t.life.LogError("failed to expire retained messages", err)
		next = 0
	}
	for {
		at := t.expiry.Load()
		if at <= next || t.expiry.CompareAndSwap(at, next) {
			return
		}
	}
}

// drop deletes a retained message that the sweep has found to be expired.
//
// If a client replaced the message during the sweep, the replacement must be kept. The durable argument is the number
// of the last batch committed before the sweep began its scan. If a later batch may have written to the topic, drop
// does nothing.
func (t *retainedStore) drop(topic string, durable uint64) error {
	t.usage.changing.RLock()
	defer t.usage.changing.RUnlock()
	batch, err := t.seq.begin()
	if err != nil {
		return err
	}
	defer t.seq.end()
	if t.wrote[settings.GroupHash(topic)%retainedSlots] <= durable {
		t.discards.Add(discard.Expired, topic, 1)
		batch.dropRetained(topic)
		t.usage.set(t.usage.key(topic), retainedCharge{})
	}
	return nil
}
