package core_test

import (
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// watchedStore is a Store that counts the message records read from lanes.
type watchedStore struct {
	core.Store
	records atomic.Int64
	reading atomic.Pointer[func()] // called once per lane scan
}

// Messages implements core.Store.
func (s *watchedStore) Messages(q core.QID, lane core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	if reading := s.reading.Load(); reading != nil {
		(*reading)()
	}
	return s.Store.Messages(q, lane, from, to, func(seq core.Seq, rec []byte) bool {
		s.records.Add(1)
		return visit(seq, rec)
	})
}

// Stats counts delayed messages by reading storage. It must:
//   - release the queue lock while it reads,
//   - skip the older messages whose delay has passed, and
//   - return an exact count, even if messages are sent and dropped meanwhile.
func TestDelayedCountDoesNotBlockQueue(t *testing.T) {
	tier.NoRace(t)
	const lanes, old, young = 3, 1000, 7
	store := new(watchedStore)
	n := &node{tune: func(o *core.Options) {
		store.Store = o.Store
		o.Store = store
	}}
	onNode(t, n, func(t *testing.T, n *node) {
		cfg := settings.DefaultQueueConfig(settings.KindFIFO)
		cfg.Delay, cfg.ContentDedup = time.Minute, true
		cfg.MaxMessages, cfg.Overflow = lanes*(old+young)-1, settings.OverflowDropOldest
		if _, _, err := n.client.Declare(t.Context(), "d", cfg); err != nil {
			t.Fatal(err)
		}
		for i := range old {
			for l := range lanes {
				sendDelayed(t, n, l, i)
			}
		}
		time.Sleep(time.Hour)
		for i := range young {
			for l := range lanes {
				sendDelayed(t, n, l, old+i)
			}
		}
		n.close()
		n.open()
		store.records.Store(0)
		var sent atomic.Int64
		// This callback runs on every read of a lane from storage. Stats causes such reads, and so does the queue when
		// it drops its oldest messages.
		reading := func() {
			if i := sent.Add(1); i <= young { // this send would deadlock if Stats held the queue lock while reading
				sendDelayed(t, n, 0, 2*old+int(i))
			}
		}
		store.reading.Store(&reading)
		if _, err := n.client.Stats(t.Context(), "d"); err != nil {
			t.Error(err)
		}
		store.reading.Store(nil)
		synctest.Wait() // dropping the oldest messages may have triggered more sends; wait for them
		st, err := n.client.Stats(t.Context(), "d")
		if want := int64(lanes*young + young); err != nil || st.Delayed != want || sent.Load() < young {
			t.Errorf("delayed count = %d (error %v), want %d, including %d messages sent during the count", st.Delayed, err, want, young)
		}
		if limit := int64(lanes * 300); store.records.Load() > limit {
			t.Errorf("read %d records, want at most %d", store.records.Load(), limit)
		}
	})
}

func sendDelayed(t *testing.T, n *node, lane, number int) {
	t.Helper()
	m := core.Message{Body: []byte(strconv.Itoa(lane) + "/" + strconv.Itoa(number)), Group: strconv.Itoa(lane)}
	if _, err := n.client.Publish(t.Context(), "d", []core.Message{m}, nil); err != nil {
		t.Fatal(err)
	}
}
