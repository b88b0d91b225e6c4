//go:build unix

// Package workers takes slow workers that use third-party client libraries through planned stops, on LeaseMQ, ActiveMQ
// and Mosquitto. The worker programs are in testdata.
package workers

import (
	"os"
	"sync"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// TestWorkersSurvivePlannedStops takes slow workers through each orderly close of their libraries, and through each
// restart, reload, handover and upgrade in the guides. Every operation gets new workers with new backlogs. See
// [counts.violations] for what must hold. The counts of ActiveMQ and Mosquitto are only reported.
func TestWorkersSurvivePlannedStops(t *testing.T) {
	tier.Slow(t)
	s := &suite{programs: startPrograms(t)}
	earlier := harness.EarlierBroker(t)
	deployments := map[string]func(*testing.T){
		"standalone":      func(t *testing.T) { s.testStandalone(t, earlier) },
		"standalone-ping": s.testPing,
		"cluster":         s.testCluster,
		"cluster-upgrade": func(t *testing.T) { s.testUpgradedCluster(t, earlier) },
		"activemq":        func(t *testing.T) { s.testOtherBroker(t, startActiveMQ(t)) },
		"mosquitto":       func(t *testing.T) { s.testOtherBroker(t, startMosquitto(t)) },
	}
	// Parallel subtests would take turns, because of the -parallel flag.
	var running sync.WaitGroup
	for name, test := range deployments {
		running.Go(func() { t.Run(name, test) })
	}
	running.Wait()
	t.Log("\n" + s.results.table())
}

// suite holds what the deployments share.
type suite struct {
	programs *programs
	results  results
}

func (s *suite) testStandalone(t *testing.T, earlier string) {
	b := startStandalone(t, earlier)
	b.binary = os.Getenv(harness.BrokerVariable)
	restart := operation{name: "restart", do: b.restart, disconnects: everyone}
	for _, op := range append([]operation{
		{name: "upgrade", do: b.restart, disconnects: everyone},
		{name: "reload", do: func() { reload(t, b.node) }},
		restart,
		restart.tenTimes(),
	}, closes()...) {
		s.run(t, op, b.endpoint)
	}
}

// testPing has its own broker, because it takes long.
func (s *suite) testPing(t *testing.T) {
	b := startStandalone(t, os.Getenv(harness.BrokerVariable))
	s.run(t, operation{name: "reload, MQTT, until a ping", do: func() { reload(t, b.node) }, awaitPing: true}, b.endpoint)
}

func (s *suite) testCluster(t *testing.T) {
	c := startCluster(t, os.Getenv(harness.BrokerVariable))
	for _, op := range append([]operation{
		{name: "reload", do: c.reload},
		{name: "restart witness", do: c.restartWitness},
		{name: "restart primary", do: c.restartPrimary, disconnects: everyone},
	}, closes()...) {
		s.run(t, op, c.endpoints()...)
	}
}

// testUpgradedCluster first follows docs/operate/upgrades.md, each step of which counts as an operation.
func (s *suite) testUpgradedCluster(t *testing.T, earlier string) {
	c := startCluster(t, earlier)
	for _, m := range c.Members {
		m.Binary = os.Getenv(harness.BrokerVariable)
	}
	restartStandby := operation{name: "restart standby", do: c.restartStandby, disconnects: []string{standby}}
	handover := operation{name: "handover", do: c.handOver, disconnects: everyone}
	for _, op := range []operation{
		{name: "upgrade 1: witness", do: c.restartWitness},
		{name: "upgrade 2: standby", do: c.restartStandby, disconnects: []string{standby}},
		{name: "upgrade 3: handover", do: c.handOver, disconnects: everyone},
		{name: "upgrade 4: former primary", do: c.restartStandby, disconnects: []string{standby}},
		restartStandby,
		restartStandby.tenTimes(),
		handover,
		handover.tenTimes(),
	} {
		s.run(t, op, c.endpoints()...)
	}
}

func (s *suite) testOtherBroker(t *testing.T, b *otherBroker) {
	for _, op := range append(closes(), operation{name: "restart", do: b.restart, disconnects: everyone}) {
		s.run(t, op, b.endpoint)
	}
}

// closes returns the ways in which the libraries close in order.
func closes() []operation {
	return []operation{
		{name: "close connection", closes: closeConnection},
		{name: "unsubscribe, then close", closes: closeConsumers},
		operation{name: "close connection", closes: closeConnection}.tenTimes(),
		operation{name: "close consumers first", closes: closeConsumers}.tenTimes(),
		operation{name: "close sessions first", closes: closeSessions}.tenTimes(),
		operation{name: "stop, then close", closes: stopConnection}.tenTimes(),
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
