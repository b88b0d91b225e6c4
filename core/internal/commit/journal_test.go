package commit

import (
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/meter"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// newTestJournal returns the journal of an empty standard queue without an engine or storage.
func newTestJournal(bodies *BodyStore, qid change.QID) *Journal {
	set := &lanes.Set{Config: new(settings.QueueConfig), Leases: new(lanes.LeaseTable), Budget: new(lanes.Budget)}
	set.Reset(new(record.QueueState))
	q := Queue{Listener: new(counter), Lanes: set, Ages: new(lanes.AgeTracker), Meter: new(meter.Meter)}
	return new(NewJournal(bodies, q, qid, record.QueueState{}))
}

// counter is a Listener that counts pending batches and durable messages.
type counter struct{ pending, published atomic.Int64 }

func (c *counter) OnJoin() { c.pending.Add(1) }

func (c *counter) OnDurable(_ uint64, delta *QueueDelta, _ int) {
	c.pending.Add(-1)
	c.published.Add(int64(delta.Published))
}

func TestJournalCursorWaitsForDeferredRecord(t *testing.T) {
	seq := newTestSequencer(Config{})
	j := newTestJournal(NewBodyStore(seq, 0), 1)
	_, le := j.lanes.Leases.Add(1)
	le.Lane, j.lanes.Tail.Pos = j.lanes.Tail, 2
	j.PostponeRecord(le, 0)
	for i, now := range []int64{RecordPostponeMS - 1, RecordPostponeMS} {
		j.FlushPostponed(now)
		j.Snapshot(seq.open)
		if st := j.delta(seq.open).state; st.Cursor != change.Seq(1+i) || st.Received != int64(i) {
			t.Errorf("at %d ms: the cursor is %d and there are %d delivery records, want %d and %d", now, st.Cursor, st.Received, 1+i, i)
		}
	}
}

func TestJournalUsesSingleDeleteOnlyAfterOneWrite(t *testing.T) {
	for writes := 1; writes <= 3; writes++ {
		j := newTestJournal(nil, 1)
		batch, le := &Batch{n: 1, id: 1}, &lanes.Lease{Seq: 1}
		for range writes {
			j.PutState(batch, le, change.MessageState{})
		}
		j.PutDrop(batch, le)
		if e := batch.change.Edits[writes+1]; e.Kind != change.EditDropState || e.Single != (writes == 1) {
			t.Errorf("deleting a delivery record that was written %d times produced %+v; want EditDropState, with Single=true only if the record was written once", writes, e)
		}
	}
}
