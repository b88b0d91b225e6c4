package openwire

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/wait"
)

// This file sends broker addresses to failover clients. A Java client handles a ConnectionControl as follows:
//
//   - The list replaces the previous list. The addresses in the client's own URL remain, after the listed ones.
//   - It obeys RebalanceConnection only if the set of addresses has changed. It then chooses a random address or, with
//     randomize=false, the first. The broker cannot know whether the client will move.
//   - To move, it closes its socket at once. Unlike after a failure, it keeps its prefetched messages.

const (
	topologyInterval = time.Second
	// maxMoves limits the established connections that are asked to rebalance in one interval, because each logs in again.
	maxMoves = 100
	// A client that is asked to rebalance does so on another thread. To keep work off a socket that is about to close, the
	// broker delays the response to a login by loginMovePause, and later deliveries by at least deliveryMovePause.
	loginMovePause    = 25 * time.Millisecond
	deliveryMovePause = topologyInterval / 2
)

// brokerList is a snapshot of the brokers that one audience can use.
type brokerList struct {
	urls      []string
	text      string   // the URLs, separated by commas
	preferred []string // one URL for each shard that should get clients
	available int
}

func (s *server) listBrokers(a push.Audience) *brokerList {
	l := new(brokerList)
	scheme := "tcp://"
	if a.TLS {
		scheme = "ssl://"
	}
	for _, b := range s.Brokers(a) {
		l.urls = append(l.urls, scheme+b.Address)
		if b.Preferred {
			l.preferred = append(l.preferred, scheme+b.Address)
		}
		if b.Available {
			l.available++
		}
	}
	l.text = strings.Join(l.urls, ",")
	return l
}

// clientTopology records what a client has been sent. The zero value is for a client that gets no updates.
type clientTopology struct {
	enabled  bool
	audience push.Audience
	sent     string    // brokerList.text of the latest update
	sentUpTo int64     // position in the connection's output at which that update ends
	resumeAt time.Time // when deliveries resume; zero unless they are paused for rebalancing

	primaries []string // brokerList.preferred at the previous interval
	due       bool     // a primary has appeared since the client last chose a broker
	unacked   int      // the fewest unacknowledged messages seen since then
}

// observe makes the client due for rebalancing if a shard is new, has returned or has failed over. Such a shard lacks clients.
func (t *clientTopology) observe(primaries []string) {
	if slices.Equal(primaries, t.primaries) {
		return
	}
	if len(primaries) < 2 {
		t.due = false
	} else if slices.ContainsFunc(primaries, func(url string) bool { return !slices.Contains(t.primaries, url) }) {
		t.due = true
		t.unacked = math.MaxInt
	}
	t.primaries = primaries
}

func (t *clientTopology) moving() bool { return !t.resumeAt.IsZero() }

// beginTopologyUpdates sends the first list to a client that has just logged in. A reconnecting client is not asked to
// rebalance, so brokers cannot pass a client back and forth.
func (c *conn) beginTopologyUpdates(reconnecting bool) {
	audience := c.Audience()
	l := c.server.listBrokers(audience)
	rebalance := !reconnecting && c.server.canRebalance(l)
	c.Lock()
	c.topology = clientTopology{enabled: true, audience: audience, primaries: l.preferred}
	switch {
	case rebalance:
		c.writeBrokersLocked(l, c.server.nextChoice(l), true)
	case reconnecting && len(l.urls) == 1:
		// After a restart, this broker knows nothing of those that are still down. The client's list is better.
		c.topology.sent = l.text
	case len(l.urls) > 0:
		c.writeBrokersLocked(l, l.urls, false)
	}
	c.Unlock()
	if rebalance {
		wait.For(c.Context().Done(), loginMovePause)
	}
}

func (s *server) canRebalance(l *brokerList) bool {
	return s.config.RebalanceClusterClients && l.available > 1 && len(l.preferred) > 0
}

