package cluster_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// awaitUncovered brings the primary into a state in which Confirm must wait for the log. After each log write, Confirm
// returns at once for a short period, called the cover. awaitUncovered writes a record, and then sleeps until that
// period has ended but the next heartbeat is not yet due.
func awaitUncovered(t *testing.T, l *cluster.Lease) {
	t.Helper()
	time.Sleep(testLease) // let the primary finish updating the trim set
	if _, err := submit(l, putRecord("k", "v")); err != nil {
		t.Fatal(err)
	}
	time.Sleep(testLease * 13 / 100)
}

func TestUncoveredResponsesShareOneHeartbeat(t *testing.T) {
	for name, delay := range map[string]time.Duration{"fast log": 0, "round trip longer than the cover": testLease / 2} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, w *testCluster) {
				l, n := w.nextPrimary()
				awaitUncovered(t, l)
				n.conn.DelayResponses(delay)
				last, began := w.server.Last(), time.Now()
				var responses sync.WaitGroup
				for range 50 {
					responses.Go(func() {
						if err := l.Confirm(); err != nil {
							t.Error(err)
						}
					})
				}
				responses.Wait()
				// All Confirm calls normally share one heartbeat, so expect one record. With a slow log, expect up to
				// two: a call that starts just after the first heartbeat was sent must wait for a second heartbeat.
				want := uint64(1 + min(delay, 1))
				if got := w.server.Last() - last; got == 0 || got > want || time.Since(began) > 2*delay+testLease/30 {
					t.Errorf("the Confirm calls took %v and wrote %d log records, want at most %d records, each taking one round trip", time.Since(began), got, want)
				}
				n.conn.DelayResponses(0)
				time.Sleep(testLease)
				last = w.server.Last()
				time.Sleep(10 * testLease)
				if got := w.server.Last() - last; got > 51 {
					t.Errorf("the idle primary wrote %d records in 10 lease durations, want 50", got)
				}
			})
		})
	}
}

func TestDeposedPrimaryConfirmsNothing(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, w *testCluster) {
		l, n := w.nextPrimary()
		awaitUncovered(t, l)
		n.conn.Partition(2 * testLease)
		w.nodes[1].member.SuspectPrimary(l.Epoch())
		<-w.began
		if valid, err := l.Valid(), l.Confirm(); !valid || !errors.Is(err, change.ErrNotPrimary) {
			t.Errorf("on the deposed primary, Valid = %t and Confirm = %v; want true (its lease has not expired yet) and ErrNotPrimary", valid, err)
		}
	})
}

func TestCrashHintShortensFailover(t *testing.T) {
	const fast = testLease * 15 / 100
	for name, c := range map[string]struct {
		primary func(*cluster.Options)
		hints   []uint32
		restart bool
		want    time.Duration
	}{
		"hint":                    {hints: []uint32{1}, want: fast},
		"restarted standby":       {hints: []uint32{1}, restart: true, want: fast},
		"withdrawn hint":          {hints: []uint32{1, 0}, want: testLease},
		"hint for another epoch":  {hints: []uint32{2}, want: testLease},
		"no cover announced":      {primary: cluster.NoCover, hints: []uint32{1}, want: testLease},
		"longer cover":            {primary: cluster.Cover(400), hints: []uint32{1}, want: testLease / 2},
		"cover exceeds the lease": {primary: cluster.Cover(1600), restart: true, want: 2 * testLease},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, func(t *testing.T, w *testCluster) {
				w.tune = c.primary
				w.add(0)
				l, primary := w.nextPrimary()
				w.tune = nil
				w.add(1)
				standby := w.nodes[1]
				awaitUncovered(t, l)
				if c.restart {
					standby.stop()
					<-standby.exited
					w.start(standby, 1, nil)
				}
				for last := w.server.Last(); w.server.Last() == last; {
					time.Sleep(time.Millisecond)
				}
				silent := time.Now()
				primary.conn.Partition(5 * testLease)
				for _, epoch := range c.hints {
					standby.member.SuspectPrimary(epoch)
				}
				<-w.began
				if gap := time.Since(silent); gap < c.want || gap > c.want*14/10 {
					t.Errorf("the failover took %v, want a little more than %v", gap, c.want)
				}
			})
		})
	}
}
