package production

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	fullMinutes = 45
	fullBacklog = 1_000_000
)

func TestMain(m *testing.M) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		os.Exit(m.Run()) // the test of the ledger needs no broker binary
	}
	os.Exit(harness.Main(m))
}

type week struct {
	t         *testing.T
	cluster   *cluster
	monitor   monitor
	producers *workers
	orders    *orderSystem
	fleet     *fleet
	ledgers   []*ledger

	backlog    int
	faultTime  time.Duration    // how long a fault continues after its alert
	unconsumed string           // the queue whose consumers are down, if any
	baseline   map[string]int64 // the footprint before the first incident
}

// TestProductionWeek takes LEASEMQ_MINUTES, or longer if the incidents need more time. The backlog shrinks with the square of
// that time, because a short run spends most of it waiting for alerts.
func TestProductionWeek(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("requires LEASEMQ_SOAK=1")
	}
	if !harness.CanShiftClock {
		tier.Unavailable(t, "cannot shift clocks on this processor")
	}
	minutes, err := strconv.Atoi(cmp.Or(os.Getenv("LEASEMQ_MINUTES"), strconv.Itoa(fullMinutes)))
	if err != nil || minutes < 1 || minutes > fullMinutes {
		t.Fatalf("LEASEMQ_MINUTES must be a whole number from 1 to %d", fullMinutes)
	}
	start, length := time.Now(), time.Duration(minutes)*time.Minute
	w := startWeek(t)
	w.backlog, w.faultTime = fullBacklog*minutes*minutes/(fullMinutes*fullMinutes), length/100

	// The restarts happen while the backlog is stored. No later restart can then hide a leak.
	for _, incident := range []struct {
		name    string
		percent time.Duration // of the week that must have passed
		run     func() error
	}{
		{"ordinary traffic", 3, w.measureBaseline},
		{"consumer outage", 4, w.consumerOutage},
		{"backup", 15, w.backup},
		{"rolling restart", 25, w.rollingRestart},
		{"replaced node", 30, w.replacedNode},
		{"consumers return", 35, w.consumersReturn},
		{"poison message", 60, w.poisonMessage},
		{"revoked user", 68, w.revokedUser},
		{"wrong clock", 76, w.wrongClock},
		{"slow disk", 84, w.slowDisk},
	} {
		time.Sleep(time.Until(start.Add(length * incident.percent / 100)))
		w.phase(incident.name, w.fleet.broadcast, incident.run, w.cluster.awaitHealthy, w.awaitService, w.awaitQuiet)
	}
	time.Sleep(time.Until(start.Add(length)))
	w.producers.stop()
	w.phase("final accounts", w.fleet.wakeAll, w.awaitEmpty, w.fleet.checkRetained, w.monitor.checkNoDiscards,
		w.awaitFootprint, w.cluster.awaitHealthy, func() error { return w.cluster.run("cluster", "verify") }, w.awaitQuiet)
	w.logProgress()
}

func startWeek(t *testing.T) *week {
	c := startCluster(t)
	w := &week{t: t, cluster: c, monitor: startMonitor(c), producers: newWorkers(t, "a producer")}
	invoices := startInvoices(c, w.producers)
	w.orders = startOrderSystem(c, w.producers)
	w.fleet = startFleet(c, w.producers)
	w.ledgers = []*ledger{w.orders.billing, w.orders.shipping, w.fleet.states, w.fleet.commands, invoices}
	newWorkers(t, "progress").repeat(30*time.Second, func(int) { w.logProgress() })
	return w
}

// phase runs all the steps, even if some fail.
func (w *week) phase(name string, steps ...func() error) {
	start, result := time.Now(), "passed"
	w.logf("%s: begins", name)
	starts := w.cluster.starts
	for _, l := range w.ledgers {
		steps = append(steps, l.takeViolations)
	}
	for _, step := range steps {
		if err := step(); err != nil {
			w.t.Errorf("%s: FAILED: %v", name, err)
			result = "FAILED"
		}
	}
	fired, err := w.monitor.firedSince(start)
	must(w.t, err)
	if w.cluster.starts == starts && slices.Contains(fired, "NodeDown") {
		w.t.Errorf("%s: FAILED: LeaseMQNodeDown fired although no node was stopped", name)
		result = "FAILED"
	}
	w.logf("%s: %s after %v, with the alerts %v", name, result, time.Since(start).Round(time.Second), fired)
}

func (w *week) logf(format string, args ...any) {
	w.t.Helper()
	w.t.Log(time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

func (w *week) logProgress() {
	var messages, memory string
	for _, l := range w.ledgers {
		n := l.counts()
		messages += fmt.Sprintf(" %s=%d/%d/%d", l.name, n.acknowledged, n.delivered, n.repeated)
	}
	for _, n := range w.cluster.nodes {
		memory += fmt.Sprintf(" %s=%d", n.name, n.peakRSS.Load()>>20)
	}
	w.logf("sent/delivered/repeated:%s; peak RSS in MiB:%s", messages, memory)
}

// awaitService waits until each application with consumers has sent a new message and received all earlier ones.
func (w *week) awaitService() error {
	ledgers := slices.DeleteFunc(slices.Clone(w.ledgers), func(l *ledger) bool { return l == w.orders.billing && w.unconsumed != "" })
	failures := make([]error, len(ledgers))
	harness.Concurrently(len(ledgers), func(i int) {
		l := ledgers[i]
		before := l.counts().acknowledged
		failures[i] = errors.Join(awaitCount(l.name+" sends", before+1, func() int { return l.counts().acknowledged }), awaitDelivery(l, l.outstanding()))
	})
	return errors.Join(failures...)
}

func (w *week) awaitQuiet() error { return w.monitor.awaitQuiet(w.unconsumed) }

// awaitEmpty waits until every message has been delivered, and the cluster stores none.
func (w *week) awaitEmpty() (err error) {
	for _, l := range w.ledgers {
		err = errors.Join(err, awaitDelivery(l, l.outstanding()))
	}
	return errors.Join(err, w.monitor.awaitSeries("max(broker_messages_stored) == 0"))
}

func (w *week) measureBaseline() (err error) {
	if err := w.awaitService(); err != nil {
		return err
	}
	w.baseline, err = w.cluster.footprint()
	w.logf("sizes in MiB: %v", w.baseline)
	return err
}

// awaitFootprint waits until the heaps and the tables are within twice their baseline plus 64 MiB.
func (w *week) awaitFootprint() error {
	var sizes map[string]int64
	err := await(longPatience, func() (err error) {
		sizes, err = w.cluster.footprint()
		for name, size := range sizes {
			if size > 2*w.baseline[name]+64 {
				err = errors.Join(err, fmt.Errorf("%s: grown from %d to %d MiB", name, w.baseline[name], size))
			}
		}
		return err
	})
	w.logf("sizes in MiB: %v", sizes)
	return err
}

// awaitCount waits for count to reach want, for as long as it keeps rising.
func awaitCount(what string, want int, count func() int) error {
	for last := count(); last < want; last = count() {
		err := await(patience, func() error {
			if count() <= last {
				return fmt.Errorf("%s have stalled at %d of %d", what, last, want)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func awaitDelivery(l *ledger, messages []message) error {
	return await(patience, func() error { return l.checkDelivered(messages) })
}
