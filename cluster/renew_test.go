package cluster_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// slowLog passes appends through a link of limited bandwidth, which can also stall.
type slowLog struct {
	cluster.Log
	link *slowLink
}

type slowLink struct {
	perByte time.Duration

	mu       sync.Mutex
	freeAt   time.Time
	maxQueue time.Duration
}

// occupy uses the link for d, and returns how soon that is over.
func (k *slowLink) occupy(d time.Duration) time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	d += max(time.Until(k.freeAt), 0) + time.Microsecond
	k.freeAt, k.maxQueue = time.Now().Add(d), max(k.maxQueue, d)
	return d
}

func (l slowLog) Append(prev uint64, data []byte, done func(uint64, error)) {
	time.AfterFunc(l.link.occupy(time.Duration(len(data))*l.link.perByte), func() { l.Log.Append(prev, data, done) })
}

// electingLog is a log with an elected leader, which is not on a broker.
type electingLog struct {
	cluster.Log
	cluster.LeaderMover
}

func (electingLog) Leader(context.Context) (string, error) { return "", nil }
func (electingLog) Leading() <-chan struct{}               { return nil }

func TestSlowLinkSlowsProducersAndKeepsTheLease(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		link := &slowLink{perByte: 2 * time.Microsecond}
		w.tune = func(o *cluster.Options) { o.Log = slowLog{o.Log, link} }
		w.add(0)
		w.add(1)
		l, _ := w.nextPrimary()
		const size = 8 << 20
		began := time.Now()
		if _, err := submit(l, putRecord("k", strings.Repeat("x", size))); err != nil || !l.Valid() {
			t.Fatalf("Submit returned %v, and Valid is %v", err, l.Valid())
		}
		link.mu.Lock()
		defer link.mu.Unlock()
		if took := time.Since(began); took > size*link.perByte*11/10 || link.maxQueue > testLease/2 {
			t.Errorf("the change took %v, and a record up to %v; want a busy link with a short queue", took, link.maxQueue)
		}
	})
}

// The standby could reach the log first when the stall ends, so it must wait for the primary.
func TestStalledLogPausesThePrimaryForAGracePeriod(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		link := new(slowLink)
		w.tune = func(o *cluster.Options) { o.Log = electingLog{Log: slowLog{o.Log, link}} }
		w.add(0)
		w.add(1)
		l, _ := w.nextPrimary()
		end := time.Now().Add(link.occupy(2 * testLease))
		time.Sleep(testLease)
		if l.Valid() || !l.Held() {
			t.Errorf("during a stall, Valid is %v and Held is %v", l.Valid(), l.Held())
		}
		if err := l.Confirm(); err != nil || time.Now().Before(end) {
			t.Fatalf("Confirm returned %v, %v before the end of the stall", err, time.Until(end))
		}
		end = time.Now().Add(link.occupy((cluster.GraceLeases + 1) * testLease))
		if _, err := submit(l, putRecord("k", "v")); !errors.Is(err, change.ErrNotPrimary) || l.Held() || !time.Now().Before(end) {
			t.Errorf("Submit returned %v, want the lease to end before a long stall does", err)
		}
		time.Sleep(time.Until(end) + testLease)
	})
}

// stallingStore blocks writes while its gate is paused.
type stallingStore struct {
	cluster.Store
	gate *clustertest.Gate
}

func (s stallingStore) Apply(at change.LogPosition, changes []*change.Change) error {
	return errors.Join(s.gate.Pass(), s.Store.Apply(at, changes))
}

func TestLeaseEndsWhileTheStoreHangs(t *testing.T) {
	for nodes, within := range map[int]time.Duration{1: (cluster.GraceLeases + 1) * testLease, 2: cluster.GraceLeases * testLease} {
		withCluster(t, 0, func(t *testing.T, w *testCluster) {
			var disk clustertest.Gate
			var stopped atomic.Bool
			w.tune = func(o *cluster.Options) {
				lead := o.Lead
				o.Store = stallingStore{o.Store, &disk}
				o.Lead = func(ctx context.Context, l *cluster.Lease) error {
					defer stopped.Store(true)
					return lead(ctx, l)
				}
			}
			w.add(0)
			l, _ := w.nextPrimary()
			w.tune = nil
			if nodes > 1 {
				w.add(1)
			}
			disk.Pause()
			time.AfterFunc(testLease*11/10, disk.Resume)
			if _, err := submit(l, putRecord("k", "v")); err != nil || l.Confirm() != nil {
				t.Fatalf("a short stall of the store has ended the lease: %v", err)
			}
			disk.Pause()
			defer disk.Resume()
			l.Submit(putRecord("k", "w"), func(change.Pos, error) {})
			time.Sleep(within)
			if !stopped.Load() || l.Held() || l.Confirm() == nil {
				t.Errorf("%d nodes: the primary still runs %v after its store has stalled", nodes, within)
			}
		})
	}
}

// isolatedLog is a log whose leader is in this process, and is cut off until a given time.
type isolatedLog struct {
	cluster.Log
	until *atomic.Int64 // Unix nanoseconds
}

func (l isolatedLog) Isolated() bool { return time.Now().UnixNano() < l.until.Load() }

func TestIsolatedLogLeaderGivesThePrimaryTimeToReturn(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		link, until := new(slowLink), new(atomic.Int64)
		w.tune = func(o *cluster.Options) { o.Log = isolatedLog{slowLog{o.Log, link}, until} }
		w.add(0)
		w.add(1)
		l, primary := w.nextPrimary()
		until.Store(time.Now().Add(link.occupy(2*testLease) - testLease/2).UnixNano())
		if _, err := submit(l, putRecord("k", "v")); err != nil {
			t.Fatalf("the standby has deposed the primary: %v", err)
		}
		primary.conn.Partition(3 * testLease)
		if _, next := w.nextPrimary(); next == primary {
			t.Error("the standby did not take over from a silent primary")
		}
	})
}

// slowStore waits before each write.
type slowStore struct {
	cluster.Store
	delay *atomic.Int64
}

func (s slowStore) Apply(at change.LogPosition, changes []*change.Change) error {
	time.Sleep(time.Duration(s.delay.Load()))
	return s.Store.Apply(at, changes)
}

func TestLargeChangeOnASlowDiskKeepsTheLease(t *testing.T) {
	tier.Integration(t)
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		const stall = (cluster.GraceLeases + 1) * testLease
		var delay atomic.Int64
		w.tune = func(o *cluster.Options) { o.Store = slowStore{o.Store, &delay} }
		w.add(0)
		w.add(1)
		l, _ := w.nextPrimary()
		time.Sleep(5 * testLease)
		delay.Store(int64(stall))
		for _, size := range []int{48 << 20, 1} {
			if _, err := submit(l, putRecord("k", strings.Repeat("x", size))); err != nil || !l.Valid() {
				t.Errorf("a change of %d bytes returned %v, and Valid is %v", size, err, l.Valid())
			}
		}
		delay.Store(0)
		time.Sleep(2 * stall)
	})
}
