package core

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
)

// Bounds of bindings.
const (
	MaxQueueBindings      = 10_000   // bindings a queue: its deletion drops them in one Change
	MaxBindingOptionBytes = 64 << 10 // bytes of the options of a binding
)

// Binding sends a copy of what is published to the topics that a filter matches
// to a queue. A queue gets one copy of a message, however many of its bindings
// match. A binding lives as long as its queue: it is kept through a purge, and
// gone with a deletion.
type Binding struct {
	Filter  string // see package match
	Queue   string
	Origin  Origin
	Options BindingOptions
}

// BindingOptions says which of the messages that a filter matches are meant, and
// what frontends keep with a binding.
type BindingOptions struct {
	NoLocal string // messages whose TopicPublish.From is the same are passed over; empty: none
	Accept  Accept
	// Selector, of package selector, selects among the messages as they are
	// published; a queue gets what one of its bindings selects. Empty: all.
	Selector string
	QoS      uint8  // kept for frontends
	Data     []byte // the same: opaque
}

// Accept says which publishes a binding lets through. The numbers are stored.
type Accept uint8

// The values of Accept.
const (
	AcceptAll        Accept = 0
	AcceptReliable   Accept = 1 // those that are not TopicPublish.Unreliable
	AcceptUnreliable Accept = 2 // those that are
)

// accepts tells whether the binding lets p through.
func (o *BindingOptions) accepts(p *TopicPublish) bool {
	switch {
	case o.NoLocal != "" && o.NoLocal == p.From:
		return false
	case o.Accept == AcceptReliable:
		return !p.Unreliable
	case o.Accept == AcceptUnreliable:
		return p.Unreliable
	}
	return true
}

// After is where Client.Bindings of all queues goes on behind b.
func (b *Binding) After() string { return b.record()[len(bindingPrefix):] }

// binding is a Binding in the tree. It is never changed, only replaced.
type binding struct {
	Binding
	id    QID    // Queue.ID
	batch uint64 // that stores it
	sel   *selector.Selector
}

// bindingTable holds the bindings of a node. Its lock is taken last of all, under
// that of a queue or of the sequencer.
type bindingTable struct {
	tree  match.Tree[*binding]
	ready chan struct{} // closed when the stored ones have been read
	err   error         // why they could not be; set before ready is closed

	mu      sync.Mutex
	byQueue map[QID][]*binding // by Queue.ID, in the order of filters
}

// Stored bindings are node-wide records, named by queue and filter; the length of
// the queue's name keeps it apart from a longer one that begins alike.
const (
	bindingPrefix  = "binding/"
	bindingVersion = 3
)

func queueBindingPrefix(queue string) string {
	return fmt.Sprintf("%s%03x/%s/", bindingPrefix, len(queue), queue)
}

// record is the name of b's record.
func (b *Binding) record() string { return queueBindingPrefix(b.Queue) + b.Filter }

// append appends the value of b's record: version, Queue.ID (uvarint), origin,
// QoS, accept, and no-local, data and selector, each with its length (uvarint).
func (b *binding) append(v []byte) []byte {
	v = binary.AppendUvarint(append(v, bindingVersion), uint64(b.id))
	v = append(v, byte(b.Origin), b.Options.QoS, byte(b.Options.Accept))
	v = change.AppendString(v, b.Options.NoLocal)
	v = change.AppendBytes(v, b.Options.Data)
	return change.AppendString(v, b.Options.Selector)
}

// decodeBinding reads a record of the name and value that a binding has.
func decodeBinding(name string, v []byte) (*binding, error) {
	r := change.Reader{Rest: v}
	version := r.Byte()
	b := &binding{id: QID(r.Uvarint())}
	b.Origin, b.Options.QoS = Origin(r.Byte()), r.Byte()
	if version > 1 {
		b.Options.Accept = Accept(r.Byte())
	}
	b.Options.NoLocal, b.Options.Data = string(r.Bytes()), slices.Clone(r.Bytes())
	if version > 2 {
		b.Options.Selector = string(r.Bytes())
	}
	ok := !r.Failed && version >= 1 && version <= bindingVersion && b.Options.Accept <= AcceptUnreliable && len(r.Rest) == 0
	if ok {
		b.Queue, b.Filter, ok = cutBinding(strings.TrimPrefix(name, bindingPrefix))
	}
	if ok {
		var err error
		b.sel, err = selector.Parse(b.Options.Selector)
		ok = err == nil
	}
	if !ok || match.CheckFilter(b.Filter) != nil {
		return nil, fmt.Errorf("record of a binding, %q: %w", name, ErrCorrupt)
	}
	return b, nil
}

// cutBinding takes the name of a binding's record apart.
func cutBinding(name string) (queue, filter string, ok bool) {
	length, rest, _ := strings.Cut(name, "/")
	n, err := strconv.ParseUint(length, 16, 16)
	if err != nil || n >= uint64(len(rest)) || rest[n] != '/' {
		return "", "", false
	}
	return rest[:n], rest[n+1:], true
}

// bindingLoadBatch is how many bindings go from the one who reads them to the one who
// puts them into the tree.
const bindingLoadBatch = 256

