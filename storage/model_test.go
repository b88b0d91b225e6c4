package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"pgregory.net/rapid"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// model holds the expected contents of a Store in plain maps.
type model struct {
	messages map[change.Ref]string
	states   map[change.Ref]change.MessageState
	queues   map[change.QID]string
	counts   map[change.QID]string // encoded state record of each queue
	names    map[string]change.QID
	lanes    map[change.Ref]string // lane records; the Seq of each key is 0
	dedup    map[dedupID]string
	reaps    map[change.QID]bool
	records  map[string]string
	bodies   map[change.Ref]string // shared message bodies; the QID field of each key holds a segment ID
	segments map[change.QID]string
}

type dedupID struct {
	minute uint32
	qid    change.QID
	hash   [16]byte
}

func newModel() *model {
	return &model{
		messages: map[change.Ref]string{}, states: map[change.Ref]change.MessageState{}, queues: map[change.QID]string{},
		counts: map[change.QID]string{}, names: map[string]change.QID{}, lanes: map[change.Ref]string{},
		dedup: map[dedupID]string{}, reaps: map[change.QID]bool{}, records: map[string]string{},
		bodies: map[change.Ref]string{}, segments: map[change.QID]string{},
	}
}

func (m *model) apply(c *change.Change) {
	for _, e := range c.Edits {
		lane := change.Ref{QID: e.QID, Place: e.Place}
		switch e.Kind {
		case change.EditPutMessage:
			m.messages[e.Ref] = string(e.Value)
		case change.EditDropMessage:
			delete(m.messages, e.Ref)
		case change.EditPutState:
			m.states[e.Ref] = e.State
		case change.EditDropState:
			delete(m.states, e.Ref)
		case change.EditPutQueue:
			m.queues[e.QID] = string(e.Value)
		case change.EditDropQueue:
			delete(m.queues, e.QID)
			delete(m.counts, e.QID)
		case change.EditPutName:
			m.names[string(e.Key)] = e.QID
		case change.EditDropName:
			delete(m.names, string(e.Key))
		case change.EditPutQueueState:
			m.counts[e.QID] = string(e.Value)
		case change.EditPutLane:
			m.lanes[lane] = string(e.Value)
		case change.EditDropLane:
			delete(m.lanes, lane)
		case change.EditPutDedup:
			m.dedup[dedupID{e.Minute, e.QID, [16]byte(e.Key)}] = string(e.Value)
		case change.EditDropDedup:
			maps.DeleteFunc(m.dedup, func(k dedupID, _ string) bool { return k.minute < e.Minute })
		case change.EditPutReap:
			m.reaps[e.QID] = true
		case change.EditDropReap:
			delete(m.reaps, e.QID)
		case change.EditReapQueue:
			delete(m.counts, e.QID)
			maps.DeleteFunc(m.messages, func(r change.Ref, _ string) bool { return r.QID == e.QID })
			maps.DeleteFunc(m.states, func(r change.Ref, _ change.MessageState) bool { return r.QID == e.QID })
			maps.DeleteFunc(m.lanes, func(r change.Ref, _ string) bool { return r.QID == e.QID })
		case change.EditPutRecord:
			m.records[string(e.Key)] = string(e.Value)
		case change.EditDropRecord:
			delete(m.records, string(e.Key))
		case change.EditPutBody:
			m.bodies[e.Ref] = string(e.Value)
		case change.EditPutSegment:
			m.segments[e.QID] = string(e.Value)
		case change.EditReapSegments:
			in := func(q change.QID) bool { return q >= e.QID && q <= change.QID(e.Seq) }
			maps.DeleteFunc(m.bodies, func(r change.Ref, _ string) bool { return in(r.QID) })
			maps.DeleteFunc(m.segments, func(q change.QID, _ string) bool { return in(q) })
		}
	}
}

