package commit

import (
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/storage"
)

func TestBodyStoreReapsOnlyClosedUnreferencedSegments(t *testing.T) {
	seq := newTestSequencer(Config{})
	bodies := NewBodyStore(seq, 1)
	for _, refs := range []int64{0, 0, 1, 0, 0} {
		id, _ := bodies.add(seq.open, []byte("body"))
		bodies.addRefs(seq.open, id, refs)
	}
	bodies.markDead(seq.open)
	if got, want := bodies.takeDead(10), []change.Ref{{QID: 1, Seq: 2}, {QID: 4, Seq: 4}}; !slices.Equal(got, want) {
		t.Errorf("ranges of unreferenced body segments = %v, want %v", got, want)
	}
}

func TestSharedBodyIsRemovedWithItsLastQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, _, err := storage.Open(storage.Options{
			Dir:     "data",
			FS:      vfs.NewMem(),
			Logger:  slog.New(slog.DiscardHandler),
			Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 1 << 20},
		})
		check(t, err)
		t.Cleanup(func() { check(t, db.Close()) })
		seq := newTestSequencer(Config{})
		bodies := NewBodyStore(seq, 1)
		reaper := NewReaper(db, bodies)
		start(t, seq, db)
		check(t, reaper.Start())

		queues := []*Journal{newTestJournal(bodies, 101), newTestJournal(bodies, 102)}
		ref := publishShared(t, bodies, queues...)
		publishShared(t, bodies, newTestJournal(bodies, 103)) // closes the first segment
		for i, j := range queues {
			if c := j.listener.(*counter); c.pending.Load() != 0 || c.published.Load() != 1 {
				t.Errorf("queue %d: %d pending batches and %d messages", i, c.pending.Load(), c.published.Load())
			}
			batch, err := seq.Begin()
			check(t, err)
			task := j.EndIncarnation(batch)
			seq.End()
			reaper.Add(task)
			time.Sleep(10 * reapRangeInterval)
			body, err := db.Body(ref.Segment(), ref.Seq())
			check(t, err)
			if want := i < len(queues)-1; (body != nil) != want {
				t.Errorf("after deleting %d queues, the body is stored: %v, want %v", i+1, !want, want)
			}
		}
	})
}

// publishShared durably adds one message with a shared body to the queues.
func publishShared(t *testing.T, bodies *BodyStore, queues ...*Journal) *message.BodyRef {
	m := &message.Message{Body: make([]byte, MinSharedBodyBytes)}
	body := NewSharedBody(len(m.Body))
	rec := body.Record(message.AppendRecord(nil, m, message.ID{}, len(m.Body), 0, 0))
	batch, err := bodies.seq.Begin()
	check(t, err)
	for _, j := range queues {
		j.PutMessage(batch, change.Place{}, batch.TakeSeq(), body.Place(batch, bodies, rec), MinSharedBodyBytes)
		j.Snapshot(batch)
	}
	bodies.seq.End()
	bodies.seq.Flush()
	return message.RecordRef(rec)
}
