package consensus_test

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/leasemq/broker/cluster/internal/birthtime"
	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

const electionTicks = 4

// flaw breaks one rule from outside the product, to show that the simulation needs that rule.
type flaw string

const (
	noFloor   flaw = "no floor"
	noNewTerm flaw = "no new term"
	earlyAck  flaw = "followers acknowledge before their fsync"
)

// violation is the value of a panic that reports a broken guarantee.
type violation string

func violate(format string, args ...any) { panic(violation(fmt.Sprintf(format, args...))) }

// member is one machine. It plays the part of raftlog.Replica around the product's node and log.
type member struct {
	id      uint64
	disk    *disk
	created birthtime.Time // changes when the disk is replaced by a copy
	backup  *disk
	damaged bool // the simulation has damaged the disk since the log was last rebuilt

	log       *wal.Log        // nil while the process is down
	node      *consensus.Node // nil while the replica is stopped
	writes    []wal.Write     // taken, but not saved yet
	hung      bool
	unchecked bool      // the test has given it entries that the oracle does not know
	checked   wal.Point // what the oracle has seen the member apply
}

type recordID struct {
	generation uint32
	seq        uint64
}

// oracle knows what has been committed.
type oracle struct {
	points  map[uint64]wal.Point // by index
	top     wal.Point
	records map[recordID]string
	acked   wal.Bounds // the newest result that a client has seen
}

func (o oracle) clone() oracle {
	o.points, o.records = maps.Clone(o.points), maps.Clone(o.records)
	return o
}

// commit checks an applied entry against those of the other members.
func (o *oracle) commit(p wal.Point) {
	if old, ok := o.points[p.Index]; ok && old != p {
		violate("committed entry %+v was replaced by %+v", old, p)
	}
	if p.Term > o.top.Term && p.Index <= o.top.Index || p.Term < o.top.Term && p.Index >= o.top.Index {
		violate("committed entry %+v conflicts with %+v", p, o.top)
	}
	o.points[p.Index] = p
	if p.Index > o.top.Index {
		o.top = p
	}
}

func (o *oracle) record(id recordID, data []byte) {
	if old, ok := o.records[id]; ok && old != string(data) {
		violate("committed record %v was replaced: %q is now %q", id, old, data)
	}
	o.records[id] = string(data)
}

func older(a, b wal.Bounds) bool {
	return a.Generation < b.Generation || a.Generation == b.Generation && (a.Last < b.Last || a.Trimmed < b.Trimmed)
}

// world is three members, the network between them and two clients.
type world struct {
	rand    *rand.Rand
	flaw    flaw
	members [consensus.Voters + 1]*member
	links   [consensus.Voters + 1][consensus.Voters + 1][]consensus.Message // by sender and receiver
	blocked [consensus.Voters + 1][consensus.Voters + 1]bool
	clients [2]client
	oracle  oracle
	counts  map[string]int
	onSend  func(consensus.Message) // if set, sees every message that a member sends
}

func newWorld(seed uint64, f flaw) *world {
	w := &world{rand: rand.New(rand.NewPCG(seed, 0)), flaw: f, counts: map[string]int{}}
	w.oracle = oracle{points: map[uint64]wal.Point{}, top: wal.Genesis(), records: map[recordID]string{}}
	for id := uint64(1); id <= consensus.Voters; id++ {
		w.members[id] = &member{id: id, disk: newDisk(w.rand), created: 1}
	}
	for i := range w.clients {
		w.clients[i] = client{w: w, name: string(rune('a' + i)), end: wal.Genesis().Bounds}
	}
	for _, m := range w.all() {
		w.start(m)
	}
	return w
}

func (w *world) all() []*member { return w.members[1:] }

// openLog opens a log with sizes so small that the simulation often reads from disk and changes segments.
func openLog(m *member, d *disk) (*wal.Log, error) {
	created := func(string) birthtime.Time { return m.created }
	return wal.Open(wal.Options{Dir: logDir, FS: d, Created: created, SegmentBytes: 1000, BlockBytes: 200, CacheBytes: 1000})
}

