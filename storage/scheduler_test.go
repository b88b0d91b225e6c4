package storage

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// compactionDemand always has a compaction waiting.
type compactionDemand struct{ limit, polls, started atomic.Int32 }

func (d *compactionDemand) GetAllowedWithoutPermission() int {
	d.polls.Add(1)
	return int(d.limit.Load())
}

func (d *compactionDemand) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	return true, pebble.WaitingCompaction{}
}

func (d *compactionDemand) Schedule(pebble.CompactionGrantHandle) bool {
	d.started.Add(1)
	return true
}

func TestCompactionsStartWithoutPolling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var demand compactionDemand
		s := newCompactionScheduler()
		s.Register(1, &demand)
		defer s.Unregister()
		s.start()
		synctest.Wait()
		demand.polls.Store(0)
		time.Sleep(time.Minute)
		if n := demand.polls.Load(); n != 0 {
			t.Errorf("an idle scheduler polled %d times", n)
		}
		for _, limit := range []int32{1, 1, 3} {
			demand.limit.Store(limit)
			s.UpdateGetAllowedWithoutPermission()
			synctest.Wait()
			if n := demand.started.Load(); n != limit {
				t.Errorf("%d compactions run after a flush, want %d", n, limit)
			}
		}
	})
}
