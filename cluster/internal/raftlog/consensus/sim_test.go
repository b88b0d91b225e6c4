package consensus_test

import (
	"flag"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
)

var (
	simSeeds = flag.Uint64("sim.seeds", 100, "number of simulated histories")
	simFirst = flag.Uint64("sim.first", 0, "first seed")
)

// step does one random thing. Faults are rare, so that the cluster often recovers between them.
func (w *world) step() {
	m := w.all()[w.rand.IntN(consensus.Voters)]
	c := &w.clients[w.rand.IntN(8)/7] // one client writes most of the time
	switch x := w.rand.IntN(1000); {
	case x < 560:
		from := 1 + w.rand.Uint64N(consensus.Voters)
		for range 1 + w.rand.IntN(4) {
			w.deliver(from, m.id)
		}
	case x < 800:
		w.save(m)
	case x < 860:
		w.use(m, (*consensus.Node).Tick)
	case x < 910:
		c.follow(m)
	case x < 960:
		c.append()
	case x < 966:
		c.submit(consensus.Request{Op: consensus.OpTrim, Generation: c.end.Generation, Seq: w.rand.Uint64N(c.end.Last + 2)})
	case x < 976:
		if m.log != nil && !m.hung {
			_ = m.log.Prune() // fails on a full disk
		}
	case x < 992:
		w.start(m)
	default:
		w.fault(m, c)
	}
}

func (w *world) fault(m *member, c *client) {
	switch x := w.rand.IntN(100); {
	case x < 10:
		w.counts["crashes"]++
		if w.rand.IntN(2) == 0 { // in the middle of a write
			m.disk.budget = w.rand.IntN(4)
			w.save(m)
		}
		w.crash(m, w.rand.IntN(3) > 0)
	case x < 12:
		w.counts["power failures of all nodes"]++
		for _, m := range w.all() {
			w.crash(m, true)
		}
	case x < 24:
		w.counts["partitions"]++
		oneWay := w.rand.IntN(3) == 0
		for _, peer := range w.all() {
			w.blocked[m.id][peer.id] = w.rand.IntN(4) > 0
			w.blocked[peer.id][m.id] = w.blocked[m.id][peer.id] && !oneWay
		}
	case x < 28: // a broken connection
		peer := w.members[m.id%consensus.Voters+1]
		w.links[m.id][peer.id], w.links[peer.id][m.id] = nil, nil
		for _, connected := range []bool{false, true} {
			w.use(m, func(n *consensus.Node) { n.SetConnected(peer.id, connected) })
			w.use(peer, func(n *consensus.Node) { n.SetConnected(m.id, connected) })
		}
	case x < 33:
		w.counts["full disks"]++
		m.disk.budget = w.rand.IntN(8)
	case x < 37:
		m.hung = m.log != nil
	case x < 41: // the same reseed is requested repeatedly, and an old one again
		w.counts["reseeds"]++
		generation := c.end.Generation + uint32(w.rand.IntN(2))
		for i := range w.clients {
			w.clients[i].submit(consensus.Request{Op: consensus.OpReseed, Generation: generation})
		}
	case x < 45:
		w.use(m, func(n *consensus.Node) { n.Transfer(1 + w.rand.Uint64N(consensus.Voters)) })
	case x < 51:
		if !m.damaged {
			m.backup = m.disk.clone(w.rand.IntN(2) == 0)
		}
	case x < 65:
		w.loseLog(m)
	default:
		w.heal()
	}
}

// loseLog empties, damages or rolls back a member's log, unless no other member has all committed entries.
func (w *world) loseLog(m *member) {
	if !slices.ContainsFunc(w.all(), func(other *member) bool { return other != m && w.holdsAll(other) }) {
		return
	}
	w.counts["lost logs"]++
	w.crash(m, w.rand.IntN(2) == 0)
	names, err := m.disk.List(logDir)
	must(err)
	slices.Sort(names)
	switch x := w.rand.IntN(3); {
	case x == 0 && m.backup != nil:
		w.counts["copied logs"]++
		m.disk = m.backup.clone(true)
		m.created++
	case x == 1 && len(names) > 2 && !m.damaged:
		// Damage is certain to be detected only within the recorded length, so the last segment is spared.
		name := slices.Delete(names, len(names)-2, len(names)-1)[w.rand.IntN(len(names)-1)]
		if b := m.disk.content(name); len(b) > 0 {
			b[w.rand.IntN(len(b))] ^= 1
			m.disk.replace(name, b)
			m.damaged = true
		}
	default:
		m.disk = newDisk(w.rand)
		m.damaged = false
	}
	// An earlier process's messages cannot follow those of its successor, which opens new streams.
	for _, peer := range w.all() {
		if w.rand.IntN(2) == 0 {
			w.links[m.id][peer.id] = nil
		}
	}
}

