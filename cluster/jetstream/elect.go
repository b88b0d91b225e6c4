package jetstream

import (
	"math/rand/v2"
	"slices"
	"time"
	_ "unsafe" // for the raft nodes of the server

	"github.com/nats-io/nats-server/v2/server"
)

// Bounds of elections. Left alone, the servers miss a leader after 4 to 9 s, and one that
// comes back after longer has the others do without theirs for as long.
const (
	electInterval = 100 * time.Millisecond // between two looks at who leads
	electGrace    = 100 * time.Millisecond // a leader that is moved has a successor by then
	electRetry    = time.Second            // and up to half as much more
	maxElect      = 5 * time.Second        // then the servers do it in their time
	stuckPart     = 6                      // of AckTimeout without an answer, and the leader may be gone
	stuckRest     = 10 * time.Second       // then a log that is slow is left alone
	stoodStill    = time.Second            // between two looks: this node may be behind
	peersInterval = time.Second            // the server is asked whom it is connected to, also without a change
	metaGroup     = "_meta_"               // of servers: it places streams
)

// raftNode returns a server's part in a group, or nil. The server has no exported way to it.
//
//go:linkname raftNode github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func raftNode(s *server.Server, group string) server.RaftNode

// peerID returns what a server is called in groups.
//
//go:linkname peerID github.com/nats-io/nats-server/v2/server.getHash
func peerID(name string) string

// elect has this server stand for election as soon as the leader of the log is gone, or
// knows that it leads no more, as long as a majority is there. It is never wrong to stand:
// who lacks a record is not elected. It returns when the Log is closed.
func (l *Log) elect(group string) {
	groups := map[string]*election{group: {}, metaGroup: {}}
	look := time.NewTicker(electInterval)
	defer look.Stop()
	looked, quiet, rest := time.Now(), time.Time{}, time.Time{}
	var peers []string // as they were when asked, with so many routes
	routes, asked := 0, time.Time{}
	for {
		select {
		case <-look.C:
		case <-l.ended:
			return
		}
		now := time.Now()
		if now.Sub(looked) > stoodStill {
			quiet = now.Add(maxElect) // the others may have elected somebody
		}
		looked = now
		if n := l.o.Server.server.NumRoutes(); n != routes || now.Sub(asked) > peersInterval {
			routes, asked, peers = n, now, l.o.Server.peers()
		}
		stuck := now.After(rest) && l.stuck(now)
		for name, e := range groups {
			node := raftNode(l.o.Server.server, name)
			if node == nil || now.Before(quiet) {
				continue
			}
			sought := e.sought()
			stands := e.look(now, outlook{
				self: node.ID(), leader: node.GroupLeader(), peers: peers, quorum: node.QuorumNeeded(), stuck: stuck && name == group,
			})
			if stands && node.Campaign() == nil {
				l.o.Logger.Info("log: its leader is gone: this node stands for election", "group", name)
			}
			if sought && !e.sought() && name == group {
				rest = now.Add(stuckRest)
				l.hurry()
			}
		}
	}
}

// stuck tells whether something that was sent to the log has had no answer for long.
func (l *Log) stuck(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	since := now
	if len(l.sent) > 0 {
		since = l.sent[0].since
	}
	for _, w := range l.waiting {
		if w.since.Before(since) {
			since = w.since
		}
	}
	return now.Sub(since) > l.o.AckTimeout/stuckPart
}

// peers lists the servers that this one is connected to, by what they are called in groups.
func (s *Server) peers() []string {
	routes, err := s.server.Routez(nil)
	if err != nil {
		return nil
	}
	var all []string
	for _, r := range routes.Routes {
		if id := peerID(r.RemoteName); !slices.Contains(all, id) {
			all = append(all, id)
		}
	}
	return all
}

// election is what a server knows of the leader of a group.
type election struct {
	known bool      // there was one
	since time.Time // it has been gone since then
	next  time.Time // when this server may stand again
}

// outlook is how a group looks from a server.
type outlook struct {
	self   string
	leader string   // "": nobody is known to lead
	peers  []string // that the server is connected to
	quorum int
	stuck  bool // the leader may be connected, and does not answer
}

// sought tells whether the group is without a leader that it had.
func (e *election) sought() bool { return !e.since.IsZero() }

// look tells whether the server is to stand for election now. One that is cut off, or comes
// back, leaves that to the others: it may lack records, and would disturb who leads them.
func (e *election) look(now time.Time, o outlook) (stand bool) {
	switch {
	case o.leader != "" && (o.leader == o.self || !o.stuck && slices.Contains(o.peers, o.leader)):
		*e = election{known: true}
		return false
	case !e.known:
		return false
	case len(o.peers)+1 < o.quorum, e.sought() && now.Sub(e.since) > maxElect:
		*e = election{}
		return false
	case !e.sought():
		e.since, e.next = now, now.Add(electGrace)
	}
	if now.Before(e.next) {
		return false
	}
	e.next = now.Add(electRetry + rand.N(electRetry/2))
	return true
}
