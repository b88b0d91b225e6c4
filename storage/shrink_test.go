package storage

import (
	"encoding/binary"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// shrinkStore is a store whose memtables and slack are divided by a scale. It needs fake time.
type shrinkStore struct {
	*DB
	t       *testing.T
	options Options
	slack   int
	random  *rand.ChaCha8
	seq     uint64
	edits   []change.Edit
	pending int
}

func newShrinkStore(t *testing.T, scale int, standby bool) *shrinkStore {
	s := &shrinkStore{t: t, options: onMem(), slack: shrinkSlackBytes / scale, random: rand.NewChaCha8([32]byte{})}
	if scale == 1 { // large files grow slowly in the in-memory file system
		s.options = Options{Dir: t.TempDir(), Sync: SyncNever, MinFreeBytes: 1}
	}
	s.options.Profile.MemTableBytes, s.options.Replicated = DefaultProfile().MemTableBytes/scale, standby
	s.open()
	t.Cleanup(s.close)
	return s
}

func (s *shrinkStore) open() {
	s.DB, _ = mustOpen(s.t, s.options)
	s.shrinker.regions.mu.Lock() // a pass takes this lock before it reads the slack
	defer s.shrinker.regions.mu.Unlock()
	s.shrinker.slack = int64(s.slack)
}

func (s *shrinkStore) close() {
	if err := s.Close(); err != nil {
		s.t.Fatal(err)
	}
}

// add queues an edit with a value of size random bytes.
func (s *shrinkStore) add(e change.Edit, size int) {
	e.Value = make([]byte, size)
	_, _ = s.random.Read(e.Value)
	s.edits, s.pending = append(s.edits, e), s.pending+size+batchOverheadPerEdit
	if s.pending > s.slack/32 {
		s.commit()
	}
}

func (s *shrinkStore) commit() {
	s.seq++
	if s.options.Replicated {
		mustApply(s.t, s.DB, at(s.seq), changeOf(s.edits...))
	} else {
		mustCommit(s.t, s.DB, s.edits...)
	}
	s.edits, s.pending = nil, 0
	synctest.Wait()
}

// trickle passes a small message through another queue every ten seconds.
func (s *shrinkStore) trickle(d time.Duration) {
	for range d / (10 * time.Second) {
		r := ref(1<<40, change.Seq(s.seq))
		s.add(put(r, nil), 100)
		s.commit()
		time.Sleep(10 * time.Second)
		s.add(drop(r), 0)
	}
}

// tableBytes returns the size of the table files, including obsolete ones.
func (s *shrinkStore) tableBytes() (n int) {
	synctest.Wait()
	names, err := s.opts.FS.List(s.opts.Dir)
	if err != nil {
		s.t.Fatal(err)
	}
	for _, name := range names {
		if info, err := s.opts.FS.Stat(s.opts.FS.PathJoin(s.opts.Dir, name)); err == nil && strings.HasSuffix(name, ".sst") {
			n += int(info.Size())
		}
	}
	return n
}

func plainRef(i int) change.Ref { return ref(1, change.Seq(i+1)) }

func groupRef(i int) change.Ref {
	return change.Ref{QID: 1, Place: change.Place{Kind: change.PlaceGroup, N: uint64(i) * 0x9e3779b97f4a7c15}, Seq: change.Seq(i + 1)}
}

func TestTablesShrinkAfterDeletions(t *testing.T) { testShrinking(t, 128) }

func TestTablesShrinkAtScale(t *testing.T) {
	tier.Slow(t)
	tier.NoRace(t)
	testShrinking(t, 1)
}

func testShrinking(t *testing.T, scale int) {
	type edits func(i int) (put, drop change.Edit)
	messages := func(at func(int) change.Ref) edits {
		return func(i int) (_, _ change.Edit) { return put(at(i), nil), drop(at(i)) }
	}
	key := func(i int) []byte { return binary.BigEndian.AppendUint64(make([]byte, 8), groupRef(i).Place.N) }
	records := func(kind change.EditKind) edits {
		return func(i int) (_, _ change.Edit) {
			return change.Edit{Kind: change.EditPutRecord, Key: key(i)}, change.Edit{Kind: kind, Key: key(i)}
		}
	}
	for name, c := range map[string]struct {
		edits                     edits
		size                      int
		keep                      func(i int) bool // selects entries of 200 bytes that stay
		standby, restart, traffic bool
	}{
		"idle":          {edits: messages(plainRef), size: 16 << 10},
		"light traffic": {edits: messages(plainRef), size: 16 << 10, traffic: true},
		"restart":       {edits: messages(plainRef), size: 16 << 10, restart: true},
		"standby":       {edits: messages(plainRef), size: 16 << 10, standby: true},
		"huge":          {edits: messages(groupRef), size: largestValueBytes / scale},
		"small groups":  {edits: messages(groupRef), size: 300, keep: func(i int) bool { return i%1000 == 500 }},
		"few large":     {edits: messages(groupRef), size: 128 << 10, keep: func(i int) bool { return i%20 > 0 }},
		"many queues":   {edits: messages(func(i int) change.Ref { return ref(change.QID(1+i%5000), change.Seq(i+1)) }), size: 4 << 10},
		"delayed": {size: 4 << 10, edits: messages(func(i int) change.Ref {
			return change.Ref{QID: 1, Place: change.Place{Kind: change.PlaceDelayed, N: uint64(i % 900)}, Seq: change.Seq(i + 1)}
		})},
		"cleared records":  {edits: records(change.EditDropRecord), size: 16 << 10},
		"replaced records": {edits: records(change.EditPutRecord), size: 16 << 10},
		"deduplication": {size: 4 << 10, edits: func(i int) (_, _ change.Edit) {
			drop := change.Edit{Kind: change.EditDropDedup}
			if i == 0 {
				drop.Minute = 2
			}
			return change.Edit{Kind: change.EditPutDedup, Minute: 1, Key: key(i)}, drop
		}},
		"bodies": {size: 64 << 10, keep: func(i int) bool { return i%2 == 0 }, edits: func(i int) (_, _ change.Edit) {
			r := ref(change.QID(i+1), change.Seq(i+1))
			return change.Edit{Kind: change.EditPutBody, Ref: r}, change.Edit{Kind: change.EditReapSegments, Ref: r}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newShrinkStore(t, scale, c.standby)
				var dead []int
				live := 0
				for i := 0; len(dead)*c.size < 10*s.slack; i++ {
					put, _ := c.edits(i)
					if c.keep != nil && c.keep(i) {
						s.add(put, 200)
						live += 200
					} else {
						s.add(put, c.size)
						dead = append(dead, i)
					}
				}
				s.commit()
				time.Sleep(5 * time.Minute) // the backlog is measured while it is live
				for _, i := range dead {
					_, drop := c.edits(i)
					s.add(drop, 0)
				}
				s.commit()
				if c.restart {
					s.close()
					s.open()
				}
				before := s.tableBytes()
				if c.traffic {
					s.trickle(5 * time.Minute)
				} else {
					time.Sleep(5 * time.Minute)
				}
				after := s.tableBytes()
				t.Logf("tables shrank from %d to %d KiB, with %d KiB live", before>>10, after>>10, live>>10)
				if limit := 2*live + 2*s.slack; after > limit {
					t.Errorf("%d bytes of tables remain, want at most %d", after, limit)
				}
			})
		})
	}
}