// size returns the number of keys that the database should hold. The own argument is the number of the database's
// metadata keys, which the model does not track.
func (m *model) size(own int) int {
	return len(m.messages) + len(m.states) + len(m.queues) + len(m.counts) + len(m.names) + len(m.lanes) +
		len(m.dedup) + len(m.reaps) + len(m.records) + len(m.bodies) + len(m.segments) + own
}

// incarnations returns the IDs of the queues for which the model holds at least one record.
func (m *model) incarnations() map[change.QID]bool {
	out := map[change.QID]bool{}
	for r := range m.messages {
		out[r.QID] = true
	}
	for r := range m.states {
		out[r.QID] = true
	}
	for r := range m.lanes {
		out[r.QID] = true
	}
	for q := range m.queues {
		out[q] = true
	}
	for q := range m.counts {
		out[q] = true
	}
	return out
}

// selectRefs returns the sorted keys of refs for which the keep function returns true.
func selectRefs[V any](refs map[change.Ref]V, keep func(change.Ref) bool) []change.Ref {
	var out []change.Ref
	for r := range refs {
		if keep(r) {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, compareRefs)
	return out
}

// workload generates random changes that follow the store's rules:
//   - Each message is written only once.
//   - A delivery record is deleted with Edit.Single only if it was written exactly once, with no restart since.
type workload struct {
	pick    func(n int, what string) int // returns a random number in [0, n)
	model   *model                       // expected state after all generated changes
	seq     change.Seq
	qid     change.QID
	once    map[change.Ref]bool // true if the delivery record was written only once, with no restart since
	segment change.QID
}

func newWorkload(pick func(n int, what string) int) *workload {
	return &workload{pick: pick, model: newModel(), qid: 3, once: map[change.Ref]bool{}}
}

// restart simulates a restart that recovered the state in m.
func (w *workload) restart(m *model) {
	w.model, w.once, w.segment = m, map[change.Ref]bool{}, 0
	w.seq += 1 << 40
}

func (w *workload) place() change.Place {
	switch w.pick(5, "place") {
	case 0:
		return change.Place{Kind: change.PlacePriority, N: uint64(w.pick(3, "priority"))}
	case 1:
		return change.Place{Kind: change.PlaceGroup, N: uint64(w.pick(3, "group")) << 60}
	case 2:
		return change.Place{Kind: change.PlaceDelayed, N: 1_700_000_000_000 + uint64(w.pick(5, "due"))}
	}
	return change.Place{}
}

// queue picks one of the three newest queue IDs at random. The workload has purged all queues with older IDs.
func (w *workload) queue() change.QID { return w.qid - change.QID(w.pick(3, "queue")) }

// one picks a random element of refs, or returns false if it is empty.
func (w *workload) one(refs []change.Ref) (change.Ref, bool) {
	if len(refs) == 0 {
		return change.Ref{}, false
	}
	return refs[w.pick(len(refs), "which")], true
}

func (w *workload) live(change.Ref) bool { return true }

// change generates a change with up to n operations.
func (w *workload) change(n int) *change.Change {
	c := &change.Change{Time: int64(w.seq)}
	for range 1 + w.pick(n, "operations") {
		for _, e := range w.operation() {
			c.Edits = append(c.Edits, e)
			w.model.apply(&change.Change{Edits: []change.Edit{e}})
		}
	}
	return c
}

func (w *workload) operation() []change.Edit {
	switch k := w.pick(23, "operation"); {
	case k < 8:
		w.seq++
		r := change.Ref{QID: w.queue(), Place: w.place(), Seq: w.seq}
		return []change.Edit{put(r, fmt.Appendf(nil, "%v %s", r, strings.Repeat("x", w.pick(600, "body"))))}
	case k < 11:
		return w.receive()
	case k < 15:
		return w.remove()
	case k < 17:
		return w.queueOperation(k == 15)
	case k < 18:
		return w.dedupOperation()
	case k < 19:
		name := []byte{'r', byte('a' + w.pick(4, "record"))}
		if w.pick(3, "drop record") == 0 {
			return []change.Edit{{Kind: change.EditDropRecord, Key: name}}
		}
		return []change.Edit{{Kind: change.EditPutRecord, Key: name, Value: fmt.Append(nil, w.seq)}}
	case k < 20:
		return w.reapOperation()
	default:
		return w.bodyOperation()
	}
}

// bodyOperation either stores a shared message body or deletes up to three consecutive segments (groups of bodies). A
// body goes into the latest segment or a new one.
func (w *workload) bodyOperation() []change.Edit {
	w.seq++
	k := w.pick(6, "body operation")
	if segments := slices.Sorted(maps.Keys(w.model.segments)); k == 0 && len(segments) > 0 {
		from := w.pick(len(segments), "first segment")
		last := segments[from+w.pick(min(len(segments)-from, 3), "segments")]
		if last >= w.segment {
			w.segment = 0
		}
		return []change.Edit{{Kind: change.EditReapSegments, Ref: change.Ref{QID: segments[from], Seq: change.Seq(last)}}}
	}
	if k <= 2 || w.segment == 0 {
		w.segment = change.QID(w.seq)
	}
	return []change.Edit{
		{Kind: change.EditPutBody, Ref: change.Ref{QID: w.segment, Seq: w.seq}, Value: fmt.Appendf(nil, "body %d", w.seq)},
		{Kind: change.EditPutSegment, Ref: change.Ref{QID: w.segment}, Value: fmt.Append(nil, w.seq)},
	}
}

func (w *workload) receive() []change.Edit {
	r, ok := w.one(selectRefs(w.model.messages, w.live))
	if !ok {
		return nil
	}
	st := w.model.states[r]
	w.once[r] = st == change.MessageState{}
	st.VisibleAt, st.FirstReceived = int64(w.seq)+30_000, cmp.Or(st.FirstReceived, int64(w.seq))
	st.Receives, st.Failures, st.Nonce = st.Receives+1, st.Failures+uint32(w.pick(2, "failure")), uint32(w.seq)*2654435761
	return []change.Edit{{Kind: change.EditPutState, Ref: r, State: st}}
}

func (w *workload) remove() []change.Edit {
	r, ok := w.one(selectRefs(w.model.messages, w.live))
	if !ok {
		return nil
	}
	edits := []change.Edit{drop(r)}
	if _, received := w.model.states[r]; received {
		edits = append(edits, change.Edit{Kind: change.EditDropState, Ref: r, Single: w.once[r]})
	}
	delete(w.once, r)
	return edits
}

func (w *workload) queueOperation(lane bool) []change.Edit {
	q := w.queue()
	if lane {
		place := change.Place{Kind: change.PlaceGroup, N: uint64(w.pick(3, "lane")) << 60}
		if w.pick(3, "drop lane") == 0 {
			return []change.Edit{{Kind: change.EditDropLane, Ref: change.Ref{QID: q, Place: place}}}
		}
		return []change.Edit{{Kind: change.EditPutLane, Ref: change.Ref{QID: q, Place: place}, Value: fmt.Append(nil, w.seq)}}
	}
	name := []byte{'q', byte('a' + w.pick(4, "name"))}
	if w.pick(3, "drop queue") == 0 {
		return []change.Edit{{Kind: change.EditDropName, Key: name}, {Kind: change.EditDropQueue, Ref: change.Ref{QID: q}}}
	}
	return []change.Edit{
		{Kind: change.EditPutName, Ref: change.Ref{QID: q}, Key: name},
		{Kind: change.EditPutQueue, Ref: change.Ref{QID: q}, Value: fmt.Append(nil, "config ", w.seq)},
		{Kind: change.EditPutQueueState, Ref: change.Ref{QID: q}, Value: fmt.Append(nil, "counts ", w.seq)},
	}
}

func (w *workload) dedupOperation() []change.Edit {
	minute := uint32(28_000_000 + w.pick(6, "minute"))
	if w.pick(4, "drop minutes") == 0 {
		return []change.Edit{{Kind: change.EditDropDedup, Minute: minute}}
	}
	hash := [16]byte{byte(w.pick(4, "hash"))}
	return []change.Edit{{Kind: change.EditPutDedup, Ref: change.Ref{QID: w.queue()}, Minute: minute, Key: hash[:], Value: fmt.Append(nil, w.seq)}}
}

// reapOperation returns the edits for one of the two steps of a purge. The first step marks the oldest queue for
// removal. The second step, which a later call returns, deletes the records of a marked queue.
func (w *workload) reapOperation() []change.Edit {
	if reaps := slices.Sorted(maps.Keys(w.model.reaps)); len(reaps) > 0 && w.pick(2, "reap now") == 0 {
		return []change.Edit{{Kind: change.EditReapQueue, Ref: change.Ref{QID: reaps[0]}}, {Kind: change.EditDropReap, Ref: change.Ref{QID: reaps[0]}}}
	}
	w.qid++
	return []change.Edit{{Kind: change.EditPutReap, Ref: change.Ref{QID: w.qid - 3}}}
}

// check compares d's entire contents with m.
func (m *model) check(t tb, d *DB, own int) {
	t.Helper()
	shown := newModel()
	fill := &modelLoader{t: t, d: d, shown: shown}
	// Read only the queues that the model knows. An unexpected queue in the database is still detected, because check
	// also compares the total number of keys with the model.
	for q := range m.incarnations() {
		fill.queue(q)
	}
	fill.node()
	for id := range m.dedup {
		v, err := d.Dedup(id.minute, id.qid, id.hash)
		fill.must(err)
		if v != nil {
			shown.dedup[id] = string(v)
		}
	}
	compareMaps(t, "messages", shown.messages, m.messages)
	compareMaps(t, "states", shown.states, m.states)
	compareMaps(t, "queues", shown.queues, m.queues)
	compareMaps(t, "queue states", shown.counts, m.counts)
	compareMaps(t, "names", shown.names, m.names)
	compareMaps(t, "lanes", shown.lanes, m.lanes)
	compareMaps(t, "dedup", shown.dedup, m.dedup)
	compareMaps(t, "reaps", shown.reaps, m.reaps)
	compareMaps(t, "records", shown.records, m.records)
	compareMaps(t, "segments", shown.segments, m.segments)
	for r, want := range m.bodies {
		if v, err := d.Body(r.QID, r.Seq); string(v) != want || err != nil {
			t.Errorf("body %v is %q, %v; want %q", r, v, err, want)
		}
	}
	if got, want := countKeys(t, d.pebble), m.size(own); got != want {
		t.Errorf("%d keys in the database, want %d", got, want)
	}
}

func countKeys(t tb, p *pebble.DB) int {
	t.Helper()
	it, err := p.NewIter(nil)
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for ok := it.First(); ok; ok = it.Next() {
		n++
	}
	if err := it.Close(); err != nil {
		t.Fatal(err)
	}
	return n
}

func compareMaps[K comparable, V comparable](t tb, what string, got, want map[K]V) {
	t.Helper()
	for k, v := range want {
		if g, ok := got[k]; !ok || g != v {
			t.Errorf("%s: %v is %v (present=%v), want %v", what, k, g, ok, v)
			return
		}
	}
	for k, v := range got {
		if _, ok := want[k]; !ok {
			t.Errorf("%s: unexpected key %v with value %v", what, k, v)
			return
		}
	}
}

// modelLoader reads a Store into a model.
type modelLoader struct {
	t     tb
	d     *DB
	shown *model
}

func (f *modelLoader) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *modelLoader) queue(q change.QID) {
	f.t.Helper()
	lanes := []change.Place{{}}
	for n := range uint64(3) {
		lanes = append(lanes, change.Place{Kind: change.PlacePriority, N: n}, change.Place{Kind: change.PlaceGroup, N: n << 60})
	}
	for _, lane := range lanes {
		f.must(f.d.Messages(q, lane, 0, change.MaxSeq, func(s change.Seq, v []byte) bool {
			f.shown.messages[change.Ref{QID: q, Place: lane, Seq: s}] = string(v)
			return true
		}))
	}
	f.must(f.d.Delayed(q, 0, 0, 1<<60, func(due uint64, s change.Seq, v []byte) bool {
		f.shown.messages[change.Ref{QID: q, Place: change.Place{Kind: change.PlaceDelayed, N: due}, Seq: s}] = string(v)
		return true
	}))
	f.must(f.d.States(change.Ref{QID: q}, func(r change.Ref, st change.MessageState) bool {
		f.shown.states[r] = st
		return true
	}))
	f.must(f.d.Lanes(q, change.Place{}, func(p change.Place, v []byte) bool {
		f.shown.lanes[change.Ref{QID: q, Place: p}] = string(v)
		return true
	}))
	if v, err := f.d.QueueRecord(q); v != nil || err != nil {
		f.must(err)
		f.shown.queues[q] = string(v)
	}
	if v, err := f.d.QueueState(q); v != nil || err != nil {
		f.must(err)
		f.shown.counts[q] = string(v)
	}
}

