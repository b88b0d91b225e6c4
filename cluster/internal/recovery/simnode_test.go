package recovery

import (
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// process is one run of a node. It gathers reports and executes steps in the same order as package replica, and models
// cluster.Member. It is a coroutine: at each call of pause, other nodes can run, and this one can crash.
type process struct {
	*directory
	w *world

	resume func() (struct{}, bool)
	kill   func()
	yield  func(struct{}) bool

	role      Role
	frozen    bool   // stopped, as by SIGSTOP
	joined    bool   // its log replica is running
	serving   bool   // it responds to status requests
	primary   string // as of its last status check
	obstacle  string // why it has not been admitted
	confirmed bool
	halted    bool
	command   string // the confirmation of a pending reseed
}

var (
	errExit     = errors.New("the process has ended")
	errNoLeader = errors.New("the log has no leader")
)

func (w *world) start(i int) {
	if w.running[i] != nil || w.mounted[i].refused {
		return
	}
	p := &process{directory: w.mounted[i], w: w}
	w.running[i] = p
	p.tracef("starts")
	p.resume, p.kill = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			r := recover()
			if err, _ := r.(error); r != nil && !errors.Is(err, errExit) {
				panic(r)
			}
		}()
		p.yield = yield
		p.run()
	})
}

func (p *process) pause() {
	if !p.yield(struct{}{}) || p.refused {
		panic(errExit)
	}
}

func (p *process) tracef(format string, args ...any) { p.w.tracef(p.self.ID+" "+format, args...) }

func (p *process) run() {
	for !p.attempt() {
		p.pause()
	}
	p.pause()
	p.joined, p.log.exists = true, true
	p.openLog(0)
	p.serving = true
	for p.self.Witness {
		p.role = Witness
		p.openLog(0)
	}
	for {
		err := p.prepare()
		if err == nil {
			err = p.follow()
		}
		if err != nil && !errors.Is(err, cluster.ErrDiverged) {
			err = p.fetch()
		}
		if err != nil {
			p.tracef("halts: %v", err)
			if !p.w.forked {
				p.w.failf("needless halt: %v", err)
			}
			for !p.halt() {
			}
		}
	}
}

// ask collects a response from each node in turn. Responses can be lost, and each can be stale when ask returns.
func ask[T any](p *process, respond func(*process) (T, bool)) (all []T) {
	began := p.w.era
	for i := range p.w.running {
		if q := p.w.running[i]; q.awake() && (q == p || p.w.healing || p.w.rng.IntN(20) > 0) {
			if response, ok := respond(q); ok {
				all = append(all, response)
			}
		}
		p.pause()
	}
	if p.w.era != began { // the requests have timed out
		return nil
	}
	return all
}

func (p *process) awake() bool { return p != nil && !p.frozen }

func (p *process) report() Report {
	return Report{
		Self: p.self, ClusterID: p.clusterID, Log: p.list, Confirmed: p.confirmed,
		HasLog: p.log.exists, Checked: p.joined, Rebuilding: p.log.rebuilding, Primary: p.primary,
	}
}

func (p *process) merge(entries ...LogMember) {
	recorded := p.recorded()
	p.list = MergeMembers(p.list, entries)
	p.refused = p.refused || recorded && !p.recorded()
}

func (p *process) attempt() (admitted bool) {
	w, self, lostStores := p.w, p.report(), p.w.lostStores
	reports := ask(p, func(q *process) (Report, bool) { return q.report(), q != p })
	v := NewView(p.self, p.clusterID, p.list, reports)
	if p.recorded() {
		p.merge(v.Log...)
	}
	if p.refused {
		return false
	}
	step := w.admit(w, self, p.store.At, v)
	p.obstacle, admitted = step.Obstacle, step.Action != Wait
	for _, member := range step.Ask {
		q := w.running[slices.Index(nodeNames(), member.Node)]
		if !q.awake() || q.self.ID != member.ID || Record(q.list, step.Claim, false) != "" {
			admitted = false
			continue
		}
		q.merge(step.Claim)
		w.recordHolder(p, step.Claim)
		if other := 1 - p.index; !p.self.Witness && w.lostStores[other] != lostStores[other] {
			// The other broker has lost its store during this attempt, which counts as a loss just after it.
			w.owed &= w.stored()
		}
		p.pause()
	}
	if admitted {
		p.tracef("is admitted")
		p.clusterID, p.list = step.Save(p.clusterID, p.list)
	}
	return admitted
}

