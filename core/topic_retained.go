package core

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/due"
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

// retainedPage is the number of retained messages that a background scan reads at a time.
const retainedPage = 256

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
	// expiry tells the sweep which ranges of topics can hold expired messages.
	expiry due.Ranges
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

// retainedBytes estimates how much retain adds to a Change. The topic is in the keys of the message and of its publisher.
func (f *fanout) retainedBytes() int {
	if len(f.msgs) == 0 {
		return 0
	}
	return len(f.retainedRecord()) + 2*(editOverhead+len(f.publish.Topic))
}

// publisher returns the client that counts as the publisher. That is c, the client that commits the publish, unless
// Tx.PublishTopicAs named another client.
func (f *fanout) publisher(c *Client) *Client { return cmp.Or(f.publish.by, c) }

// put replaces the retained message of a topic with rec, or removes it if rec is nil. The sequencer lock is held.
func (t *retainedStore) put(batch *commitBatch, topic string, rec []byte) {
	t.wrote[settings.GroupHash(topic)%retainedSlots] = batch.n
	t.usage.noteWrite(topic)
	if rec == nil {
		batch.dropRetained(topic)
		return
	}
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: []byte(retainedPrefix + topic), Value: rec})
	if at := message.ExpiresAt(rec); at != 0 {
		t.expiry.Schedule(topic, at)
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
	var failed error
	show := func(name string, rec []byte) bool {
		if failed = cmp.Or(ctx.Err(), message.CheckRecord(rec)); failed != nil {
			return false
		}
		topic := name[len(retainedPrefix):]
		if at := e.retained.expiresAt(rec); at != 0 && at <= e.clock.Now() || !c.mayRead(topic) {
			return true
		}
		var m Stored
		if failed = message.Decode(rec, &m); failed != nil {
			return false
		}
		e.adjustExpiry(&m)
		return visit(topic, &m)
	}
	wildcard := strings.IndexAny(filter, "+#")
	if wildcard < 0 {
		rec, err := store.Record(retainedPrefix + filter)
		if rec != nil && filter > after {
			show(retainedPrefix+filter, rec)
		}
		return cmp.Or(err, failed, ctx.Err())
	}
	prefix := filter[:wildcard]
	if filter[wildcard] == '#' {
		prefix = strings.TrimSuffix(prefix, "/") // "a/#" also matches "a"
	}
	err := store.Search(retainedPrefix+prefix, retainedPrefix+after, retainedFilter(c, filter), show)
	return cmp.Or(err, failed, ctx.Err())
}

// retainedFilter selects the retained messages that match filter and that c may read. It skips ahead by both conditions,
// because a device may subscribe to "#" and rely on the ACL to select its topics.
func retainedFilter(c *Client, filter string) paced.Filter {
	return func(name string) (wanted bool, next string, more bool) {
		topic, rights := name[len(retainedPrefix):], c.rights()
		switch {
		case !match.Matches(filter, topic):
			next, more = match.Seek(filter, topic)
		case rights != nil && !rights.Topic(access.Read, topic):
			next, more = rights.SeekTopic(access.Read, topic)
		default:
			return true, "", true
		}
		return false, retainedPrefix + next, more
	}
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
// Unlike a publish with an empty body, it sends nothing to subscribers, so a full disk never refuses it. It is meant for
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
	return awaitCommit(ctx, done)
}

func (t *retainedStore) delete(topics []string) (*commit, error) {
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

// sweep deletes expired retained messages. An engine's first sweep reads all retained messages. Later ones read only the
// ranges of topics in which a message is due.
func (t *retainedStore) sweep() {
	if _, err := t.seq.begin(); err != nil {
		return
	}
	ranges := t.expiry.Take(t.clock.Now())
	t.seq.end()
	if len(ranges) == 0 {
		return
	}
	t.seq.flush() // makes earlier publishes visible to the scan
	var failed error
	for _, r := range ranges {
		failed = cmp.Or(failed, t.sweepRange(r))
	}
	if failed != nil {
		t.life.LogError("failed to expire retained messages", failed)
	}
}

// sweepRange deletes the expired messages in r, splits r into pages, and schedules the next sweep of each page.
func (t *retainedStore) sweepRange(r due.Range) error {
	kept := 0 // messages since the start of r or the latest split
	for !t.life.Stopped() {
		durable := t.seq.durableBatch()
		page, err := t.readExpiry(r)
		for _, topic := range page.expired {
			err = cmp.Or(err, t.drop(topic, durable))
		}
		if err != nil {
			t.expiry.Schedule(r.From, 0)
			return err
		}
		kept += page.kept
		// Splitting less often at long names limits the boundaries to one byte per message.
		if page.next != "" && kept >= max(retainedPage/2, len(page.next)) {
			t.expiry.Split(page.next)
			kept = 0
		}
		t.expiry.Schedule(r.From, page.earliest)
		if page.next == "" {
			if kept == 0 {
				t.expiry.Merge(r.From)
			}
			break
		}
		r.From = page.next
	}
	return nil
}

// expiryPage describes consecutive retained messages.
type expiryPage struct {
	expired  []string // topics
	kept     int      // number of the other messages
	earliest int64    // when the first of those expires
	next     string   // first topic of the next page, or "" at the end of the range
}

// readExpiry reads the first page of r.
func (t *retainedStore) readExpiry(r due.Range) (expiryPage, error) {
	page, now := expiryPage{earliest: due.Never}, t.clock.Now()
	var bad error
	err := t.store.SeekRecords(retainedPrefix, retainedPrefix+r.From, func(name string, rec []byte) (string, bool) {
		topic := name[len(retainedPrefix):]
		if r.To != "" && topic >= r.To {
			return "", false
		}
		if page.kept+len(page.expired) == retainedPage {
			page.next = topic
			return "", false
		}
		if bad = message.CheckRecord(rec); bad != nil {
			return "", false
		}
		if at := cmp.Or(t.expiresAt(rec), due.Never); at > now {
			page.kept++
			page.earliest = min(page.earliest, at)
		} else {
			page.expired = append(page.expired, topic)
		}
		return "", true
	})
	return page, cmp.Or(err, bad)
}

// drop deletes a retained message that the sweep has found to be expired.
//
// If a client replaced the message during the sweep, the replacement must be kept. The durable argument is the number
// of the last batch committed before the sweep began its scan. If a later batch may have written to the topic, drop
// leaves the topic to the next sweep.
func (t *retainedStore) drop(topic string, durable uint64) error {
	batch, err := t.seq.begin()
	if err != nil {
		return err
	}
	defer t.seq.end()
	if t.wrote[settings.GroupHash(topic)%retainedSlots] > durable {
		t.expiry.Schedule(topic, 0)
		return nil
	}
	t.discards.Add(discard.Expired, topic, 1)
	batch.dropRetained(topic)
	t.usage.noteWrite(topic)
	t.usage.set(t.usage.key(topic), retainedCharge{})
	return nil
}
