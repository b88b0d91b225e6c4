package cluster

import (
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// loadStep is how many sends and deletes must go well before and after each fault.
const loadStep = 200

// TestClusterSurvivesTheKillOfItsPrimary kills the primary twice, so that each broker
// takes over once.
func TestClusterSurvivesTheKillOfItsPrimary(t *testing.T) {
	t.Parallel()
	f := startFleet(t)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	for range 2 {
		l.more(loadStep)
		primary, _ := f.awaitPrimary("")
		primary.kill()
		f.did("killed the primary, " + primary.name)
		f.awaitPrimary(primary.name)
		l.more(loadStep)
		primary.start()
		f.awaitBoth()
	}
	l.finish()
	f.wantEqual(f.a)
}

// TestClusterSurvivesTheKillOfItsLogLeader kills the node that orders the records. The
// others have a new one before the primary's lease is over: it stays. Without their help
// the servers of the log would take longer.
func TestClusterSurvivesTheKillOfItsLogLeader(t *testing.T) {
	t.Parallel()
	f := startFleet(t, "--cluster-lease", "6s")
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	l.more(loadStep)
	primary, _ := f.settled()
	before, err := f.status(primary)
	if err != nil {
		t.Fatal(err)
	}
	leader := f.logLeader()
	leader.kill()
	f.did("killed the log's leader, " + leader.name)
	l.more(loadStep)
	leader.start()
	f.did("restarted " + leader.name)
	l.more(loadStep)
	if after, err := f.status(primary); err != nil || after.Role != "primary" || after.Epoch != before.Epoch {
		t.Errorf("%s, the primary of epoch %d, is %s of epoch %d, %v", primary.name, before.Epoch, after.Role, after.Epoch, err)
	}
	l.finish()
	f.wantEqual(f.a)
}

// TestClusterSurvivesAPauseOfItsPrimary stops the primary for three leases: it wakes
// when another one has long taken over.
func TestClusterSurvivesAPauseOfItsPrimary(t *testing.T) {
	t.Parallel()
	f := startFleet(t)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	l.more(loadStep)
	primary, _ := f.awaitPrimary("")
	primary.freeze()
	f.did("froze the primary, " + primary.name)
	time.Sleep(3 * clusterLease)
	f.awaitPrimary(primary.name)
	primary.thaw()
	f.did("thawed " + primary.name)
	l.more(loadStep)
	f.awaitBoth()
	l.finish()
	f.wantEqual(f.a)
}

// TestClusterSurvivesTheKillOfItsStandby kills the standby, and has it take over when
// it has come back: it must have what it missed.
func TestClusterSurvivesTheKillOfItsStandby(t *testing.T) {
	t.Parallel()
	f := startFleet(t)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	l.more(loadStep)
	primary, standby := f.awaitPrimary("")
	standby.kill()
	f.did("killed the standby, " + standby.name)
	l.more(loadStep)
	standby.start()
	f.awaitBoth()
	l.more(loadStep)
	primary.kill()
	f.did("killed the primary, " + primary.name)
	f.awaitPrimary(primary.name)
	l.more(loadStep)
	primary.start()
	f.awaitBoth()
	l.finish()
	f.wantEqual(f.a)
}

// TestAFrozenStandbyDoesNotFillTheLog stops the standby where it is, while more is sent
// than the log can hold. It goes on from a copy.
func TestAFrozenStandbyDoesNotFillTheLog(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("a part of LEASEMQ_SOAK=1")
	}
	t.Parallel()
	const size, body = 64 << 20, 200 << 10
	f := startFleet(t, "--cluster-log-size", strconv.Itoa(size))
	primary, standby := f.awaitPrimary("")
	f.awaitBoth()
	l := &clusterLoad{t: t, journal: f.journal, addrs: []string{primary.sqs}}
	c := l.caller(maxDrainCall, 1)
	defer c.close()
	var q struct{ QueueUrl string }
	if o, refusal := c.repeat("CreateQueue", map[string]any{"QueueName": "large"}, &q); o != outcomeOK {
		t.Fatalf("create queue: %s", refusal)
	}
	standby.freeze()
	f.did("froze the standby, " + standby.name)
	text := strings.Repeat("x", body)
	for sent := 0; sent < 2*size; sent += body {
		// What is refused for want of room is sent again.
		if o, refusal := c.repeat("SendMessage", harness.SQSSend{QueueUrl: q.QueueUrl, MessageBody: text}, nil); o != outcomeOK {
			t.Fatalf("send after %d MiB: %s", sent>>20, refusal)
		}
	}
	s, err := f.status(primary)
	if err != nil || s.Role != "primary" || s.Log.Bytes > s.Log.MaxBytes*95/100 {
		t.Errorf("after %d MiB: %+v, %v", 2*size>>20, s, err)
	}
	standby.thaw()
	f.did("thawed " + standby.name)
	err = harness.Eventually(maxCluster, func() (bool, error) {
		time.Sleep(watchPause)
		s, err := f.status(primary)
		if err != nil {
			return false, nil
		}
		i := slices.IndexFunc(s.Nodes, func(n memberNode) bool { return n.Node == standby.name })
		return i >= 0 && s.Nodes[i].Role == "standby" && s.Nodes[i].Reachable && s.Nodes[i].Applied > 0 && s.Nodes[i].Lag == 0, nil
	})
	if err != nil {
		t.Fatalf("%s does not go on from a copy: %v", standby.name, err)
	}
	f.wantEqual(primary)
}