// start starts the process, or resumes its replica, if the disk allows that.
func (w *world) start(m *member) {
	if m.node != nil || m.hung {
		return
	}
	var err error
	if m.log != nil {
		err = m.log.Save(nil)
	} else if m.log, err = openLog(m, m.disk); err == nil {
		m.checked = wal.Point{}
	}
	switch {
	case errors.Is(err, wal.ErrDamaged):
		w.quarantine(m, err)
		return
	case errors.Is(err, syscall.ENOSPC):
		return
	}
	must(err)
	m.node = consensus.New(consensus.Config{
		ID: m.id, Preferred: 3, ElectionTicks: electionTicks, Log: m.log, Rand: w.rand,
		Send:   func(to uint64, message consensus.Message) { w.send(m.id, to, message) },
		Logger: slog.New(slog.DiscardHandler),
	})
	for _, peer := range w.all() {
		if peer != m {
			w.use(m, func(n *consensus.Node) { n.SetConnected(peer.id, true) })
			w.use(peer, func(n *consensus.Node) { n.SetConnected(m.id, true) })
		}
	}
}

func (w *world) quarantine(m *member, cause error) {
	if !m.damaged {
		violate("an intact log counts as damaged: %v", cause)
	}
	w.counts["damaged logs"]++
	m.log = nil
	m.disk = newDisk(w.rand)
	m.damaged = false
}

// crash ends the process. Its peers notice unless the power has failed.
func (w *world) crash(m *member, power bool) {
	m.disk = m.disk.clone(!power || w.rand.IntN(4) == 0)
	m.log, m.node, m.writes, m.hung = nil, nil, nil, false
	for _, peer := range w.all() {
		w.links[peer.id][m.id] = nil
		w.links[m.id][peer.id] = w.links[m.id][peer.id][:w.rand.IntN(len(w.links[m.id][peer.id])+1)]
		if !power && peer != m {
			w.links[m.id][peer.id] = nil
			w.use(peer, func(n *consensus.Node) { n.SetConnected(m.id, false) })
		}
	}
}

func (w *world) send(from, to uint64, m consensus.Message) {
	if m.Raft != nil {
		m.Raft = proto.CloneOf(m.Raft)
	}
	if s := m.Survey; s != nil && w.flaw == noFloor {
		s.Last = consensus.Position{}
	} else if s != nil && w.flaw == noNewTerm {
		s.Term = 0
	}
	if w.onSend != nil {
		w.onSend(m)
	}
	if w.members[to].log != nil {
		w.links[from][to] = append(w.links[from][to], m)
	}
}

// deliver passes on the oldest message of a link, and reports whether there was one.
func (w *world) deliver(from, to uint64) bool {
	link := &w.links[from][to]
	if len(*link) == 0 || w.blocked[from][to] {
		return false
	}
	m := (*link)[0]
	*link = (*link)[1:]
	if m.Raft.GetType() == pb.MsgSnap {
		w.counts["snapshots"]++
	}
	w.use(w.members[to], func(n *consensus.Node) { n.Step(from, m) })
	return true
}

// use calls f on a running node, and checks the outcome.
func (w *world) use(m *member, f func(*consensus.Node)) {
	if m.node == nil {
		return
	}
	f(m.node)
	m.node.Flush()
	if m.writes == nil {
		m.writes = m.node.TakeWrites()
	}
	w.check(m)
	err := m.node.Err()
	if err == nil || m.writes != nil {
		return
	}
	m.node = nil
	switch {
	case errors.Is(err, wal.ErrDamaged):
		w.quarantine(m, err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, consensus.ErrStalled):
		w.counts["stopped replicas"]++
	default:
		violate("the replica has stopped: %v", err)
	}
}

// save completes the member's write, and reports whether there was one.
func (w *world) save(m *member) bool {
	if m.writes == nil || m.hung {
		return false
	}
	m.disk.skipSync = w.flaw == earlyAck && m.node.HasLeader() && m.node.LeaderTerm() == 0
	err := m.log.Save(m.writes)
	m.disk.skipSync = false
	m.writes = nil
	w.use(m, func(n *consensus.Node) { n.Saved(err) })
	return true
}