// nextChoice returns the URLs of l, starting with the primary whose turn it is to get a client.
func (s *server) nextChoice(l *brokerList) []string {
	i := slices.Index(l.urls, l.preferred[s.moves.Add(1)%uint64(len(l.preferred))])
	return slices.Concat(l.urls[i:i+1], l.urls[:i], l.urls[i+1:])
}

// updateClients keeps the clients' lists current until ctx is canceled.
func (s *server) updateClients(ctx context.Context) {
	for wait.Tick(ctx.Done(), topologyInterval) {
		conns := s.Conns()
		if len(conns) == 0 {
			continue
		}
		lists := map[push.Audience]*brokerList{}
		for _, a := range []push.Audience{{}, {TLS: true}, {Local: true}, {TLS: true, Local: true}} {
			lists[a] = s.listBrokers(a)
		}
		moves := 0
		for _, base := range conns {
			base.Lock()
			if c := base.Handler.(*conn); c.updateTopologyLocked(lists[c.topology.audience], moves < maxMoves) {
				moves++
			}
			base.Unlock()
		}
	}
}

// updateTopologyLocked sends l if it is new to the client, and reports whether it is rebalancing the client.
func (c *conn) updateTopologyLocked(l *brokerList, mayMove bool) bool {
	t := &c.topology
	if !t.enabled || c.StoppedLocked() {
		return false
	}
	t.observe(l.preferred)
	mayMove = (mayMove || t.moving()) && t.due && c.server.canRebalance(l)
	if t.moving() && time.Now().After(t.resumeAt) {
		t.resumeAt = time.Time{}
		c.WakeLocked()
	}
	if c.FlushedLocked() < t.sentUpTo {
		return false // updates must not pile up for a slow client
	}
	moving := mayMove && c.rebalanceLocked(l)
	if l.text != t.sent && len(l.urls) > 0 {
		c.writeBrokersLocked(l, l.urls, false)
	}
	return moving
}

// writeBrokersLocked sends the given URLs, which are from l.
func (c *conn) writeBrokersLocked(l *brokerList, urls []string, rebalance bool) {
	c.writeLocked(&wire.ConnectionControl{
		ConnectedBrokers:    strings.Join(urls, ","),
		RebalanceConnection: rebalance,
		FaultTolerant:       true,
	})
	c.topology.sent = l.text
	c.topology.sentUpTo = c.FlushedLocked() + c.BufferedLocked()
}

// rebalanceLocked asks the client to move if it can do so without losing a message or receiving one twice. A client with
// a backlog would never reach that state, so its deliveries are paused for as long as all its consumers have messages
// and their number falls. The result reports whether deliveries are now paused.
func (c *conn) rebalanceLocked(l *brokerList) bool {
	if c.pinned.Load() {
		return false
	}
	t := &c.topology
	unacked := 0
	allBusy := true
	for _, k := range c.consumers {
		if !k.leased {
			return false
		}
		unacked += len(k.unacked.all)
		allBusy = allBusy && len(k.unacked.all) > 0
	}
	switch {
	case unacked == 0:
		// The client may know all the addresses already. Withdraw one first, so that it sees a change.
		urls := c.server.nextChoice(l)
		c.writeBrokersLocked(l, urls[:len(urls)-1], false)
		c.writeBrokersLocked(l, urls, true)
		t.due = false
	case !allBusy || unacked >= t.unacked:
		return false
	}
	t.unacked = unacked
	t.resumeAt = time.Now().Add(deliveryMovePause)
	return true
}

// pinsConnection reports whether cmd shows that reconnecting could harm the application at any later moment. The client
// does not repeat an asynchronous send or a commit, a temporary destination loses its messages, and an exclusive consumer
// loses its place.
func pinsConnection(cmd wire.Command) bool {
	switch cmd := cmd.(type) {
	case *wire.Message:
		return !cmd.ResponseRequired
	case *wire.DestinationInfo:
		return cmd.Destination.IsTemporary()
	case *wire.ConsumerInfo:
		return cmd.Exclusive
	case *wire.TransactionInfo:
		return true
	}
	return false
}
