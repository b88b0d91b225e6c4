package core

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
)

// A retained value is the last message that was published to a topic with Retain:
// a node-wide record, named by the topic, of which the value is the message's own
// record. Nothing of it is kept in memory.
const retainedPrefix = "retained/"

// retainedSlots is how many groups of topics are told apart by retainedStore.
const retainedSlots = 1 << 12

// retainedStore tells the sweep of expired values what it must leave alone. It is
// guarded by the sequencer.
type retainedStore struct {
	store change.Catalog
	seq   *sequencer
	clock *clock.Clock
	life  *lifecycle

	wrote  [retainedSlots]uint64 // by hash of the topic: newest group that wrote a value
	expiry atomic.Int64          // no value expires before it, milliseconds; 0: look
}

// retain appends what the publish keeps of its last message. Without a body that
// is nothing, in the place of what was there. The sequencer is held.
func (f *fanout) retain(batch *commitBatch) {
	if last := len(f.base) - 1; f.publish.Retain && last >= 0 {
		f.engine.retained.put(batch, f.publish.Topic, f.base[last].rec, len(f.msgs[last].Body) == 0)
	}
}

// put replaces the retained message of a topic with rec, or removes it. The sequencer lock is held.
func (t *retainedStore) put(batch *commitBatch, topic string, rec []byte, remove bool) {
	t.wrote[groupHash(topic)%retainedSlots] = batch.n
	name := []byte(retainedPrefix + topic)
	if remove {
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: name})
		return
	}
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: name, Value: rec})
	if at := message.ExpiresAt(rec); at != 0 && at < t.expiry.Load() {
		t.expiry.Store(at)
	}
}

// Retained calls visit with the retained value of each topic that a filter
// matches, until it returns false. What was published before the call is there;
// what is published meanwhile may be. Nothing is held while visit runs.
func (c *Client) Retained(ctx context.Context, filter string, visit func(topic string, m *Stored) bool) error {
	return c.RetainedAfter(ctx, filter, "", visit)
}

// RetainedAfter is Retained for the topics whose names sort after the given one,
// in their order. It reads none of those before.
func (c *Client) RetainedAfter(ctx context.Context, filter, after string, visit func(topic string, m *Stored) bool) error {
	e := c.engine
	if match.CheckFilter(filter) != nil {
		return ErrInvalidTopic
	}
	if err := c.AuthorizeTopic(access.Read, filter); err != nil {
		return err
	}
	if err := e.readBarrier(ctx); err != nil {
		return err
	}
	more := true
	show := func(topic string, rec []byte) (bool, error) {
		if at := message.ExpiresAt(rec); at != 0 && at <= e.clock.Now() || !match.Matches(filter, topic) {
			return true, nil
		}
		var m Stored
		if err := message.Decode(rec, &m); err != nil {
			return false, err
		}
		more = visit(topic, &m)
		return more, ctx.Err()
	}
	literal, wild := cutLiteral(filter)
	name := literal
	if wild {
		name = strings.TrimSuffix(literal, "/")
	}
	if name > after && (!wild || name != literal) {
		// The topic itself: of "a/#" the parent, which lies apart from "a/".
		rec, err := e.store.Record(retainedPrefix + name)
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
	return e.retained.walk(literal, after, show)
}

// IsRetained tells whether the value of a topic is a copy of the message of that id. What
// replaces it is seen no later than by those who receive it.
func (c *Client) IsRetained(topic string, id MessageID) (bool, error) {
	if err := c.engine.life.checkServing(); err != nil {
		return false, err
	}
	rec, err := c.engine.store.Record(retainedPrefix + topic)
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

// cutLiteral returns what the topics that a filter matches begin with, and whether
// a wildcard follows it.
func cutLiteral(filter string) (string, bool) {
	i := strings.IndexAny(filter, "+#")
	if i < 0 {
		return filter, false
	}
	return filter[:i], true
}

// walk calls visit with the values of the topics that begin with prefix and
// sort after the given one, in the order of their names.
func (t *retainedStore) walk(prefix, after string, visit func(topic string, rec []byte) (bool, error)) error {
	var bad error
	err := walkRecords(t.store, retainedPrefix+prefix, retainedPrefix+after, func(name string, rec []byte) bool {
		if bad = message.CheckRecord(rec); bad != nil {
			return false
		}
		var more bool
		more, bad = visit(name[len(retainedPrefix):], rec)
		return more && bad == nil
	})
	return cmp.Or(err, bad)
}

// sweep removes the values that have expired, if there may be any.
func (t *retainedStore) sweep() {
	if at := t.expiry.Load(); at > t.clock.Now() {
		return
	}
	if _, err := t.seq.begin(); err != nil {
		return
	}
	t.expiry.Store(message.MaxTime + 1) // publishes from now on set it lower
	t.seq.end()
	t.seq.flush() // those of before are read below
	next := int64(message.MaxTime + 1)
	durable := t.seq.durableBatch()
	err := t.walk("", "", func(topic string, rec []byte) (bool, error) {
		at := message.ExpiresAt(rec)
		switch {
		case at == 0:
		case at > t.clock.Now():
			next = min(next, at)
		default:
			if err := t.drop(topic, durable); err != nil {
				return false, err
			}
		}
		return !t.life.stopped(), nil
	})
	if err != nil {
		t.life.logError("expire retained values", err)
		next = 0
	}
	for {
		at := t.expiry.Load()
		if at <= next || t.expiry.CompareAndSwap(at, next) {
			return
		}
	}
}

// drop removes a value that was read after group durable was, unless
// another may have come in its place.
func (t *retainedStore) drop(topic string, durable uint64) error {
	batch, err := t.seq.begin()
	if err != nil {
		return err
	}
	defer t.seq.end()
	if t.wrote[groupHash(topic)%retainedSlots] <= durable {
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(retainedPrefix + topic)})
	}
	return nil
}
