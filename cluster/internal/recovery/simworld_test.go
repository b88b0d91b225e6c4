package recovery

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// brokers is the number of nodes that have a store. The last node is a witness.
const brokers = 2

func nodeNames() []string { return []string{"a", "b", "w"} }

// writeSet has one bit for each acknowledged write.
type writeSet uint64

// record is an entry in the simulated log. The zero value stands for a record that cluster.Seal writes.
type record struct {
	prev  cluster.Hash
	at    change.LogPosition
	write writeSet
}

// stream is one state of the log.
type stream struct {
	generation uint32
	records    []record // including the trimmed ones
	trimmed    uint64
	version    int // orders the states, as Raft's term and index do
}

func (s stream) last() uint64 { return uint64(len(s.records)) }

func (s stream) with(records ...record) stream {
	s.records = slices.Concat(s.records, records)
	return s
}

// logReplica is one node's copy of the log. See ADR 10 for the fences.
type logReplica struct {
	stream
	exists     bool
	rebuilding bool // it is new, damaged or copied
	torn       bool // it ends in an incomplete record
}

func (l *logReplica) fenced() bool { return l.rebuilding || l.torn }

type store struct {
	change.History
	writes  writeSet
	damaged bool
}

func (s *store) apply(at change.LogPosition, write writeSet) {
	if at.Generation != s.At.Generation || at.Epoch != s.At.Epoch {
		s.Transitions = append(slices.Clip(s.Transitions), change.Transition{From: s.At, To: at})
	}
	s.At, s.writes = at, s.writes|write
}

func (s *store) reseed(generation uint32, hash cluster.Hash) {
	if generation > s.At.Generation {
		s.apply(change.LogPosition{Generation: generation, Epoch: s.At.Epoch, Hash: hash}, 0)
	}
}

func (s *store) catchUp(log stream) error {
	switch seq := s.At.Seq; {
	case seq < log.trimmed:
		return cluster.ErrTrimmed
	case seq > log.last():
		return cluster.ErrDiverged
	}
	for _, r := range log.records[s.At.Seq:] {
		if r == (record{}) || r.prev != s.At.Hash {
			return cluster.ErrDiverged
		}
		s.apply(r.at, r.write)
	}
	return nil
}

// directory is a data directory.
type directory struct {
	index      int // of its node
	self       LogMember
	clusterID  string
	list       []LogMember
	refused    bool
	erased     bool
	generation uint32
	log        logReplica
	store      store
}

func (d *directory) recorded() bool { return d.list[d.index].ID == d.self.ID }

// world is a cluster of three machines, with a client and an operator.
type world struct {
	decisions
	rng     *rand.Rand
	counter int
	era     int // rises when minutes pass
	healing bool

	mounted  [LogMemberCount]*directory
	previous [LogMemberCount]*directory // the directory that was last unmounted
	holders  [LogMemberCount]*directory // the directory of the newest claim that any member has recorded
	claims   [LogMemberCount]LogMember
	running  [LogMemberCount]*process
	leader   *process

	lostStores [LogMemberCount]int // how often a fault has destroyed a store of each node

	next   writeSet // the next write; 0 once all are used up
	owed   writeSet // the acknowledged writes that neither a fault nor an operator has destroyed
	forked bool     // a lost log or a confirmation may have made histories conflict
	harmed bool     // a fault may have made an operator necessary

	trace   []string
	failure string
}

func (w *world) tracef(format string, args ...any) {
	if w.failure == "" {
		w.trace = append(w.trace, fmt.Sprintf(format, args...))
	}
}

func (w *world) failf(format string, args ...any) {
	if w.failure == "" {
		w.failure = fmt.Sprintf(format, args...)
	}
}

func (w *world) newHash() (h cluster.Hash) {
	binary.BigEndian.PutUint64(h[:], w.rng.Uint64())
	return h
}

func (w *world) newDirectory(i int) *directory {
	d := &directory{index: i, generation: 1, log: logReplica{rebuilding: true}}
	for _, name := range nodeNames() {
		d.list = append(d.list, LogMember{Node: name})
	}
	d.self = LogMember{Node: nodeNames()[i], Witness: i >= brokers, ID: fmt.Sprintf("%s-%08x", nodeNames()[i], w.rng.Uint32())}
	return d
}

// reach returns how many log replicas p can reach, including its own, and how many of those can vote.
func (w *world) reach(p *process) (servers, voters int) {
	for _, q := range w.running {
		if p.connected(q) {
			servers++
			if !q.log.fenced() {
				voters++
			}
		}
	}
	return servers, voters
}

// read returns the leader's log, if p can reach a leader that has a quorum.
func (w *world) read(p *process) (stream, bool) {
	if _, voters := w.reach(w.leader); voters < 2 || !p.connected(w.leader) {
		return stream{}, false
	}
	return w.leader.log.stream, true
}

