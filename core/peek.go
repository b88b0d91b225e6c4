package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
)

// PeekPos is a pagination cursor for Peek. The zero value starts at the oldest message.
type PeekPos struct {
	Shard uint16
	Place Place
	Seq   Seq
}

// Peeked is a message returned by Peek or Search. Its byte slices must not be modified.
type Peeked struct {
	Stored
	State    MessageState // zero if never received
	Status   inspect.Status
	Place    Place
	InFlight bool // leased, or released with a delay that has not elapsed
	// Receipt lets the caller delete the message without receiving it first. FIFO queues are an exception: they accept
	// the receipt only while the message is in flight. For a message in a memory queue, Receipt is the zero value.
	Receipt Receipt
	// Expired is set if the message has expired but has not been removed yet. Hide such messages from consumers.
	Expired bool

	blocker Seq // of the message that Status.BlockedBy names, or 0
}

// Next returns the position from which Peek continues after this message.
func (p *Peeked) Next() PeekPos {
	return PeekPos{Shard: p.Receipt.Shard, Place: p.Place, Seq: p.Seq + 1}
}

// MaxPeekBytes limits the total size of the bodies and attributes that one Peek returns. The last message may take the
// total over the limit.
const MaxPeekBytes = 4 << 20

// PeekedBytes returns the total size of the bodies and attributes in a page.
func PeekedBytes(page []Peeked) (n int) {
	for i := range page {
		n += page[i].SizeBytes()
	}
	return n
}

// SearchOptions describes one step of a search; see [Client.Search].
type SearchOptions struct {
	Filter inspect.Filter
	After  PeekPos
	Limit  int // most messages to return
	// Count makes the search count its matches instead of returning them. Limit does not apply.
	Count bool
	// Browse replaces Filter with one that matches every message, even an expired one. Only Limit and MaxPeekBytes then
	// end the step.
	Browse bool
	// Reverse visits the messages from the newest arrival to the oldest, whatever their group, priority or delay. Before
	// then replaces After. It cannot be combined with Count.
	Reverse bool
	Before  ReversePos
	// History searches the queue's history instead of its messages, which only an operator may do.
	History bool
}

// SearchPage is the result of one step of a search.
type SearchPage struct {
	Messages []Peeked
	Examined int              // messages that were tested, whether or not they match
	Damaged  int              // those of them that were skipped because their record or body is corrupt
	Matched  int              // equals len(Messages) unless SearchOptions.Count is set
	Failures inspect.Failures // the matches by source and cause; set only with SearchOptions.Count
	Next     PeekPos          // where the search continues
	More     bool             // the end of the queue has not been reached

	// These fields are for a reverse search.
	Before    ReversePos // replaces Next
	ReachedAt int64      // when the last message examined arrived, in Unix milliseconds
}

// Limits of a search. Work is measured in bytes of message data, each of which takes about a nanosecond.
const (
	maxSearchWork    = 16 << 20 // of one step
	workPerMessage   = 512      // in addition to its size; also the work of visiting a lane
	workPerCost      = 10       // per unit of selector cost
	maxSearchBatch   = 256      // messages annotated each time the queue is locked
	maxBatchBytes    = 1 << 20  // total size of their headers
	maxMemoryRecords = 4096     // records of a memory queue collected each time the queue is locked
)

// A search uses at most about half of a processor, in short slices, so that it adds little to the latency of other queues.
const (
	workPerPause = 512 << 10
	searchPause  = time.Millisecond
	// A message that lacks the wanted ID is only read, and counts as this fraction of its usual work. A search for an ID
	// thus uses most of a processor, but ends much sooner.
	idScanDiscount = 64
)

// search runs one step of a search in this shard's partition. It reads storage without the queue's lock, in batches:
//  1. read collects the headers of the messages that pass the tests of their content.
//  2. annotateLocked takes the lock to learn their state.
//  3. accept tests the state and loads the bodies.
type search struct {
	SearchOptions
	engine   *Engine
	name     string
	matcher  *inspect.Matcher
	page     SearchPage
	work     int
	pausedAt int // value of work at the last pause
	bytes    int // of the messages in page
	// task is set if a move task runs a single batch. The result is then the batch itself: its records are whole, and
	// those that do not match are marked as gone. The task must find out which were deleted during the scan.
	task *moveTask

	period *[2]Seq // see narrowToPeriod; nil until it is known
	newest []Ref   // the messages that a reverse search examines next

	qid       QID // the queue's incarnation when the batch was read
	batch     []candidate
	batchSize int
	headers   []byte // holds the records of batch, without their bodies
	err       error

	// The blocking message that was read last. The messages of one group follow each other.
	blocker   Seq
	blockerID MessageID
}

