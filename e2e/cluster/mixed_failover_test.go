package cluster

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// defaultTakeOvers is how many there are if LEASEMQ_KILLS does not say.
const defaultTakeOvers = 3

// TestTakeOversWhileProtocolsShareQueues has clients of all protocols use either broker of
// a cluster, whose roles change again and again in whatever way. To clients it is as when
// a single broker is killed.
func TestTakeOversWhileProtocolsShareQueues(t *testing.T) {
	t.Parallel()
	takeOvers := defaultTakeOvers
	if s := os.Getenv("LEASEMQ_KILLS"); s != "" {
		var err error
		if takeOvers, err = strconv.Atoi(s); err != nil {
			t.Fatalf("LEASEMQ_KILLS: %v", err)
		}
	}
	r := harness.NewRand(t)
	f := startFleet(t)
	f.awaitBoth()
	m := &mixedTest{t: t, n: f.a.process, kills: takeOvers, sizes: oneOf(r, []int{1000, 10_000})}
	m.createQueues(r)
	for ; m.life < m.kills && m.book.troubles() == 0; m.life++ {
		m.n = oneOf(r, []*member{f.a, f.b}).process
		m.live(r, harness.MinCrashRun+time.Duration(r.Int64N(int64(harness.MaxCrashRun))), func() {
			m.killed.Store(true)
			f.changeRoles(r)
		})
		m.book.crashed()
		f.awaitBoth()
	}
	m.n = f.b.process
	m.live(r, mixedTime, func() { m.drain(harness.DialSQS(t, m.n)) })
	m.book.finish()
	t.Log(m.book.totals())
	m.report()
	f.wantEqual(f.a)
}

// changeRoles has the other broker become the primary, and brings back who was that.
func (f *fleet) changeRoles(r *rand.Rand) {
	f.t.Helper()
	primary, standby := f.awaitPrimary("")
	undo := func() {}
	switch r.IntN(5) {
	case 0:
		f.did("kills " + primary.name)
		primary.kill()
		undo = primary.start
	case 1:
		f.did("stops " + primary.name)
		primary.stop()
		undo = primary.start
	case 2:
		f.did("freezes " + primary.name)
		primary.freeze()
		undo = primary.thaw
	case 3:
		f.did("kills both")
		primary.kill()
		standby.kill()
		primary.start()
		standby.start()
		return
	default:
		f.did("hands over from " + primary.name)
		harness.CLI(f.t, primary.process, "cluster", "handover")
	}
	f.awaitPrimary(primary.name)
	undo()
}
