package core_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"reflect"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/storage"
)

// tap is a Committer that intercepts every Change and checks that it leaves storage consistent. It keeps two ledgers
// (in-memory models of storage): one with all submitted Changes, and one with only the durable Changes.
type tap struct {
	db       *storage.DB
	term     uint32
	firstSeq core.Seq
	history  *history
	report   func(error)
	latency  *latency // picks how long each read of messages from storage sleeps

	// paced makes each read of a page of messages sleep for a random time.
	//
	// Turn paced off whenever the engine may read storage while holding a queue lock. If the read slept, another
	// goroutine could block on that lock. A goroutine blocked on a mutex stops the fake clock of testing/synctest, so
	// the sleep would never end.
	paced atomic.Bool

	mu      sync.Mutex
	head    *ledger          // state after all submitted Changes
	durable *ledger          // state after all acknowledged Changes
	log     []*change.Change // Changes submitted since the node opened
	acked   int              // number of acknowledged entries in log
	basePos change.Pos       // storage's commit position when the node opened
	// After a crash, basePos is only a lower bound, and the actual position may be up to posSlack higher. The reason is
	// that an empty Change advances the position but leaves no other trace; see crashDriver.recovered.
	posSlack change.Pos
	reaped   bool // a range deletion was submitted
}

// Submit implements core.Committer. It encodes and decodes c, and then checks and stores the decoded copy.
func (t *tap) Submit(c *change.Change, done func(change.Pos, error)) {
	b, err := c.AppendBinary(nil)
	if err != nil {
		t.report(fmt.Errorf("encode change: %w", err))
	}
	copied, err := change.DecodeChange(b)
	if err != nil {
		t.report(fmt.Errorf("decode change: %w", err))
		copied = c
	}
	t.mu.Lock()
	if err := t.take(copied); err != nil {
		t.report(fmt.Errorf("change %d: %w", len(t.log), err))
	}
	t.log = append(t.log, copied)
	n := len(t.log)
	t.mu.Unlock()
	t.db.Submit(copied, func(pos change.Pos, err error) {
		if err == nil {
			t.commit(n, pos)
		}
		done(pos, err)
	})
}

func (t *tap) take(c *change.Change) error {
	shown, err := t.head.withBodies(c)
	if err != nil {
		return err
	}
	names, err := t.head.queueNames(c)
	if err != nil {
		return err
	}
	if err := t.history.checkEntries(shown, t.head, names); err != nil {
		return err
	}
	shown = withoutSideMessages(shown, names)
	if err := t.history.justify(shown, t.head); err != nil {
		return err
	}
	if err := t.history.checkFanOuts(shown, t.head, len(t.log)+1, t.term); err != nil {
		return err
	}
	if err := t.history.checkShared(withoutSideMessages(c, names)); err != nil {
		return err
	}
	delivered := t.head.delivered(c)
	if err := t.head.apply(c, t.term); err != nil {
		return err
	}
	if err := t.head.checkFIFOOrder(delivered, t.history); err != nil {
		return err
	}
	for i := range c.Edits {
		switch c.Edits[i].Kind {
		case change.EditReapQueue:
			t.reaped = true
			t.latency.rangeDeletes()
		case change.EditDropDedup, change.EditReapSegments:
			t.latency.rangeDeletes()
		}
	}
	if err := t.history.checkAtomic(shown, t.head); err != nil {
		return err
	}
	return t.head.check(c)
}

func (t *tap) commit(n int, pos change.Pos) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.acked == 0 && pos > t.basePos+1 && pos <= t.basePos+1+t.posSlack {
		t.basePos = pos - 1
	}
	if n != t.acked+1 || pos != t.basePos+change.Pos(n) {
		t.report(fmt.Errorf("change %d was acknowledged when change %d was next in order; its commit position is %d, want %d", n, t.acked+1, pos, t.basePos+change.Pos(n)))
	}
	t.acked++
	if err := t.durable.apply(t.log[n-1], t.term); err != nil {
		t.report(fmt.Errorf("apply acknowledged Change number %d to the expected state: %w", n, err))
	}
}