func (w *world) commit(s stream) {
	w.counter++
	s.version = w.counter
	for _, q := range w.running {
		if w.leader.connected(q) && !q.log.fenced() {
			q.log.stream = s
		}
	}
}

// replicate lets p's log replica copy the leader's log, or win an election.
func (w *world) replicate(p *process) {
	if servers, _ := w.reach(w.leader); servers >= 2 {
		if p.connected(w.leader) {
			p.log = w.leader.log
		}
		return
	}
	w.leader = nil
	servers, voters := w.reach(p)
	newer := func(q *process) bool { return p.connected(q) && q.log.version > p.log.version }
	if (voters >= 2 && !p.log.fenced() || servers == LogMemberCount) && !slices.ContainsFunc(w.running[:], newer) {
		w.leader, p.log.rebuilding, p.log.torn = p, false, false
	}
}

// primary returns the broker that can acknowledge a write, or nil.
func (w *world) primary() *process {
	for _, p := range w.running {
		if p.awake() && p.role == Primary {
			if s, ok := w.read(p); ok && s.last() > 0 && s.records[s.last()-1].at == p.store.At {
				return p
			}
		}
	}
	return nil
}

// monitor runs p's periodic status check, which also updates its list of log members.
func (w *world) monitor(p *process) {
	if !p.awake() || !p.joined {
		return
	}
	p.primary = ""
	if q := w.primary(); p.connected(q) {
		p.primary = q.self.Node
	}
	var reports []Report
	for _, q := range w.running {
		if q.awake() && !slices.Equal(p.list, q.list) {
			reports = append(reports, q.report())
		}
	}
	p.merge(NewView(p.self, p.clusterID, p.list, reports).Log...)
}

func (w *world) write() {
	if p := w.primary(); p != nil {
		p.append(w.leader.log.stream, p.store.At.Epoch, w.next)
		w.owed |= w.next
		w.next <<= 1
	}
}

// advance runs the nodes for a number of steps, in a random order.
func (w *world) advance(steps int) {
	for range steps {
		i := w.rng.IntN(LogMemberCount)
		switch p, n := w.running[i], w.rng.IntN(40); {
		case !p.awake():
		case n == 0:
			w.write()
		case n < 4:
			w.monitor(p)
		case n < 10:
			w.replicate(p)
		default:
			if _, alive := p.resume(); !alive {
				w.stop(i)
			}
		}
		w.check()
	}
}

func (w *world) stop(i int) {
	if p := w.running[i]; p != nil {
		p.tracef("stops")
		p.kill()
		w.running[i] = nil
		if w.leader == p {
			w.leader = nil
		}
	}
}

// stored returns the writes in the stores that can still join the cluster.
func (w *world) stored() writeSet { return w.holders[0].store.writes | w.holders[1].store.writes }

// check fails unless each owed write is in a store that can still join the cluster, or in a log that such a store can apply.
func (w *world) check() {
	lost := w.owed &^ w.stored()
	if lost == 0 {
		return
	}
	for _, broker := range w.holders[:brokers] {
		for _, member := range w.holders {
			s := broker.store
			_ = s.catchUp(member.log.stream) // the records before a conflict count
			lost &^= s.writes
		}
	}
	if lost != 0 {
		w.failf("lost writes: no member can recover %b", lost)
	}
}

// recordHolder notes that a member has recorded p's claim, which locks out the previous directory.
func (w *world) recordHolder(p *process, claim LogMember) {
	if !claim.Newer(w.claims[p.index]) {
		return
	}
	p.tracef("holds its name; confirmed: %t", p.confirmed)
	old := w.holders[p.index]
	w.holders[p.index], w.claims[p.index] = p.directory, claim
	if p.confirmed && old != p.directory {
		w.forked = true
		w.erase(old) // as the command tells the operator to
	}
}

func (w *world) erase(d *directory) {
	w.lostStores[d.index]++
	d.erased, d.store, d.log = true, store{}, logReplica{rebuilding: true}
	w.owed &= w.stored()
}

// mount restarts a node with another directory. It leaves at least one member in place, because three new directories
// form a new cluster.
func (w *world) mount(d *directory) bool {
	i := d.index
	member := func(m *directory) bool { return m.index != i && m == w.holders[m.index] && m.recorded() }
	if d.erased || !slices.ContainsFunc(w.mounted[:], member) {
		return false
	}
	w.stop(i)
	w.previous[i], w.mounted[i], w.harmed = w.mounted[i], d, true
	w.start(i)
	return true
}

// operate gives the confirmation that a node is waiting for.
func (w *world) operate(p *process, withoutPeer bool) {
	switch {
	case !p.awake():
	case !p.joined && strings.Contains(p.obstacle, "or run 'broker cluster replace"):
		p.confirmed = true
	case p.halted && p.role == Starting && withoutPeer:
		p.command = p.self.Node + " without " + nodeNames()[1-p.index]
	case p.halted && p.role == Starting:
		p.command = p.self.Node
	}
}