func (p *process) state() State {
	return State{Node: p.self.Node, At: p.store.At, Generation: p.generation, Brokers: nodeNames()[:brokers]}
}

func (p *process) statuses() []Peer {
	return ask(p, func(q *process) (Peer, bool) {
		s := Peer{Node: q.self.Node, Role: q.role, At: change.LogPosition{Generation: q.generation}}
		if !q.self.Witness && !q.store.damaged {
			s.Opened, s.At = true, q.store.At
		}
		return s, q.serving && p.connected(q)
	})
}

// connected reports whether the log replicas of two nodes can exchange messages.
func (p *process) connected(q *process) bool {
	return p.awake() && q.awake() && p.joined && q.joined && p.list[q.index].ID == q.self.ID && q.list[p.index].ID == p.self.ID
}

// probe asks the log's leader.
func (p *process) probe() LogView {
	s, ok := p.w.read(p)
	v := LogView{Asked: ProbeLog, Err: errNoLeader, Newest: s.generation, Missing: ok && s.generation != p.generation}
	if ok && !v.Missing {
		v.Last, v.Err = s.last(), nil
	}
	return v
}

// openLog switches to the newest generation. It creates the log of a store's generation, if that is newer.
func (p *process) openLog(stored uint32) {
	for {
		p.pause()
		s, ok := p.w.read(p)
		newest := max(s.generation, p.generation)
		switch generation := max(newest, stored); {
		case !ok:
		case generation == s.generation:
			p.generation = generation
			return
		case stored > newest || s.last() == 0:
			p.tracef("creates log generation %d", generation)
			p.w.commit(stream{generation: generation})
			p.generation = generation
			return
		}
	}
}

func (p *process) prepare() error {
	if p.store.damaged {
		return change.ErrCorrupt
	}
	phase, err := Start(p.state())
	if err == nil && phase == Empty {
		err = p.bootstrap()
	} else if phase == Interrupted {
		err = p.resumeReseed()
	}
	if q := p.w.primary(); err == nil && q != nil && q.generation == p.store.At.Generation && cluster.Forked(p.store.History, q.store.History) {
		return DivergedFrom(q.self.Node, p.store.At)
	}
	return err
}

func (p *process) bootstrap() error {
	all, log := p.statuses(), LogView{}
	for {
		switch step := p.w.bootstrap(p.state(), log, all); step.Action {
		case ReadLog:
			log = p.probe()
			if log.Err != nil && !log.Missing { // without a leader, this node's own replica responds
				log = LogView{Last: p.log.last()}
			}
			log.Asked = ReadLog
		case ProbeLog:
			log = p.probe()
		case Wait:
			all, log = p.statuses(), LogView{}
		default:
			return step.Reason
		}
		p.pause()
	}
}

// follow applies the log, and takes over if there is no primary. It returns nil once a later generation is open.
func (p *process) follow() error {
	w := p.w
	if max(p.store.At.Generation, 1) != p.generation {
		return cluster.ErrGeneration
	}
	p.role = Standby
	defer func() { p.role = Starting }()
	for {
		p.pause()
		s, ok := w.read(p)
		if !ok || s.generation != p.generation || s.last() != p.store.At.Seq {
			p.role = Standby
		}
		if s.generation > p.generation {
			p.openLog(0)
			return nil
		} else if !ok || s.generation < p.generation {
			continue
		}
		if err := p.store.catchUp(s); err != nil {
			return err
		}
		if w.primary() != nil {
			continue
		}
		if q := w.running[1-p.index]; p.connected(q) && q.serving && !q.store.damaged {
			if at := q.store.At; at.Generation == p.generation && at.Epoch >= p.store.At.Epoch && at.Seq > s.last() {
				return fmt.Errorf("a peer is ahead of the log: %w", cluster.ErrDiverged)
			}
		}
		p.role = Primary
		p.append(s, p.store.At.Epoch+1, 0)
		p.tracef("is the primary at record %d of epoch %d", p.store.At.Seq, p.store.At.Epoch)
		if lacks := w.owed &^ p.store.writes; lacks != 0 && !w.forked {
			w.failf("lost writes: the primary lacks %b", lacks)
		}
	}
}