func (w *world) heal() {
	w.blocked = [consensus.Voters + 1][consensus.Voters + 1]bool{}
	for _, m := range w.all() {
		m.hung = false
		m.disk.budget = -1
	}
}

// settle delivers messages and completes writes until there are none.
func (w *world) settle() {
	for busy, rounds := true, 0; busy; rounds++ {
		if rounds == 1000 {
			violate("the members keep exchanging messages while time stands still")
		}
		busy = false
		for _, m := range w.all() {
			busy = w.save(m) || busy
			for _, from := range w.all() {
				busy = w.deliver(from.id, m.id) || busy
			}
		}
	}
}

// advance lets one tick pass on every member, and lets the clients find the leader.
func (w *world) advance() {
	for _, m := range w.all() {
		w.use(m, (*consensus.Node).Tick)
		w.settle()
		for i := range w.clients {
			w.clients[i].follow(m)
		}
		w.settle()
	}
}

// recover checks that the healed cluster accepts an append, and that every member catches up and may vote.
func (w *world) recover() {
	w.heal()
	appends := w.counts["appends"]
	for range 500 {
		done := w.counts["appends"] > appends
		for _, m := range w.all() {
			w.start(m)
			done = done && m.node != nil && m.log.State().Fence == 0 && m.log.Applied() == w.oracle.top
		}
		if done {
			return
		}
		if len(w.clients[0].pending) == 0 && w.counts["appends"] == appends {
			w.clients[0].append()
		}
		w.advance()
	}
	violate("the cluster does not recover")
}

// failureOf runs f, and returns what has gone wrong.
func failureOf(f func()) (failure string) {
	defer func() {
		switch v := recover().(type) {
		case nil:
		case violation:
			failure = string(v)
		default:
			failure = fmt.Sprintf("panic: %v\n%s", v, debug.Stack())
		}
	}()
	f()
	return ""
}

func simulate(seed uint64, f flaw) (w *world, failure string) {
	w = newWorld(seed, f)
	return w, failureOf(w.run)
}

// run runs one history.
func (w *world) run() {
	w.recover()
	for range 8000 {
		w.step()
	}
	w.recover()
	if older(w.oracle.top.Bounds, w.oracle.acked) {
		violate("the log ends at %+v, but %+v was acknowledged", w.oracle.top, w.oracle.acked)
	}
}

func TestSimulatedFaults(t *testing.T) {
	t.Parallel()
	total := map[string]int{}
	for seed := *simFirst; seed < *simFirst+*simSeeds; seed++ {
		w, failure := simulate(seed, "")
		if failure != "" {
			t.Fatalf("seed %d: %s", seed, failure)
		}
		for event, n := range w.counts {
			total[event] += n
		}
	}
	t.Logf("%d histories: %v", *simSeeds, total)
}

func TestSimulationIsDeterministic(t *testing.T) {
	t.Parallel()
	for seed := range uint64(5) {
		a, _ := simulate(seed, "")
		b, _ := simulate(seed, "")
		if !maps.Equal(a.counts, b.counts) || !maps.Equal(a.oracle.records, b.oracle.records) {
			t.Errorf("seed %d gave two histories: %v and %v", seed, a.counts, b.counts)
		}
	}
}

func TestSimulationFindsFlaws(t *testing.T) {
	t.Parallel()
	// Without the new term, the usual result is a leader that relies on lost acknowledgements and never gets any further.
	// TestNewTermKeepsADeposedLeaderFromCommitting shows how it loses an entry.
	for f, symptom := range map[flaw]string{noFloor: "committed", earlyAck: "committed", noNewTerm: "the members keep exchanging"} {
		found := false
		for seed := uint64(0); seed < 2000 && !found; seed++ {
			_, failure := simulate(seed, f)
			if found = strings.HasPrefix(failure, symptom); found {
				t.Logf("%s: seed %d: %.200s", f, seed, failure)
			}
		}
		if !found {
			t.Errorf("the simulation passes with the flaw %q", f)
		}
	}
}