// idle reports whether all submitted Changes are durable.
func (t *tap) idle() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.acked == len(t.log)
}

// submitted returns the number of Changes submitted since the node opened.
func (t *tap) submitted() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.log)
}

// withLedgers calls the function while holding t.mu. The first ledger reflects only the durable Changes, and the second
// reflects all submitted Changes.
func (t *tap) withLedgers(verify func(durable, head *ledger)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	verify(t.durable, t.head)
}

// snapshot returns a copy of the durable ledger and the number of Changes acknowledged since the node opened.
func (t *tap) snapshot() (*ledger, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.durable.clone(), t.acked
}

// since returns all submitted Changes except the first n.
func (t *tap) since(n int) []*change.Change {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.log[n:len(t.log):len(t.log)]
}

// pages is a Store that slows down reading a page of messages. That gives other operations time to change the queue, so
// the page may be outdated when the engine uses it.
type pages struct {
	*storage.DB
	tap *tap
}

func (p pages) pause() {
	// A history reads its messages with the queue locked, and the fake clock stands still while others wait for a lock.
	if p.tap.paced.Load() && !strings.Contains(string(debug.Stack()), "stageNeighborsLocked") {
		time.Sleep(p.tap.latency.delay())
	}
}

// Messages implements core.Store.
func (p pages) Messages(q core.QID, lane core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	err := p.DB.Messages(q, lane, from, to, visit)
	p.pause()
	return err
}

// Delayed implements core.Store.
func (p pages) Delayed(q core.QID, due uint64, seq core.Seq, dueEnd uint64, visit func(uint64, core.Seq, []byte) bool) error {
	err := p.DB.Delayed(q, due, seq, dueEnd, visit)
	p.pause()
	return err
}

// slowFS is a file system that slows down each fsync of a Pebble write-ahead log or table file. Half of the delay comes
// before the fsync and half after it.
type slowFS struct {
	vfs.FS
	delay func() time.Duration
}

func (f *slowFS) slow(file vfs.File, err error, name string) (vfs.File, error) {
	if err != nil || !strings.HasSuffix(name, ".log") && !strings.HasSuffix(name, ".sst") {
		return file, err
	}
	return &slowFile{File: file, fs: f}, nil
}

func (f *slowFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	return f.slow(file, err, name)
}

func (f *slowFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.ReuseForWrite(oldname, newname, category)
	return f.slow(file, err, newname)
}

func (f *slowFS) Unwrap() vfs.FS { return f.FS }

type slowFile struct {
	vfs.File
	fs *slowFS
}

func (f *slowFile) around(sync func() error) error {
	d := f.fs.delay()
	time.Sleep(d / 2)
	err := sync()
	time.Sleep(d - d/2)
	return err
}

func (f *slowFile) SyncData() error { return f.around(f.File.SyncData) }
func (f *slowFile) Sync() error     { return f.around(f.File.Sync) }

// maxSlowBodyBytes is the largest body that a test may store on a slowFS. Records of 4 KiB or more make storage compact
// backlogs in the background. Such a compaction can wait for a mutex that Pebble holds during an fsync, which stops the
// fake clock; see latency.
const maxSlowBodyBytes = 3500

// latency picks random delays that simulate slow fsyncs. It is safe for concurrent use.
//
// These tests use the fake clock of testing/synctest, which does not advance while any goroutine waits for a mutex.
// Pebble sometimes holds a mutex during an fsync. If that fsync slept while another goroutine waited for the mutex, the
// clock would stop and the test would hang.
//
// To avoid that, the delay is zero whenever Pebble may hold a mutex during an fsync. That is the case while Pebble
// opens or closes, and around the flush that follows a range deletion.
type latency struct {
	max time.Duration

	mu       sync.Mutex
	rng      *rand.Rand
	disabled bool        // set while Pebble opens or closes
	flushes  []time.Time // when storage is expected to flush; each range deletion schedules one flush
}