func (f *modelLoader) node() {
	f.t.Helper()
	f.must(f.d.Names("", "", func(name string, q change.QID) bool { f.shown.names[name] = q; return true }))
	f.must(f.d.Segments(func(q change.QID, v []byte) bool { f.shown.segments[q] = string(v); return true }))
	f.must(f.d.Reaps(func(q change.QID) bool { f.shown.reaps[q] = true; return true }))
	f.must(f.d.Records("", "", func(name string, v []byte) bool { f.shown.records[name] = string(v); return true }))
}

// metadataKeys is the number of metadata keys in an open database: format and position.
const metadataKeys = 2

func TestStoreMatchesModel(t *testing.T) {
	tier.NoRace(t)
	rapid.Check(t, func(t *rapid.T) {
		d, _ := mustOpen(t, small(onMem()))
		defer func() {
			if err := d.Close(); err != nil {
				t.Error(err)
			}
		}()
		w := newWorkload(func(n int, what string) int { return rapid.IntRange(0, n-1).Draw(t, what) })
		for range rapid.IntRange(1, 25/slowdown).Draw(t, "changes") {
			if _, err := commit(d, w.change(8)); err != nil {
				t.Fatal(err)
			}
			if rapid.IntRange(0, 9).Draw(t, "flush") == 0 {
				if err := d.pebble.Flush(); err != nil {
					t.Fatal(err)
				}
			}
			readRanges(t, d, w)
		}
		w.model.check(t, d, metadataKeys)
		if n := d.Metrics().MisusedDeletes; n != 0 {
			t.Errorf("Pebble reported %d misused SINGLEDELs, want 0", n)
		}
	})
}

