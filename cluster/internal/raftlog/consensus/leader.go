package consensus

import (
	"bytes"
	"encoding/binary"
	"errors"

	"go.etcd.io/raft/v3"

	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// maxRequests limits the requests that wait for the leader. A broker has about ten in flight.
const maxRequests = 4096

// Op is the kind of a Request. The values are sent between nodes.
type Op uint8

// Operations.
const (
	OpAppend      Op = iota + 1 // append Records, if the log is at Generation and ends at Seq
	OpTrim                      // remove the records up to Seq, if the log is at Generation
	OpReseed                    // empty the log and move it to Generation, if that is higher
	OpReseedEmpty               // like OpReseed, but only if the current generation has never had a record
)

// Request asks the leader to change the log.
type Request struct {
	// Term is the result of Node.LeaderTerm that the client has seen. Any other leader ignores the request, so a request
	// cannot overtake an earlier one that was lost in an election.
	Term       uint64
	Op         Op
	Generation uint32
	Seq        uint64
	// Resent means that an earlier copy of the request may have taken effect. An append then also succeeds if the log
	// already holds its records in their place.
	Resent  bool
	Records [][]byte
}

// Outcome says whether a request has taken effect. The values are sent between nodes.
type Outcome uint8

// Outcomes.
const (
	Refused  Outcome = iota // the request's condition does not hold
	Accepted                // the change is committed
	Unknown                 // an earlier copy of a resent append may have been stored, and then trimmed
)

// Result is the outcome of a Request.
type Result struct {
	Outcome Outcome
	// Bounds is the committed state of the log after the request. It is never stale.
	Bounds wal.Bounds
}

type request struct {
	Request
	done func(Result)
}

// decision is a request that waits for a quorum.
type decision struct {
	request
	result Result
	index  uint64 // the entry that must be applied
	check  uint64 // number of the check of leadership that must have succeeded, or 0
}

// leader is the state of one term of leadership. When the term ends, its requests get no response, and the clients send
// them to the next leader.
type leader struct {
	term  uint64
	ready bool      // the term's first entry has been applied
	end   wal.Point // the last proposed entry; valid once ready

	requests  []request
	decisions []decision
	checks    uint64 // checks of leadership that have begun
	confirmed uint64 // and that have succeeded

	followerTracker
}

// LeaderTerm returns the term in which this node accepts requests, or 0.
func (n *Node) LeaderTerm() uint64 {
	if n.leader == nil || !n.leader.ready {
		return 0
	}
	return n.leader.term
}

// updateRole begins or ends a term of leadership.
func (n *Node) updateRole() {
	switch {
	case n.leaderID != n.c.ID:
		n.leader = nil
	case n.leader == nil, n.leader.term != n.state.Term:
		n.leader = &leader{term: n.state.Term}
		n.timer.heardLeader()
		n.c.Logger.Info("this node leads the log", "term", n.state.Term)
	}
}

// Submit queues a request. Requests are decided and completed in the order of submission. The done callback runs at most
// once, during a call to Flush or Step, and must not call the Node. It never runs unless this node leads in the request's
// term. Submit returns false if too many requests are waiting.
func (n *Node) Submit(r Request, done func(Result)) bool {
	l := n.leader
	if r.Term == 0 || r.Term != n.LeaderTerm() {
		return true
	}
	if len(l.requests)+len(l.decisions) >= maxRequests {
		return false
	}
	l.requests = append(l.requests, request{r, done})
	return true
}

// serveRequests decides the queued requests, and reports whether there were any. While the leadership is being transferred,
// Raft takes no proposals, and the requests stay queued.
func (n *Node) serveRequests() bool {
	l := n.leader
	served := 0
	for _, r := range l.requests {
		if !n.serve(r) {
			break
		}
		served++
	}
	clear(l.requests[:served])
	l.requests = l.requests[served:]
	return served > 0
}

func (n *Node) serve(r request) bool {
	l := n.leader
	after, ok := r.apply(l.end.Bounds)
	d := decision{request: r, result: Result{Bounds: after}}
	if ok {
		d.result.Outcome = Accepted
	}
	if after == l.end.Bounds {
		l.checks++
		d.check = l.checks
		n.raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, d.check))
	} else {
		if n.raft.Propose(wal.EncodeEntry(after, r.Records)) != nil {
			return false
		}
		l.end.Index++
		l.end.Bounds = after
	}
	d.index = l.end.Index
	l.decisions = append(l.decisions, d)
	return true
}

// apply returns the bounds that result from r, or false and the same bounds if r's condition does not hold.
func (r *Request) apply(b wal.Bounds) (wal.Bounds, bool) {
	reseedsEmptyLog := r.Op == OpReseedEmpty && b.Last == 0
	reseed := r.Op == OpReseed || reseedsEmptyLog
	switch {
	case reseed && r.Generation > b.Generation && len(r.Records) == 0:
		return wal.Bounds{Generation: r.Generation}, true
	case r.Generation != b.Generation:
		return b, false
	case r.Op == OpAppend && r.Seq == b.Last:
		b.Last += uint64(len(r.Records))
		return b, true
	case r.Op == OpTrim && len(r.Records) == 0:
		b.Trimmed = max(b.Trimmed, min(r.Seq, b.Last))
		return b, true
	}
	return b, false
}

// respond completes the requests that a quorum has settled.
func (n *Node) respond(checks []raft.ReadState) {
	l := n.leader
	applied := n.c.Log.Applied()
	if !l.ready && applied.Term == l.term {
		l.ready = true
		l.end = applied
	}
	for _, c := range checks {
		l.confirmed = max(l.confirmed, binary.LittleEndian.Uint64(c.RequestCtx))
	}
	for len(l.decisions) > 0 && l.decisions[0].index <= applied.Index && l.decisions[0].check <= l.confirmed {
		d := l.decisions[0]
		l.decisions[0] = decision{}
		l.decisions = l.decisions[1:]
		if d.Op == OpAppend && d.Resent && d.result.Outcome == Refused {
			d.result.Outcome = n.earlierOutcome(d.Request, d.result.Bounds)
		}
		if n.storage.err == nil {
			d.done(d.result)
		}
	}
}

// earlierOutcome finds out whether an earlier copy of an append was stored. The log must be applied up to the given bounds.
func (n *Node) earlierOutcome(r Request, b wal.Bounds) Outcome {
	switch {
	case r.Generation < b.Generation:
		return Unknown
	case r.Generation > b.Generation, r.Seq > b.Last, uint64(len(r.Records)) > b.Last-r.Seq:
		return Refused
	}
	for i, record := range r.Records {
		seq := r.Seq + 1 + uint64(i)
		stored, err := n.c.Log.Records(r.Generation, seq, seq, 0)
		switch {
		case errors.Is(err, raft.ErrCompacted):
			return Unknown
		case err != nil:
			n.storage.fail(err)
			return Unknown
		case !bytes.Equal(stored[0], record):
			return Refused
		}
	}
	return Accepted
}