// startTopics reads the bindings without holding up the open: what needs them
// waits.
func (t *bindingTable) start(store change.Catalog, life *lifecycle) {
	t.ready = make(chan struct{})
	t.byQueue = make(map[QID][]*binding)
	life.background(func() {
		defer close(t.ready)
		read := make(chan []*binding, 16)
		go t.load(store, life, read)
		for some := range read {
			for _, b := range some {
				t.put(b)
			}
		}
	})
}

// loadBindings sends the stored bindings, and closes the channel.
func (t *bindingTable) load(store change.Catalog, life *lifecycle, to chan<- []*binding) {
	defer close(to)
	var some []*binding
	var bad error
	err := store.Records(bindingPrefix, "", func(name string, value []byte) bool {
		var b *binding
		if b, bad = decodeBinding(name, value); bad == nil {
			some = append(some, b)
		}
		if len(some) == bindingLoadBatch {
			to <- some
			some = make([]*binding, 0, bindingLoadBatch)
		}
		return bad == nil && !life.stopped()
	})
	to <- some
	if err = cmp.Or(err, bad); err != nil {
		t.err = fmt.Errorf("bindings: %w", err)
		life.logError("topics", err)
	}
}

// awaitLoaded waits until the stored bindings are known.
func (t *bindingTable) awaitLoaded() error {
	<-t.ready
	return t.err
}

// put adds b, in the place of an older one. The new one comes first: there is no
// moment without.
func (t *bindingTable) put(b *binding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tree.Insert(b.Filter, b)
	of := t.byQueue[b.id]
	i, exists := searchBindings(of, b.Filter)
	if exists {
		t.tree.Remove(b.Filter, of[i])
		of[i] = b
		return
	}
	t.byQueue[b.id] = slices.Insert(of, i, b)
}

// searchBindings finds the binding of a filter, or where it would be.
func searchBindings(of []*binding, filter string) (int, bool) {
	return slices.BinarySearchFunc(of, filter, func(b *binding, filter string) int { return strings.Compare(b.Filter, filter) })
}

// remove removes the binding of a filter.
func (t *bindingTable) remove(id QID, filter string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	of := t.byQueue[id]
	i, exists := searchBindings(of, filter)
	if !exists {
		return
	}
	t.tree.Remove(filter, of[i])
	if of = slices.Delete(of, i, i+1); len(of) == 0 {
		delete(t.byQueue, id)
		return
	}
	t.byQueue[id] = of
}

// find returns the binding of a filter, nil if there is none, and how many the
// queue has.
func (t *bindingTable) find(id QID, filter string) (*binding, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	of := t.byQueue[id]
	if i, exists := searchBindings(of, filter); exists {
		return of[i], len(of)
	}
	return nil, len(of)
}

// list returns the bindings of a queue, in the order of filters.
func (t *bindingTable) list(id QID) []*binding {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.byQueue[id])
}

// page returns up to most bindings of a queue behind a filter.
func (t *bindingTable) page(id QID, after string, limit int) (out []Binding) {
	for _, b := range t.list(id) {
		if b.Filter > after && len(out) < limit {
			out = append(out, b.Binding)
		}
	}
	return out
}

// removeQueue drops the bindings of a queue that is deleted within batch.
func (t *bindingTable) removeQueue(batch *commitBatch, id QID) {
	for _, b := range t.list(id) {
		if batch != nil {
			batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(b.record())})
		}
		t.remove(id, b.Filter)
	}
}

// newBindings checks what a queue is to be bound to.
func newBindings(queue string, bindings []Binding) ([]*binding, error) {
	if len(bindings) > MaxQueueBindings {
		return nil, ErrTooManyBindings
	}
	fresh := make([]*binding, len(bindings))
	for i, b := range bindings {
		if match.CheckFilter(b.Filter) != nil {
			return nil, ErrInvalidTopic
		}
		if len(b.Options.NoLocal)+len(b.Options.Data) > MaxBindingOptionBytes || b.Options.Accept > AcceptUnreliable {
			return nil, ErrInvalidArgument
		}
		sel, err := selector.Parse(b.Options.Selector)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrInvalidArgument, err)
		}
		b.Queue, b.Options.Data = queue, slices.Clone(b.Options.Data)
		fresh[i] = &binding{Binding: b, sel: sel}
	}
	return fresh, nil
}

// putBinding stores a binding of the queue id.
func (batch *commitBatch) putBinding(b *binding, id QID) {
	b.id, b.batch = id, batch.n
	batch.put(change.Edit{Kind: change.EditPutRecord, Key: []byte(b.record()), Value: b.append(nil)})
}