func TestLiveBacklogIsNotReadOrRewrittenRepeatedly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShrinkStore(t, 128, false)
		for i := range 1000 {
			s.add(put(groupRef(i), nil), 2<<10)
		}
		s.commit()
		before := s.Metrics()
		time.Sleep(5 * time.Minute)
		measured := s.Metrics()
		for i := range 4 {
			s.add(drop(groupRef(i)), 0)
			s.trickle(time.Minute)
		}
		after := s.Metrics()
		if after.Flushes != before.Flushes || after.Compactions != before.Compactions {
			t.Errorf("%d flushes and %d compactions, want none", after.Flushes-before.Flushes, after.Compactions-before.Compactions)
		}
		reads := func(m Metrics) int64 { return m.CacheHits + m.CacheMisses }
		if first, later := reads(measured)-reads(before), reads(after)-reads(measured); later >= first {
			t.Errorf("later passes read %d blocks, want fewer than the %d of the first", later, first)
		}
	})
}

func TestSlowDrainRewritesLittle(t *testing.T) {
	tier.Slow(t)
	tier.NoRace(t)
	for name, at := range map[string]func(int) change.Ref{"plain": plainRef, "groups": groupRef} {
		synctest.Test(t, func(t *testing.T) {
			const n, size = 25000, 16 << 10
			s := newShrinkStore(t, 1, false)
			state := change.Edit{Kind: change.EditPutQueueState, Ref: ref(1, 0)}
			for i := range n {
				s.add(put(at(i), nil), size)
				s.add(state, 20)
			}
			before := s.Metrics().CompactionBytesWritten
			for i := range n {
				s.add(drop(at(i)), 0)
				if i%500 == 0 {
					s.add(state, 20)
					s.trickle(time.Minute)
				}
			}
			written := s.Metrics().CompactionBytesWritten - before
			t.Logf("%s: compactions wrote %d MiB", name, written>>20)
			if written > 2*n*size {
				t.Errorf("%s: compactions wrote more than twice the backlog", name)
			}
		})
	}
}

func TestShrinkerWaitsForSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShrinkStore(t, 128, false)
		for i := range 1000 {
			s.add(put(plainRef(i), nil), 0)
			if i%50 == 0 {
				s.add(put(groupRef(i), nil), 64<<10)
			}
		}
		s.commit()
		snapshot := s.pebble.NewSnapshot()
		for i := 0; i < 1000; i += 50 {
			s.add(drop(groupRef(i)), 0)
		}
		s.commit()
		time.Sleep(5 * time.Minute)
		if err := snapshot.Close(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		if n := s.tableBytes(); n > s.slack {
			t.Errorf("%d bytes of tables remain, want at most %d", n, s.slack)
		}
		// An idle shrinker waits for a request, not for a timer.
		s.shrinker.wake()
		synctest.Wait()
		if len(s.shrinker.wakeup) > 0 {
			t.Error("the shrinker is not idle")
		}
	})
}

func TestShrinkerYieldsToTraffic(t *testing.T) {
	for busySeconds, want := range map[int]time.Duration{0: time.Second, 5: 6 * time.Second, 60: busyPauseFactor * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s, began := newShrinker(new(DB)), time.Now()
			for i := range time.Duration(busySeconds) {
				time.AfterFunc(i*time.Second+time.Millisecond, func() { s.db.committedBytes.Add(2 * busyBytesPerSecond) })
			}
			if !s.pace(t.Context(), time.Second) || time.Since(began) != want {
				t.Errorf("paused for %v in a store that was busy for %d s, want %v", time.Since(began), busySeconds, want)
			}
		})
	}
}

func TestDeletionsDuringMeasurementStillCount(t *testing.T) {
	d := openForTest(t, onMem())
	rs := &d.shrinker.regions
	mustCommit(t, d, put(ref(1, 1), nil), put(ref(1, 2), nil), drop(ref(1, 1)))
	before := rs.at(nil)
	mustCommit(t, d, drop(ref(1, 2)))
	rs.update(before, region{start: before.start, end: before.end, measured: 100, largest: 30})
	if got := rs.changed(); len(got) != 1 || got[0].live() != 70 {
		t.Errorf("changed regions: %+v, want one with 70 live bytes", got)
	}
}