// check compares what a member has applied with the oracle.
func (w *world) check(m *member) {
	applied := m.log.Applied()
	if applied == m.checked || m.unchecked {
		return
	}
	w.oracle.commit(applied)
	if applied.Index < m.checked.Index {
		violate("member %d went back from %+v to %+v", m.id, m.checked, applied)
	}
	seq := applied.Trimmed + 1
	if m.checked.Generation == applied.Generation {
		seq = max(seq, m.checked.Last+1)
	}
	m.checked = applied
	for seq <= applied.Last {
		records, err := m.log.Records(applied.Generation, seq, applied.Last, 100)
		if errors.Is(err, raft.ErrCompacted) && (w.oracle.top.Generation > applied.Generation || seq <= w.oracle.top.Trimmed) {
			seq++ // the member has installed a snapshot, and has not reached the entry with the trim yet
			continue
		}
		if err != nil {
			violate("member %d cannot read the untrimmed record %d: %v", m.id, seq, err)
		}
		for _, r := range records {
			w.oracle.record(recordID{applied.Generation, seq}, r)
			seq++
		}
	}
}

// holdsAll reports whether the member's disk has every committed entry, even after a power failure.
func (w *world) holdsAll(m *member) bool {
	log, err := openLog(m, m.disk.clone(false))
	if err != nil || m.damaged {
		return false
	}
	term, err := log.Term(w.oracle.top.Index)
	return term == w.oracle.top.Term || errors.Is(err, raft.ErrCompacted)
}

// client plays the part of raftlog.Client for a broker that keeps trying to write.
type client struct {
	w       *world
	name    string
	member  uint64 // the leader
	term    uint64
	pending []*pendingCall
	end     wal.Bounds // what the client expects after its pending requests
	written int
}

type pendingCall struct {
	consensus.Request
	seen   wal.Bounds // the newest result that any client had seen when the call began
	copies int
}

// submit sends a request, if the client does not have too many pending.
func (c *client) submit(r consensus.Request) {
	if len(c.pending) < 8 {
		c.pending = append(c.pending, &pendingCall{Request: r, seen: c.w.oracle.acked})
		c.send(c.pending[len(c.pending)-1])
	}
}

func (c *client) append() {
	r := consensus.Request{Op: consensus.OpAppend, Generation: c.end.Generation, Seq: c.end.Last}
	for range 1 + c.w.rand.IntN(2) {
		c.written++
		r.Records = append(r.Records, fmt.Append(nil, c.name, c.written, strings.Repeat(".", c.w.rand.IntN(30))))
	}
	if len(c.pending) < 8 {
		c.end.Last += uint64(len(r.Records))
	}
	c.submit(r)
}

// follow sends the pending requests to a member that leads in another term. That may be a deposed leader.
func (c *client) follow(m *member) {
	if m.node == nil || m.node.LeaderTerm() == 0 || m.node.LeaderTerm() == c.term && c.w.rand.IntN(20) > 0 {
		return
	}
	c.member, c.term = m.id, m.node.LeaderTerm()
	for _, call := range c.pending {
		c.send(call)
	}
}

func (c *client) send(call *pendingCall) {
	if c.member == 0 {
		return
	}
	call.Term = c.term
	r := call.Request
	call.Resent = true
	call.copies++
	latest := call.copies
	c.w.use(c.w.members[c.member], func(n *consensus.Node) {
		n.Submit(r, func(result consensus.Result) {
			if call.copies == latest {
				c.finish(call, result)
			}
		})
	})
}

func (c *client) finish(call *pendingCall, result consensus.Result) {
	c.pending = slices.DeleteFunc(slices.Clone(c.pending), func(other *pendingCall) bool { return other == call })
	o := &c.w.oracle
	b := result.Bounds
	if older(b, call.seen) {
		violate("the response %+v is older than the earlier %+v", b, call.seen)
	}
	if older(o.acked, b) {
		o.acked = b
	}
	first := recordID{call.Generation, call.Seq + 1}
	switch {
	case call.Op == consensus.OpReseed && b.Generation < call.Generation:
		violate("a reseed to generation %d left the log at %+v", call.Generation, b)
	case call.Op == consensus.OpAppend && result.Outcome == consensus.Accepted:
		c.w.counts["appends"]++
		for i, r := range call.Records {
			o.record(recordID{call.Generation, first.seq + uint64(i)}, r)
		}
	case call.Op == consensus.OpAppend && result.Outcome == consensus.Refused:
		if o.records[first] == string(call.Records[0]) {
			violate("the stored record %v was refused at %+v", first, b)
		}
		c.w.counts["refusals"]++
	}
	if result.Outcome != consensus.Accepted && len(c.pending) == 0 || b.Generation != c.end.Generation {
		c.end = b
	}
}