// Bind binds a queue, which must exist, to the topics that a filter matches, and
// answers when that is durable, which for a memory queue it never is. A binding of
// the same filter and queue is replaced. The error for a selector that cannot be
// parsed is that of package selector, and ErrInvalidArgument. Who may subscribe to the
// topics, and not change the queue, is content with a binding that is there.
func (c *Client) Bind(ctx context.Context, b Binding) error {
	e := c.engine
	if err := c.authorizeBind(b.Filter, b.Queue); err != nil {
		if c.AuthorizeTopic(access.Read, b.Filter) == nil && c.isBound(ctx, b.Filter, b.Queue) {
			return nil
		}
		return err
	}
	fresh, err := newBindings(b.Queue, []Binding{b})
	if err != nil {
		return err
	}
	if err := e.awaitBindings(b.Queue); err != nil {
		return err
	}
	var done *commit
	err = e.withQueue(b.Queue, func(q *queue) (err error) {
		done, err = q.bindLocked(fresh[0])
		return err
	})
	if err != nil {
		return err
	}
	return wait(ctx, done)
}

func (c *Client) isBound(ctx context.Context, filter, queue string) bool {
	exists, err := c.Bindings(ctx, queue, "", MaxQueueBindings)
	return err == nil && slices.ContainsFunc(exists, func(b Binding) bool { return b.Filter == filter })
}

// awaitBindings waits until what is known of the bindings of a queue can be changed:
// for a stored one, until the stored ones have been read. Publishes wait for those
// as well, so that a memory queue that is bound before misses none.
func (e *Engine) awaitBindings(name string) error {
	q, err := e.queue(name)
	if err != nil || q.memory != nil {
		return err
	}
	return e.bindings.awaitLoaded()
}

// bindLocked returns the commit to wait for, nil if the binding is durable.
func (q *queue) bindLocked(b *binding) (*commit, error) {
	e := q.engine
	old, n := e.bindings.find(q.id, b.Filter)
	switch {
	case old != nil && old.same(&b.Binding):
		return e.seq.commitOf(old.batch), nil
	case old == nil && n >= MaxQueueBindings:
		return nil, ErrTooManyBindings
	}
	if q.memory != nil {
		b.id = q.id
		e.bindings.put(b)
		return nil, nil
	}
	batch, err := e.seq.begin()
	if err != nil {
		return nil, err
	}
	defer e.seq.end()
	batch.putBinding(b, q.id)
	e.bindings.put(b)
	return batch.done, nil
}

// same tells whether b says what is known already.
func (b *binding) same(o *Binding) bool {
	x, y := &b.Options, &o.Options
	return b.Origin == o.Origin && x.NoLocal == y.NoLocal && x.Accept == y.Accept && x.QoS == y.QoS &&
		x.Selector == y.Selector && string(x.Data) == string(y.Data)
}

// Unbind removes a binding and answers when that is durable. What the queue has
// got by it stays. ErrNoBinding says that there was none.
func (c *Client) Unbind(ctx context.Context, filter, name string) error {
	e := c.engine
	if err := c.authorize(access.Manage, name); err != nil {
		return err
	}
	if err := e.bindings.awaitLoaded(); err != nil {
		return err
	}
	var done *commit
	err := e.withQueue(name, func(q *queue) error {
		b, _ := e.bindings.find(q.id, filter)
		switch {
		case b == nil:
			return ErrNoBinding
		case q.memory != nil:
			e.bindings.remove(q.id, filter)
			return nil
		}
		batch, err := e.seq.begin()
		if err != nil {
			return err
		}
		defer e.seq.end()
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(b.record())})
		e.bindings.remove(q.id, filter)
		done = batch.done
		return nil
	})
	if err != nil {
		return err
	}
	return wait(ctx, done)
}

// Bindings returns up to most bindings of a queue, ordered by filter, behind the
// filter after; or, for the queue "", of all queues behind the Binding.After of
// the last one seen. What they show is durable; those of memory queues are shown
// for their queue alone.
func (c *Client) Bindings(ctx context.Context, name, after string, limit int) ([]Binding, error) {
	e := c.engine
	if err := c.authorize(0, name); err != nil {
		return nil, err
	}
	if name != "" && !isClosed(e.bindings.ready) {
		return e.storedBindings(name, after, limit)
	}
	if err := e.bindings.awaitLoaded(); err != nil {
		return nil, err
	}
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	var out []Binding
	if name != "" {
		err := e.withQueue(name, func(q *queue) error {
			out = e.bindings.page(q.id, after, limit)
			return nil
		})
		return out, err
	}
	return e.readBindings(bindingPrefix, bindingPrefix+after, limit)
}

// storedBindings are those of a queue while the others are being read. Until then
// nobody changes the stored ones: a session can go on at once after a start, with
// however many others there are.
func (e *Engine) storedBindings(name, after string, limit int) ([]Binding, error) {
	q, err := e.queue(name)
	if err != nil {
		return nil, err
	}
	if q.memory == nil {
		prefix := queueBindingPrefix(name)
		return e.readBindings(prefix, prefix+after, limit)
	}
	return e.bindings.page(q.id, after, limit), nil
}

// readBindings reads up to most bindings whose records begin with prefix and sort
// after the given name.
func (e *Engine) readBindings(prefix, after string, limit int) (out []Binding, err error) {
	var bad error
	err = e.store.Records(prefix, after, func(record string, value []byte) bool {
		var b *binding
		if b, bad = decodeBinding(record, value); bad == nil {
			out = append(out, b.Binding)
		}
		return bad == nil && len(out) < limit
	})
	return out, cmp.Or(err, bad)
}