func (p *process) append(s stream, epoch uint32, write writeSet) {
	at := change.LogPosition{Generation: p.generation, Epoch: epoch, Seq: s.last() + 1, Hash: p.w.newHash()}
	p.w.commit(s.with(record{prev: p.store.At.Hash, at: at, write: write}))
	p.store.apply(at, write)
}

func (p *process) fetch() error {
	for {
		s, _ := p.w.read(p)
		for _, source := range Sources(p.statuses(), p.generation, s.trimmed+1) {
			q := p.w.running[slices.Index(nodeNames(), source.Node)]
			if !p.connected(q) || q.store.damaged {
				continue
			}
			snapshot, step := q.store, Step{Action: Quarantine}
			if !p.store.damaged {
				step = Install(p.store.History, snapshot.History, source)
			}
			p.pause()
			if step.Action == Halt {
				return step.Reason
			} else if step.Action == Wait {
				continue
			}
			p.tracef("installs a snapshot: %v", step.Reason)
			if step.Action == Quarantine {
				p.store = store{}
				p.pause()
			} else if lacks := p.store.writes &^ snapshot.writes; lacks != 0 {
				p.w.failf("lost writes: the deleted store had %b", lacks)
			}
			p.store = snapshot
			return nil
		}
		if p.halt() {
			return nil
		}
	}
}

// halt waits briefly for a reseed, and reports whether a new generation is open.
func (p *process) halt() bool {
	p.halted = true
	p.pause()
	confirm := p.command
	p.command = ""
	if confirm != "" && !p.store.damaged {
		var accepted writeSet // the confirmation covers the writes until the log is probed
		step := p.plan(&LogView{}, func(self State, log LogView, all []Peer) Step {
			if log.Asked == 0 {
				accepted = p.w.owed
			}
			return ConfirmReseed(self, log, all, confirm)
		})
		if step.Action == Reseed && p.reseed(step, accepted) {
			return true
		}
	}
	if p.probe().Newest <= p.generation {
		return false
	}
	p.openLog(0)
	return true
}

func (p *process) plan(log *LogView, decide func(State, LogView, []Peer) Step) Step {
	for {
		step := decide(p.state(), *log, p.statuses())
		if step.Action != ProbeLog && step.Action != WatchLog {
			return step
		}
		*log = p.probe()
		log.InUse = step.Action == WatchLog && p.w.primary() != nil
	}
}

// reseed executes the step. An operator has accepted the loss of the given writes.
func (p *process) reseed(step Step, accepted writeSet) bool {
	w := p.w
	p.pause()
	if step.CheckStore(p.store.At) != nil {
		return false
	}
	if step.SealEnd > 0 && !w.noSeal {
		s, ok := w.read(p)
		if !ok || s.generation != p.generation || s.last() != step.LogEnd {
			return false
		}
		w.commit(s.with(make([]record, step.SealEnd-step.LogEnd)...))
	}
	p.tracef("reseeds to generation %d", step.Generation)
	w.forked = true
	w.owed &^= accepted &^ p.store.writes
	p.pause()
	p.store.reseed(step.Generation, w.newHash())
	p.openLog(step.Generation)
	return true
}

func (p *process) resumeReseed() error {
	var log LogView
	for {
		log = LogView{Newest: p.probe().Newest, InUse: log.InUse}
		switch step := p.plan(&log, p.w.resume); {
		case step.Action == Fetch:
			return step.Reason
		case step.Action == OpenLog:
			p.openLog(p.store.At.Generation)
			return nil
		case step.Action == Reseed && p.reseed(step, 0), p.halt():
			return nil
		}
	}
}