// TestClusterIsRestartedNodeByNode stops each node in turn, and starts it again.
func TestClusterIsRestartedNodeByNode(t *testing.T) {
	t.Parallel()
	f := startFleet(t)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	for _, m := range f.members() {
		l.more(loadStep)
		m.stop()
		f.did("stopped " + m.name)
		l.more(loadStep)
		m.start()
		f.did("restarted " + m.name)
		if m != f.w {
			f.awaitBoth()
		}
	}
	l.more(loadStep)
	l.finish()
	f.wantEqual(f.a)
}

// TestAStandbyServesItsClients has clients that know the standby alone: by way of it
// they reach the primary, and it itself when it is that.
func TestAStandbyServesItsClients(t *testing.T) {
	t.Parallel()
	f := startFleet(t)
	primary, standby := f.awaitPrimary("")
	l := startLoad(t, f.journal, standby.sqs)
	l.more(loadStep)
	primary.kill()
	f.did("killed the primary, " + primary.name)
	f.awaitPrimary(primary.name)
	l.more(loadStep)
	primary.start()
	f.awaitBoth()
	l.finish()
	f.wantEqual(standby)
}

// TestAStandbyThatIsAloneIsNotReady kills both others: a load balancer is told that the one
// that is left serves nobody, until there is a majority again.
func TestAStandbyThatIsAloneIsNotReady(t *testing.T) {
	t.Parallel()
	f := startFleet(t)
	primary, standby := f.awaitPrimary("")
	ready := func(want bool) {
		t.Helper()
		var last error
		err := harness.Eventually(maxCluster, func() (bool, error) {
			time.Sleep(watchPause)
			last = standby.ask(http.MethodGet, "/readyz", maxStatus, nil)
			return (last == nil) == want, nil
		})
		if err != nil {
			t.Fatalf("ready: want %t, the last answer is %v", want, last)
		}
	}
	ready(true)
	f.w.kill()
	primary.kill()
	f.did("killed the witness and the primary, " + primary.name)
	ready(false)
	f.w.start()
	f.did("restarted the witness")
	ready(true)
}

// TestClusterSurvivesFaultsByChance kills, stops or freezes any node, again and again.
// LEASEMQ_KILLS says how often.
func TestClusterSurvivesFaultsByChance(t *testing.T) {
	t.Parallel()
	faults := defaultFaults
	if s := os.Getenv("LEASEMQ_KILLS"); s != "" {
		var err error
		if faults, err = strconv.Atoi(s); err != nil {
			t.Fatalf("LEASEMQ_KILLS: %v", err)
		}
	}
	r := harness.NewRand(t)
	f := startFleet(t)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	for range faults {
		m := f.members()[r.IntN(3)]
		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
		f.fault(m, r)
		l.more(loadStep)
		f.awaitBoth()
	}
	l.finish()
	f.wantEqual(f.a)
}

// defaultFaults is how many faults there are by chance if nothing else is said.
const defaultFaults = 4

// fault does something to m and undoes it after a while.
func (f *fleet) fault(m *member, r *rand.Rand) {
	f.t.Helper()
	pause := time.Duration(r.Int64N(int64(3 * clusterLease)))
	switch r.IntN(3) {
	case 0:
		m.kill()
		f.did("killed " + m.name + " for " + pause.String())
		time.Sleep(pause)
		m.start()
	case 1:
		m.stop()
		f.did("stopped " + m.name + " for " + pause.String())
		time.Sleep(pause)
		m.start()
	default:
		m.freeze()
		f.did("froze " + m.name + " for " + pause.String())
		time.Sleep(pause)
		m.thaw()
	}
}

// TestClusterChecksFindLoss is the proof that the tests above can fail: clients of a
// broker that answers before anything has left its process, and is killed, must be
// told something that does not fit.
func TestClusterChecksFindLoss(t *testing.T) {
	t.Parallel()
	j := newJournal()
	args := []string{"--data", t.TempDir(), "--sync", "never", "--frontends", "sqs", "--log-level", "warn"}
	for _, listener := range []string{"--sqs-listen", "--admin-listen"} {
		args = append(args, listener, "127.0.0.1:"+freePorts(t, 1)[0])
	}
	m := &member{t: t, name: "alone", ports: t.TempDir() + "/ports.json"}
	m.args = append(args, "--ports-file", m.ports)
	m.start()
	l := startLoad(t, j, m.process.SQS)
	for range 3 {
		l.more(loadStep)
		fault := op{Kind: opFault, Outcome: outcomeOK, Node: "kill", Call: j.now()}
		m.kill()
		m.start()
		j.add(fault)
	}
	l.drain()
	found := violations(j.all())
	if len(found) == 0 {
		t.Fatal("kills without fsync went unnoticed")
	}
	t.Logf("%d violations, the first: %s", len(found), found[0])
}