// readRanges performs each kind of scan with random bounds.
func readRanges(t *rapid.T, d *DB, w *workload) {
	limit := rapid.IntRange(1, 20).Draw(t, "limit")
	q, lane := w.queue(), w.place()
	from, to := change.Seq(rapid.Uint64Range(0, uint64(w.seq)+2).Draw(t, "from")), change.Seq(rapid.Uint64Range(0, uint64(w.seq)+2).Draw(t, "to"))
	var got []change.Ref
	visit := func(r change.Ref) bool {
		got = append(got, r)
		return len(got) < limit
	}
	compare := func(what string, err error, want []change.Ref) {
		want = want[:min(len(want), limit)]
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v; want %v", what, got, err, want)
		}
		got = nil
	}
	m := w.model
	err := d.Messages(q, lane, from, to, func(s change.Seq, v []byte) bool {
		r := change.Ref{QID: q, Place: lane, Seq: s}
		if string(v) != m.messages[r] {
			t.Errorf("message %v is %q, which differs from the model", r, v)
		}
		return visit(r)
	})
	compare("Messages", err, selectRefs(m.messages, func(r change.Ref) bool {
		return r.QID == q && r.Place == lane && r.Seq >= from && r.Seq < to
	}))

	due := 1_700_000_000_000 + rapid.Uint64Range(0, 5).Draw(t, "due from")
	dueEnd := 1_700_000_000_000 + rapid.Uint64Range(0, 6).Draw(t, "due to")
	err = d.Delayed(q, due, from, dueEnd, func(due uint64, s change.Seq, _ []byte) bool {
		return visit(change.Ref{QID: q, Place: change.Place{Kind: change.PlaceDelayed, N: due}, Seq: s})
	})
	start := change.Ref{QID: q, Place: change.Place{Kind: change.PlaceDelayed, N: due}, Seq: from}
	compare("Delayed", err, selectRefs(m.messages, func(r change.Ref) bool {
		return r.QID == q && r.Place.Kind == change.PlaceDelayed && compareRefs(r, start) >= 0 && r.Place.N < dueEnd
	}))

	start = change.Ref{QID: q, Place: lane, Seq: from}
	err = d.States(start, func(r change.Ref, st change.MessageState) bool {
		if st != m.states[r] {
			t.Errorf("state of %v is %+v, which differs from the model", r, st)
		}
		return visit(r)
	})
	compare("States", err, selectRefs(m.states, func(r change.Ref) bool { return r.QID == q && compareRefs(r, start) >= 0 }))

	after := change.Ref{QID: q, Place: change.Place{Kind: change.PlaceGroup, N: rapid.Uint64Range(0, 3).Draw(t, "after") << 60}}
	err = d.Lanes(q, after.Place, func(p change.Place, _ []byte) bool { return visit(change.Ref{QID: q, Place: p}) })
	compare("Lanes", err, selectRefs(m.lanes, func(r change.Ref) bool { return r.QID == q && compareRefs(r, after) > 0 }))
	readPoints(t, d, w)
}