// candidate is a message that may match.
type candidate struct {
	Peeked
	rec      []byte // whole for a memory queue or a task, and otherwise without the body
	examined int    // SearchPage.Examined up to this message
	spilled  bool   // the delivery record is only in storage
	damaged  bool   // the record cannot be decoded; rec is nil
	gone     bool   // out of the result: it was removed during the scan, is damaged, or failed a test after the first
}

// search implements Client.Search for this shard's partition.
func (e *Engine) search(ctx context.Context, name string, o SearchOptions) (_ SearchPage, err error) {
	if o.Browse {
		o.Filter = inspect.Filter{States: inspect.States()}
	}
	s := search{
		SearchOptions: o,
		engine:        e,
		name:          name,
		page:          SearchPage{Next: o.After},
		batchSize:     min(max(o.Limit, 1), maxSearchBatch),
	}
	if s.matcher, err = o.Filter.Compile(e.clock.Now()); err != nil || o.After.Shard > uint16(e.shard) {
		return s.page, err // a position in a later partition leaves nothing to find here
	}
	if o.Count {
		s.page.Failures = inspect.Failures{}
		s.batchSize = maxSearchBatch
	}
	read := s.read
	if o.Reverse {
		s.page.Next.Seq = o.Before.On(int(e.shard))
		read = func() error { return s.readReverse(ctx) }
	}
	for s.page.More = true; err == nil && s.page.More && !s.full() && !s.exhausted(); {
		if err = ctx.Err(); err == nil {
			err = s.runBatch(read)
		}
		s.batchSize = min(2*s.batchSize, maxSearchBatch)
	}
	if err != nil {
		return SearchPage{Next: o.After}, err
	}
	if o.Reverse {
		s.page.Before = ReversePos{{Shard: uint16(e.shard), Seq: s.page.Next.Seq}}
	}
	return s.page, nil
}

// advance makes the search continue after the given message.
func (s *search) advance(p Place, seq Seq) {
	if !s.Reverse {
		seq++
	}
	s.page.Next = PeekPos{Shard: uint16(s.engine.shard), Place: p, Seq: seq}
}

// full reports whether the page has reached its limit of messages, bytes or failure groups.
func (s *search) full() bool {
	enoughMessages := !s.Count && len(s.page.Messages) >= max(s.Limit, 1)
	return s.page.Failures.Full() || enoughMessages || s.bytes >= MaxPeekBytes
}

func (s *search) exhausted() bool { return !s.Browse && s.work >= maxSearchWork }

func (s *search) runBatch(read func() error) error {
	if s.task != nil && !s.task.Filter.IsZero() {
		defer s.engine.store.HoldCache()() // as Client.Search does
	}
	s.batch = s.batch[:0]
	s.headers = s.headers[:0]
	if err := read(); err != nil || s.err != nil || len(s.batch) == 0 {
		return cmp.Or(err, s.err)
	}
	if err := s.engine.withQueue(s.name, s.annotateLocked); err != nil {
		return err
	}
	for i := range s.batch {
		c := &s.batch[i]
		if err := s.accept(c); err != nil {
			return err
		}
		if s.full() {
			s.page.Examined = c.examined
			s.page.More = true
			s.page.ReachedAt = ArrivedAt(&c.Stored)
			s.advance(c.Place, c.Seq)
			break
		}
	}
	return nil
}

// read fills the batch from s.page.Next on, and sets s.page.More.
func (s *search) read() error {
	start := s.page.Next
	if start.Shard < uint16(s.engine.shard) {
		start = PeekPos{}
	}
	var first, last Seq // the bounds of the durable messages; first applies only to the default lane
	var seqs []Seq
	var recs [][]byte
	inMemory := false
	err := s.engine.withQueue(s.name, func(q *queue) error {
		s.qid = q.journal.QID()
		first = min(q.journal.State.OldState, q.journal.State.Cursor)
		last = q.lanes.DurableTail
		if inMemory = q.memory != nil; inMemory {
			most := maxMemoryRecords
			if s.Browse {
				most = s.batchSize
			}
			q.memory.Peek(&q.lanes.Tail.Window, start.Seq, last, func(seq Seq, rec []byte) bool {
				seqs = append(seqs, seq)
				recs = append(recs, rec)
				return len(seqs) < most
			})
		}
		return nil
	})
	s.page.More = len(seqs) > 0
	if err != nil {
		return err
	}
	if s.task != nil {
		last = min(last, s.task.last)
	}
	if first, last, err = s.narrowToPeriod(first, last); err != nil {
		return err
	}
	if !inMemory {
		return s.readStore(start, first, last)
	}
	for i := 0; i < len(seqs) && s.test(Place{}, seqs[i], recs[i], true); {
		i++
	}
	return nil
}

