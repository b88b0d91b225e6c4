package cluster

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// defaultFailovers is the number of failovers unless LEASEMQ_KILLS is set.
const defaultFailovers = 3

// TestFailoverWhileProtocolsShareQueues runs the mixed-protocol workload during repeated failovers and handovers.
// Clients may connect to the primary or the standby. They must get the same guarantees as when a standalone broker is
// killed.
func TestFailoverWhileProtocolsShareQueues(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	failovers := defaultFailovers
	if s := os.Getenv("LEASEMQ_KILLS"); s != "" {
		var err error
		if failovers, err = strconv.Atoi(s); err != nil {
			t.Fatalf("invalid LEASEMQ_KILLS: %v", err)
		}
	}
	r := harness.NewRand(t)
	tc := startCluster(t)
	tc.awaitStandby()
	m := &mixedTest{t: t, n: tc.a.process, kills: failovers, maxPadding: oneOf(r, []int{1000, 10_000})}
	m.createQueues(r)
	for ; m.restarts < m.kills && m.checker.violationCount() == 0; m.restarts++ {
		m.n = oneOf(r, []*member{tc.a, tc.b}).process
		m.runClients(r, harness.MinCrashRun+time.Duration(r.Int64N(int64(harness.MaxCrashRun))), func() {
			m.killed.Store(true)
			m.checker.failoverBegins()
			tc.changeRoles(r)
		})
		m.checker.crashed()
		tc.awaitStandby()
	}
	m.n = tc.b.process
	m.runClients(r, mixedTime, func() { m.drain(harness.DialSQS(t, m.n)) })
	m.checker.finish()
	t.Log(m.checker.totals())
	m.report()
	tc.verifyReplicas(tc.a)
}

// changeRoles picks one of these at random: a failover, a handover or a restart of both brokers. Some of them stop or
// suspend the old primary. In that case, changeRoles restarts or resumes it before returning.
func (tc *testCluster) changeRoles(r *rand.Rand) {
	tc.t.Helper()
	primary, standby := tc.awaitPrimary("")
	undo := func() {}
	switch r.IntN(5) {
	case 0:
		tc.logEvent("killing " + primary.name)
		primary.kill()
		undo = primary.start
	case 1:
		tc.logEvent("stopping " + primary.name)
		primary.stop()
		undo = primary.start
	case 2:
		tc.logEvent("freezing " + primary.name)
		primary.freeze()
		undo = primary.thaw
	case 3:
		tc.logEvent("killing both")
		primary.kill()
		standby.kill()
		primary.start()
		standby.start()
		return
	default:
		tc.logEvent("handing over from " + primary.name)
		harness.CLI(tc.t, primary.process, "cluster", "handover")
	}
	tc.awaitPrimary(primary.name)
	undo()
}