// rangeDeletes records that a range deletion was submitted.
func (p *latency) rangeDeletes() {
	const flushDelay = 10 * time.Second // must equal the storage package's delay between a range deletion and its flush
	p.mu.Lock()
	defer p.mu.Unlock()
	p.flushes = append(p.flushes, time.Now().Add(flushDelay))
}

// flushing reports whether a Pebble flush may be running or about to start. It estimates that from the times in
// p.flushes.
func (p *latency) flushing() bool {
	for len(p.flushes) > 0 {
		early := time.Until(p.flushes[0])
		if early > -(10*p.max + time.Second) {
			return early < 3*p.max+time.Millisecond
		}
		p.flushes = p.flushes[1:]
	}
	return false
}

// withoutDelay runs f with delays disabled.
func (p *latency) withoutDelay(f func()) {
	set := func(disabled bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.disabled = disabled
	}
	set(true)
	defer set(false)
	f()
}

func (p *latency) delay() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.max == 0 || p.disabled || p.rng.IntN(4) == 0 || p.flushing() {
		return 0
	}
	return time.Duration(p.rng.Int64N(int64(p.max)))
}

// errorLogHandler reports every error-level log record as a failure. A healthy engine logs none.
type errorLogHandler struct{ report func(error) }

func (s errorLogHandler) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelError }
func (s errorLogHandler) WithAttrs([]slog.Attr) slog.Handler           { return s }
func (s errorLogHandler) WithGroup(string) slog.Handler                { return s }

func (s errorLogHandler) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += " " + a.String()
		return true
	})
	s.report(fmt.Errorf("logged: %s", text))
	return nil
}

// difference returns an error that describes the first difference between the database and the ledger.
func (l *ledger) difference(db *storage.DB) error {
	found, err := readLedger(db, l)
	if err != nil {
		return err
	}
	switch {
	case !maps.Equal(found.names, l.names):
		return fmt.Errorf("stored queue names are %v, want %v", found.names, l.names)
	case !maps.Equal(found.reaps, l.reaps):
		return fmt.Errorf("queues marked for removal are %v, want %v", found.reaps, l.reaps)
	case !maps.EqualFunc(found.records, l.records, bytes.Equal):
		return fmt.Errorf("records are %q, want %q", found.records, l.records)
	case !maps.EqualFunc(found.dedup, l.dedup, bytes.Equal):
		return fmt.Errorf("deduplication entries differ: got %d, want %d", len(found.dedup), len(l.dedup))
	case !sameSegments(found.segments, l.segments):
		return fmt.Errorf("body segments differ: got %d, want %d", len(found.segments), len(l.segments))
	}
	for qid, want := range l.queues {
		if err := want.difference(found.queue(qid)); err != nil {
			return fmt.Errorf("queue %d (%s): %w", qid, want.name, err)
		}
	}
	return nil
}

func (s *ledgerQueue) difference(found *ledgerQueue) error {
	switch {
	case !bytes.Equal(found.record, s.record):
		return fmt.Errorf("queue record is %q, want %q", found.record, s.record)
	case !bytes.Equal(found.state, s.state):
		return fmt.Errorf("queue state is %x, want %x", found.state, s.state)
	case !maps.EqualFunc(found.lanes, s.lanes, bytes.Equal):
		return fmt.Errorf("lanes are %v, want %v", found.lanes, s.lanes)
	}
	for r, m := range s.bodies {
		if f := found.bodies[r]; f == nil || !bytes.Equal(f.record, m.record) {
			return fmt.Errorf("message %v is missing or changed", r)
		}
	}
	for r := range found.bodies {
		if s.bodies[r] == nil {
			return fmt.Errorf("deleted message %v reappeared", r)
		}
	}
	for r, m := range s.states {
		if f, ok := found.states[r]; !ok || f.MessageState != m.MessageState {
			return fmt.Errorf("state of %v is %+v, want %+v", r, f.MessageState, m.MessageState)
		}
	}
	for r := range found.states {
		if _, ok := s.states[r]; !ok {
			return fmt.Errorf("deleted delivery record %v reappeared", r)
		}
	}
	return nil
}