func readPoints(t *rapid.T, d *DB, w *workload) {
	r := change.Ref{QID: w.queue(), Place: w.place(), Seq: change.Seq(rapid.Uint64Range(0, uint64(w.seq)+1).Draw(t, "seq"))}
	v, err := d.Message(r)
	if want, there := w.model.messages[r]; string(v) != want || (v != nil) != there || err != nil {
		t.Errorf("message %v is %q, %v; want %q", r, v, err, want)
	}
	st, ok, err := d.State(r)
	if want, there := w.model.states[r]; st != want || ok != there || err != nil {
		t.Errorf("state of %v is %+v, %v, %v; want %+v", r, st, ok, err, want)
	}
	prefix := rapid.SampledFrom([]string{"", "q", "qb", "qz"}).Draw(t, "prefix")
	after := rapid.SampledFrom([]string{"", "a", "q", "qa", "qb", "qzz"}).Draw(t, "after name")
	var names []string
	err = d.Names(prefix, after, func(name string, q change.QID) bool {
		names = append(names, name)
		return w.model.names[name] == q
	})
	var want []string
	for name := range w.model.names {
		if strings.HasPrefix(name, prefix) && name > after {
			want = append(want, name)
		}
	}
	slices.Sort(want)
	if !slices.Equal(names, want) || err != nil {
		t.Errorf("queue names with prefix %q that sort after %q = %v, %v; want %v", prefix, after, names, err, want)
	}
	var oldest uint32
	for id := range w.model.dedup {
		if oldest == 0 || id.minute < oldest {
			oldest = id.minute
		}
	}
	if minute, ok, err := d.DedupFrom(); minute != oldest || ok != (oldest != 0) || err != nil {
		t.Errorf("oldest minute with deduplication entries = %d (found=%v, error %v), want %d", minute, ok, err, oldest)
	}
}
