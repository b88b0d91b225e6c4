package recovery

import (
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

var (
	simFirst = flag.Uint64("sim.first", 0, "first seed of the simulation")
	simSeeds = flag.Uint64("sim.seeds", 1000, "number of seeds to simulate")
)

// decisions holds the rules that TestSimulationCanFail weakens.
type decisions struct {
	admit     func(*world, Report, change.LogPosition, View) Admission
	bootstrap func(State, LogView, []Peer) Step
	resume    func(State, LogView, []Peer) Step
	noSeal    bool
}

func realDecisions() decisions {
	admit := func(_ *world, self Report, at change.LogPosition, v View) Admission { return Admit(self, at, v) }
	return decisions{admit: admit, bootstrap: Bootstrap, resume: Resume}
}

// A fault affects node i, or the whole cluster.
type fault func(w *world, i int)

func faults() []fault {
	return []fault{
		(*world).stop, (*world).freeze, (*world).failPower, (*world).depose, (*world).trim, (*world).leaveBehind,
		(*world).startEmpty, (*world).startCopy, (*world).startPrevious, (*world).loseDisk, (*world).loseLogs,
		(*world).damageStore, (*world).interruptReseed, (*world).confirm,
	}
}

func (w *world) freeze(i int) {
	if p := w.running[i]; p != nil {
		p.tracef("is frozen")
		p.frozen = true
		if w.leader == p {
			w.leader = nil
		}
	}
}

func (w *world) revive(i int) {
	w.start(i)
	if p := w.running[i]; p != nil && p.frozen {
		p.tracef("continues")
		p.frozen = false
	}
}

func (w *world) failPower(i int) {
	w.stop(i)
	w.mounted[i].log.torn = true
	w.start(i)
}

func (w *world) depose(int) { w.leader = nil }

// trim lets minutes pass, after which the primary keeps no records for a broker that is behind.
func (w *world) trim(int) {
	if w.primary() == nil {
		return
	}
	w.era++
	for _, p := range w.running {
		w.monitor(p)
	}
	if s, ok := w.read(w.primary()); ok {
		w.tracef("the log is trimmed at record %d", s.last())
		s.trimmed = s.last()
		w.commit(s)
	}
}

// leaveBehind freezes a node until it needs a snapshot, and then crashes the primary.
func (w *world) leaveBehind(i int) {
	w.freeze(i)
	w.advance(60)
	w.write()
	w.trim(i)
	if p := w.primary(); p != nil {
		w.stop(p.index)
	}
	w.revive(i)
}

// startEmpty starts a node whose volume is not mounted.
func (w *world) startEmpty(i int) { w.mount(w.newDirectory(i)) }

func (w *world) startCopy(i int) {
	d := *w.mounted[i]
	d.self, d.log.rebuilding = w.newDirectory(i).self, true
	if w.mount(&d) {
		w.tracef("%s is a copy", d.self.ID)
	}
}

func (w *world) startPrevious(i int) {
	if d := w.previous[i]; d != nil {
		w.mount(d)
	}
}

func (w *world) loseDisk(i int) {
	if old := w.mounted[i]; w.mount(w.newDirectory(i)) {
		w.tracef("%s is erased", old.self.ID)
		w.erase(old)
	}
}

// loseLogs deletes every copy of the log.
func (w *world) loseLogs(int) {
	w.tracef("the log is lost")
	for i := range w.mounted {
		w.stop(i)
		for _, d := range []*directory{w.mounted[i], w.previous[i], w.holders[i]} {
			if d != nil {
				d.log = logReplica{rebuilding: true}
			}
		}
		w.start(i)
	}
	w.owed, w.forked, w.harmed = w.owed&w.stored(), true, true
}

func (w *world) damageStore(i int) {
	if i < brokers {
		w.stop(i)
		w.tracef("%s has a damaged store", w.mounted[i].self.ID)
		w.mounted[i].store = store{damaged: true}
		w.lostStores[i]++
		w.owed, w.harmed = w.owed&w.stored(), true
	}
}

// interruptReseed leaves the primary as a crash during a reseed does if the old log has not kept the seal.
func (w *world) interruptReseed(int) {
	if p := w.primary(); p != nil && !w.forked {
		w.stop(p.index)
		p.tracef("has an interrupted reseed")
		p.store.reseed(p.generation+1, w.newHash())
		w.forked, w.harmed = true, true
	}
}

func (w *world) confirm(int) {
	w.harmed = true
	for _, p := range w.running {
		w.operate(p, w.rng.IntN(3) > 0)
	}
}

// heal ends the faults. Both brokers must then follow the log, with every write that is owed.
func (w *world) heal() {
	w.tracef("the faults end")
	w.healing = true
	for round := range 60 {
		for i, d := range w.holders {
			if d.erased && (w.mounted[i].refused || w.mounted[i].erased) {
				w.startEmpty(i)
			} else if !d.erased && d != w.mounted[i] {
				w.stop(i)
				w.mounted[i] = d
			}
			w.revive(i)
		}
		w.advance(100)
		primary := w.primary()
		if primary != nil {
			if q := w.running[1-primary.index]; q != nil && q.role == Standby && q.store.At == primary.store.At {
				if lacks := w.owed &^ primary.store.writes; lacks != 0 {
					w.failf("lost writes: the healed cluster lacks %b", lacks)
				}
				return
			}
		}
		if w.harmed && round%5 == 4 {
			w.intervene(primary, round%2 == 1)
		}
	}
	// Only a backup helps once both stores are gone.
	if !w.harmed || w.holders[0].store.At.Generation > 0 || w.holders[1].store.At.Generation > 0 {
		w.failf("the healed cluster does not serve")
	}
}

// intervene follows the advice in the status of each node that is stuck.
func (w *world) intervene(primary *process, withoutPeer bool) {
	// A reseed does not choose between two histories at the same position. The operator does, by stopping one broker.
	a, b := w.mounted[0].store.At, w.mounted[1].store.At
	if primary == nil && a.Hash != b.Hash && a.Generation == b.Generation && a.Epoch == b.Epoch && a.Seq == b.Seq {
		w.stop(1)
		w.advance(100)
		w.operate(w.running[0], true)
		w.advance(200)
	}
	for _, p := range w.running {
		w.operate(p, withoutPeer)
		if p != nil && p.halted && p.role == Starting && primary != nil && w.forked {
			w.loseDisk(p.index)
		}
	}
}

// simulate runs one history, which depends only on the seed.
func simulate(seed uint64, d decisions) *world {
	w := &world{decisions: d, rng: rand.New(rand.NewPCG(seed, 1)), next: 1}
	for i := range w.mounted {
		w.mounted[i] = w.newDirectory(i)
		w.holders[i] = w.mounted[i]
		w.start(i)
	}
	// A history has only a few kinds of faults, so that it combines them in many ways.
	kinds := faults()
	w.rng.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
	kinds = append(kinds[:2+w.rng.IntN(5)], (*world).revive, (*world).revive)
	w.advance(w.rng.IntN(400))
	for n := 0; n < 40 && w.failure == ""; n++ {
		kinds[w.rng.IntN(len(kinds))](w, w.rng.IntN(LogMemberCount))
		w.advance(w.rng.IntN(4 << w.rng.IntN(7)))
	}
	w.heal()
	for i := range w.running {
		w.stop(i)
	}
	return w
}

// Three nodes crash between steps, freeze, lose and copy their directories, and act on stale or missing reports. No
// acknowledged write may be lost without a confirmation, no broker may halt without a cause, and a healed cluster must serve.
func TestSimulatedRecovery(t *testing.T) {
	tier.NoRace(t)
	for seed := *simFirst; seed < *simFirst+*simSeeds; seed++ {
		if w := simulate(seed, realDecisions()); w.failure != "" {
			t.Fatalf("-sim.first %d: %s, after:\n%s", seed, w.failure, strings.Join(w.trace, "\n"))
		}
	}
}

// replaceIf makes Admit accept one member's condition as proof that another broker has the data.
func replaceIf(proof func(w *world, member *process, name string) bool) func(*decisions) {
	return func(d *decisions) {
		d.admit = func(w *world, self Report, at change.LogPosition, v View) Admission {
			if slices.ContainsFunc(w.running[:], func(p *process) bool { return p.awake() && p.joined && proof(w, p, self.Self.Node) }) {
				for i := range v.members {
					v.members[i].Primary = "another"
				}
			}
			return Admit(self, at, v)
		}
	}
}

// Each control takes stale or missing information as a fact.
func TestSimulationCanFail(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	for _, c := range []struct {
		name, want string
		weaken     func(*decisions)
	}{
		{"one member names another primary", "lost writes", replaceIf(func(_ *world, p *process, name string) bool {
			return p.primary != "" && p.primary != name
		})},
		{"a member is fenced", "lost writes", replaceIf(func(_ *world, p *process, _ string) bool { return p.log.torn })},
		{"a member is copying the log", "lost writes", replaceIf(func(w *world, p *process, _ string) bool {
			return !p.log.fenced() && p.log.version < w.counter
		})},
		{"any replica shows an empty log", "needless halt", func(d *decisions) {
			d.bootstrap = func(self State, log LogView, all []Peer) Step {
				if log.Asked == ReadLog {
					log.Asked = ProbeLog
				}
				return Bootstrap(self, log, all)
			}
		}},
		{"a silent broker has no newer writes", "lost writes", func(d *decisions) {
			d.resume = func(self State, log LogView, all []Peer) Step {
				self.Brokers = nil
				return Resume(self, log, all)
			}
		}},
		{"the log does not grow during a reseed", "lost writes", func(d *decisions) { d.noSeal = true }},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := realDecisions()
			c.weaken(&d)
			const seeds = 10_000
			for seed := range uint64(seeds) {
				if w := simulate(seed, d); strings.HasPrefix(w.failure, c.want) && simulate(seed, realDecisions()).failure == "" {
					t.Logf("seed %d: %s", seed, w.failure)
					return
				}
			}
			t.Errorf("no history of %d reports %q", seeds, c.want)
		})
	}
}
