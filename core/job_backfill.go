package core

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// loadCompleteness finds out whether backfill can skip the delayed messages. Call it before the first commit, with the
// value of record.SeqLimit. An error only causes a needless backfill.
func (x *jobIndex) loadCompleteness(limit Seq) {
	e := x.engine
	if e.shard != HomeShard {
		return
	}
	if limit == 0 {
		isNew := true
		err := e.store.Names("", "", func(string, QID) bool {
			isNew = false
			return false
		})
		e.seq.JobsIndexed.Store(isNew && err == nil)
		return
	}
	indexedBelow, _ := record.ReadSeq(e.store, record.JobsIndexedBelow)
	e.seq.JobsIndexed.Store(indexedBelow == limit)
}

// backfill adds the records for jobs that an earlier release has stored or run. It reads the delayed messages only once after
// such a release has been the primary, or after a salvage.
func (x *jobIndex) backfill(ctx context.Context) error {
	e := x.engine
	if err := e.schedules.index(ctx); err != nil {
		return err
	}
	x.backfilling.Lock()
	defer x.backfilling.Unlock()
	if e.seq.JobsIndexed.Load() {
		return nil
	}
	defer e.store.HoldCache()()
	err := x.backfillQueues(ctx, "", map[string]string{})
	if err == nil {
		e.seq.JobsIndexed.Store(true)
		x.wakeSweep()
	}
	return err
}

// backfillQueues adds the missing records for the queues whose names have the prefix.
func (x *jobIndex) backfillQueues(ctx context.Context, prefix string, aliases map[string]string) (failure error) {
	err := x.engine.store.Names(prefix, "", func(name string, qid QID) bool {
		failure = x.backfillQueue(ctx, name, qid, aliases)
		return failure == nil
	})
	return cmp.Or(err, failure)
}

func (x *jobIndex) backfillQueue(ctx context.Context, holder string, qid QID, aliases map[string]string) error {
	e := x.engine
	from := uint64(e.clock.Now())
	if isSchedulerQueue(holder) {
		from = 0
	}
	queueDelay := sync.OnceValue(func() time.Duration {
		q, _ := e.Catalog().Describe(holder) // the records of a deleted queue do not count
		return q.Config.Delay
	})
	var puts []change.Edit
	var failure error
	err := e.store.Delayed(qid, from, 0, lanes.MaxDueTime, func(due uint64, seq Seq, rec []byte) bool {
		var s Stored
		if message.Decode(rec, &s) != nil {
			return true // a damaged message cannot be delivered either
		}
		isCopy := len(s.Topic) > 0 && !isSchedulerQueue(holder) // its job ended when the topic got the message
		if !holdsSchedules(holder) && (isCopy || !s.SentAsJob(int64(due), queueDelay())) {
			return true
		}
		j := x.describe(holder, &s)
		if j == nil {
			return true
		}
		if _, isJMS := s.Envelope(); isJMS {
			if sent := message.JobID(s.ID, slices.Collect(s.AttributeViews)); sent != j.id {
				aliases[sent] = j.id
			}
		}
		j.holder = holder
		j.ref = Ref{QID: qid, Place: Place{Kind: PlaceDelayed, N: due}, Seq: seq}
		var known *jobEntry
		if known, failure = readJobEntry(e.store, holder, j.id, seq); failure == nil && (known == nil || known.ref != j.ref) {
			puts = append(puts, j.put())
		}
		if len(puts) == sweepBatch {
			failure = x.write(ctx, puts)
			puts = puts[:0]
		}
		return failure == nil
	})
	if err := cmp.Or(err, failure, ctx.Err()); err != nil {
		return err
	}
	return x.write(ctx, puts)
}