// readStore tests the stored messages from start on: one lane after another, and then the delayed messages.
func (s *search) readStore(start PeekPos, first, last Seq) error {
	if start.Place.Kind != PlaceDelayed {
		if finished, err := s.readLanes(start, first, last); !finished {
			return err
		}
		start = PeekPos{}
	}
	store := s.engine.store
	return store.Delayed(s.qid, start.Place.N, start.Seq, lanes.MaxDueTime, func(due uint64, seq Seq, rec []byte) bool {
		p := Place{Kind: PlaceDelayed, N: due}
		if seq > last {
			return s.skip(p, seq+1, len(rec))
		}
		return s.test(p, seq, rec, false)
	})
}

// readLanes tests the messages of each lane from start on. It reports whether it got past the last lane.
func (s *search) readLanes(start PeekPos, first, last Seq) (finished bool, _ error) {
	store := s.engine.store
	places := []Place{start.Place}
	for len(places) > 0 {
		for _, p := range places {
			from := Seq(0)
			if p == start.Place {
				from = start.Seq
			}
			if p.Kind == PlaceTail {
				from = max(from, first)
			}
			err := store.Messages(s.qid, p, from, last+1, func(seq Seq, rec []byte) bool {
				return s.test(p, seq, rec, false)
			})
			if err != nil || s.page.More || !s.skip(p, max(from, last+1), 0) {
				return false, err
			}
		}

		after := places[len(places)-1]
		places = places[:0]
		err := store.Lanes(s.qid, after, func(p Place, _ []byte) bool {
			places = append(places, p)
			return len(places) < s.batchSize
		})
		if err != nil {
			return false, err
		}
	}
	return true, nil
}

// skip counts the work of passing the end of a lane, or a message that arrived after the search began. If that ends the
// step, it returns false, and the next step starts at the given position.
func (s *search) skip(p Place, next Seq, size int) bool {
	s.work += workPerMessage + size
	if s.exhausted() {
		s.page.Next = PeekPos{Shard: uint16(s.engine.shard), Place: p, Seq: next}
		s.page.More = true
	}
	return !s.page.More
}

// test adds a message to the batch if its content matches. It returns false, and sets s.page.More, if the batch must
// end. The record is valid only during the call, unless it belongs to a memory queue.
func (s *search) test(p Place, seq Seq, rec []byte, inMemory bool) bool {
	if s.work-s.pausedAt >= workPerPause && !s.Browse && s.task == nil {
		s.pausedAt = s.work
		time.Sleep(searchPause)
	}
	s.page.Examined++
	s.advance(p, seq)
	if !s.Reverse && s.matcher.LacksID(rec) { // a reverse search looks up each record, and needs its time of arrival
		s.work += (workPerMessage + len(rec)) / idScanDiscount
		s.page.More = s.page.More || s.exhausted()
		return !s.exhausted()
	}
	s.work += workPerMessage + len(rec) + workPerCost*s.matcher.Cost()

	var m Stored
	matches := false
	switch err := message.Decode(rec, &m); {
	case err == nil:
		s.page.ReachedAt = ArrivedAt(&m)
		if s.matcher.Key(message.Key{Shard: uint16(s.engine.shard), Seq: seq}) {
			matches, s.err = s.matcher.Headers(&m)
		}
	case s.task != nil && s.task.Filter.IsZero(): // the task cannot take all messages, as it was asked to
		s.err = fmt.Errorf("message %d: %w", seq, err)
	default:
		s.batch = append(s.batch, candidate{
			Peeked:   Peeked{Place: p, Stored: Stored{Seq: seq}},
			examined: s.page.Examined,
			damaged:  true,
			gone:     true,
		})
	}
	if m.BodyRef() == nil {
		matches = matches && s.matcher.Body(m.Body)
	} else if matches && s.matcher.NeedsBody() {
		s.work += int(message.CountedBytes(rec)) // accept reads the shared body
	}

	if matches {
		if !inMemory {
			// Copy the record. Only a task needs its body.
			from := len(s.headers)
			if s.task == nil {
				rec = rec[:len(rec)-len(m.Body)]
			}
			s.headers = append(s.headers, rec...)
			rec = s.headers[from:]
		}
		s.batch = append(s.batch, candidate{Peeked: Peeked{Place: p}, rec: rec, examined: s.page.Examined})
		c := &s.batch[len(s.batch)-1]
		c.Seq = seq
		s.err = message.Decode(rec, &c.Stored)
		s.engine.adjustExpiry(&c.Stored)
	}

	stop := s.err != nil || len(s.batch) >= s.batchSize || len(s.headers) >= maxBatchBytes || s.exhausted()
	s.page.More = s.page.More || stop
	return !stop
}

