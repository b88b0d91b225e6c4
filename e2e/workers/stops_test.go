//go:build unix

// Package workers takes slow workers and idle clients that use third-party libraries through planned stops, on LeaseMQ,
// ActiveMQ and Mosquitto. Their programs are in testdata.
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
// [counts.violations] for the requirements. The counts of ActiveMQ and Mosquitto are only reported.
func TestWorkersSurvivePlannedStops(t *testing.T) {
	tier.Slow(t)
	s := &suite{programs: startPrograms(t)}
	earlier := harness.EarlierBroker(t)
	runTogether(t, map[string]func(*testing.T){
		"standalone":      func(t *testing.T) { s.testStandalone(t, earlier) },
		"standalone-ping": s.testPing,
		"cluster":         s.testCluster,
		"cluster-upgrade": func(t *testing.T) { s.testUpgradedCluster(t, earlier) },
		"activemq":        func(t *testing.T) { s.testOtherBroker(t, startActiveMQ(t)) },
		"mosquitto":       func(t *testing.T) { s.testOtherBroker(t, startMosquitto(t)) },
	})
	t.Log("\n" + s.results.table())
}

// suite holds the state that the deployments share.
type suite struct {
	programs *programs
	results  results
}

func (s *suite) testStandalone(t *testing.T, earlier string) {
	b := startStandalone(t, earlier)
	collect(t, s.programs, b.endpoint)
	b.binary = os.Getenv(harness.BrokerVariable)
	restart := operation{name: "restart", do: b.restart, disconnects: everyone}
	for _, op := range []operation{
		{name: "upgrade", do: b.restart, disconnects: everyone},
		{name: "reload", do: func() { reload(t, b.node) }},
		restart,
		restart.tenTimes(),
	} {
		s.run(t, op, b.endpoint)
	}
	s.closeClients(t, b.endpoint)
}

// testPing has its own broker, because it takes long.
func (s *suite) testPing(t *testing.T) {
	b := startStandalone(t, os.Getenv(harness.BrokerVariable))
	collect(t, s.programs, b.endpoint)
	s.run(t, operation{name: "reload, MQTT, until a ping", do: func() { reload(t, b.node) }, awaitPing: true}, b.endpoint)
}

func (s *suite) testCluster(t *testing.T) {
	c := startCluster(t, os.Getenv(harness.BrokerVariable))
	collect(t, s.programs, c.endpoints()[0])
	for _, op := range []operation{
		{name: "reload", do: c.reload},
		{name: "restart witness", do: c.restartWitness},
		{name: "restart primary", do: c.restartPrimary, disconnects: everyone},
	} {
		s.run(t, op, c.endpoints()...)
	}
	s.closeClients(t, c.endpoints()...)
}

// testUpgradedCluster first follows docs/operate/upgrades.md, each step of which counts as an operation.
func (s *suite) testUpgradedCluster(t *testing.T, earlier string) {
	c := startCluster(t, earlier)
	collect(t, s.programs, c.endpoints()[0])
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
	collect(t, s.programs, b.endpoint)
	s.run(t, operation{name: "restart", do: b.restart, disconnects: everyone}, b.endpoint)
	s.closeClients(t, b.endpoint)
}

// closeClients takes workers through each way in which their libraries close in order.
func (s *suite) closeClients(t *testing.T, endpoints ...endpoint) {
	tests := map[string]func(*testing.T){}
	for _, op := range []operation{
		{name: "close connection", closes: closeConnection},
		{name: "unsubscribe, then close", closes: closeConsumers},
		operation{name: "close connection", closes: closeConnection}.tenTimes(),
		operation{name: "close consumers first", closes: closeConsumers}.tenTimes(),
		operation{name: "close sessions first", closes: closeSessions}.tenTimes(),
		operation{name: "stop, then close", closes: stopConnection}.tenTimes(),
	} {
		tests[op.name] = func(t *testing.T) { s.run(t, op, endpoints...) }
	}
	runTogether(t, tests)
}

// runTogether runs subtests at the same time. With t.Parallel, they would take turns because of the -parallel flag.
func runTogether(t *testing.T, tests map[string]func(*testing.T)) {
	var running sync.WaitGroup
	for name, test := range tests {
		running.Go(func() { t.Run(name, test) })
	}
	running.Wait()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