// readLedger reads the contents of db into a new ledger. It finds queues by listing their names. That listing misses
// some data, such as the remains of deleted queues. So readLedger also looks up every queue and deduplication entry
// that appears in the "known" ledger.
func readLedger(db *storage.DB, known *ledger) (*ledger, error) {
	l := newLedger()
	err := errors.Join(
		db.Names("", "", func(name string, q core.QID) bool { l.names[name] = q; return true }),
		db.Reaps(func(q core.QID) bool { l.reaps[q] = true; return true }),
		db.Records("", "", func(name string, v []byte) bool { l.records[name] = bytes.Clone(v); return true }),
	)
	segments, e := readSegments(db, known)
	l.segments = segments
	err = errors.Join(err, e)
	first, some, e := db.DedupFrom()
	err = errors.Join(err, e)
	ours := false
	for row := range known.dedup {
		ours = ours || row.minute == first
	}
	if some && !ours {
		return nil, fmt.Errorf("storage has deduplication entries for minute %d, but the ledger expects none for that minute", first)
	}
	for row := range known.dedup {
		v, e := db.Dedup(row.minute, row.qid, row.hash)
		err = errors.Join(err, e)
		if v != nil {
			l.dedup[row] = v
		}
	}
	for qid := range known.queues {
		l.queue(qid)
	}
	for _, qid := range l.names {
		l.queue(qid)
	}
	for qid, s := range l.queues {
		err = errors.Join(err, readLedgerQueue(db, qid, s, known.queues[qid]))
	}
	return l, err
}

func readLedgerQueue(db *storage.DB, qid core.QID, s, known *ledgerQueue) (err error) {
	var errs [5]error
	s.record, errs[0] = db.QueueRecord(qid)
	s.state, errs[1] = db.QueueState(qid)
	places := map[core.Place]bool{{}: true}
	errs[2] = db.Lanes(qid, core.Place{}, func(p core.Place, v []byte) bool {
		s.lanes[p] = bytes.Clone(v)
		places[p] = true
		return true
	})
	if known != nil {
		for r := range known.bodies {
			if r.Place.Kind != core.PlaceDelayed {
				places[r.Place] = true
			}
		}
	}
	for p := range places {
		err = errors.Join(err, db.Messages(qid, p, 0, change.MaxSeq, func(seq core.Seq, rec []byte) bool {
			s.bodies[core.Ref{QID: qid, Place: p, Seq: seq}] = &ledgerMessage{record: bytes.Clone(rec)}
			return true
		}))
	}
	errs[3] = db.Delayed(qid, 0, 0, 1<<48-1, func(due uint64, seq core.Seq, rec []byte) bool {
		s.bodies[core.Ref{QID: qid, Place: core.Place{Kind: core.PlaceDelayed, N: due}, Seq: seq}] = &ledgerMessage{record: bytes.Clone(rec)}
		return true
	})
	errs[4] = db.States(core.Ref{QID: qid}, func(r core.Ref, st core.MessageState) bool {
		s.states[r] = ledgerDelivery{MessageState: st}
		return true
	})
	return errors.Join(err, errors.Join(errs[:]...))
}

// sameMessage reports whether two records are equal, ignoring the fields that dead-lettering changes.
func sameMessage(a, b []byte) bool {
	x, errX := core.DecodeRecord(a)
	y, errY := core.DecodeRecord(b)
	return errX == nil && errY == nil && x.ID == y.ID && x.Priority == y.Priority && x.Origin == y.Origin &&
		bytes.Equal(x.Group, y.Group) && bytes.Equal(x.ContentType, y.ContentType) &&
		bytes.Equal(x.Body, y.Body) && reflect.DeepEqual(sentAttributes(&x), sentAttributes(&y))
}

// sentAttributes returns the attributes of s, except the one that dead-lettering adds.
func sentAttributes(s *core.Stored) (out []core.Attribute) {
	for a := range s.Attributes {
		if a.Name != "originalExpiration" {
			out = append(out, a)
		}
	}
	return out
}