// annotateLocked records the delivery state of the batch's messages.
func (s *search) annotateLocked(q *queue) error {
	now := s.engine.clock.Now()
	for i := range s.batch {
		c := &s.batch[i]
		if c.damaged {
			continue
		}
		expiry := q.lanes.Expiry()
		times := lanes.TimesOf(c.rec, c.Place)
		c.Expired = expiry.Expired(times, now)
		c.Status.ExpiresAt = s.engine.clock.ToClient(expiry.At(times))
		if c.gone = q.journal.QID() != s.qid || !q.annotateLocked(&c.Peeked); c.gone || q.memory != nil {
			continue
		}
		c.Receipt = Receipt{
			Queue: q.id,
			Ref:   Ref{QID: s.qid, Place: c.Place, Seq: c.Seq},
			Shard: uint16(s.engine.shard),
		}
		l := q.lanes.Get(c.Place)
		c.spilled = l != nil && l.Spill != 0 && c.Seq >= l.Spill && c.Seq < l.Pos && !q.leases.Has(c.Seq)
	}
	return nil
}

// accept adds c to the page if it matches.
func (s *search) accept(c *candidate) (err error) {
	if c.damaged {
		s.page.Damaged++
		return nil
	}
	store := s.engine.store
	stored := c.Receipt != Receipt{}
	if c.spilled {
		if c.State, _, err = store.State(c.Receipt.Ref); err != nil {
			return err
		}
	}
	if ok, err := s.matcher.Delivery(&c.Stored, c.Status.State, c.State.Receives); c.gone || !ok {
		c.gone = true
		return err
	}

	peeked := c.Peeked
	returnsMessages := !s.Count && s.task == nil
	if stored && returnsMessages {
		peeked.Receipt.Receives = peeked.State.Receives
		peeked.Receipt.Nonce = peeked.State.Nonce
		// Reading the message again also shows that it still existed when its state was recorded.
		rec, err := store.Message(peeked.Receipt.Ref)
		if err != nil || rec == nil {
			return err
		}
		if err := message.Decode(rec, &peeked.Stored); err != nil {
			return err
		}
		s.engine.adjustExpiry(&peeked.Stored)
	}
	if peeked.blocker != 0 && returnsMessages {
		if err := s.setBlockedBy(&peeked); err != nil {
			return err
		}
	}
	if peeked.BodyRef() != nil && (returnsMessages || s.matcher.NeedsBody()) {
		if found, err := s.readBody(&peeked); !found || !s.matcher.Body(peeked.Body) {
			c.gone = true
			return err
		}
	}

	if s.task != nil {
		return nil
	}
	s.page.Matched++
	if s.Count {
		s.page.Failures.AddMessage(&peeked.Stored)
		return nil
	}
	s.page.Messages = append(s.page.Messages, peeked)
	s.bytes += peeked.SizeBytes()
	return nil
}

// setBlockedBy looks up the ID of the message that blocks v. Consecutive messages with the same blocker share one read.
func (s *search) setBlockedBy(v *Peeked) (err error) {
	if v.blocker != s.blocker {
		ref := Ref{QID: s.qid, Place: v.Place, Seq: v.blocker}
		s.blockerID, _, err = s.engine.firstAt(ref, ref.Seq+1)
		if err != nil {
			return err
		}
		s.blocker = v.blocker
	}
	v.Status.BlockedBy = s.blockerID
	return nil
}

// readBody loads the shared body of v. It returns false if the body is damaged, or was deleted with its message.
func (s *search) readBody(v *Peeked) (bool, error) {
	found, err := s.engine.readBody(&v.Stored)
	damaged := errors.Is(err, ErrCorrupt)
	if !found && err == nil {
		var rec []byte
		rec, err = s.engine.store.Message(v.Receipt.Ref)
		damaged = rec != nil
	}
	if damaged {
		s.page.Damaged++
		return false, nil
	}
	return found, err
}
