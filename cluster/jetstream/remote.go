package jetstream

import (
	"time"

	"github.com/nats-io/nats.go"
)

const (
	remoteReconnectWait = 20 * time.Millisecond
	stallSuffix         = ".stalled" // added to Log.tail, gives the subject of stall reports
	stallReportLifetime = 2 * electionPollInterval
)

// ConnectRemote connects a broker that has no embedded server to the embedded servers of other nodes. The dialer must
// return connections that end at such a server's [Server.InProcessConn], and must authenticate them.
//
// To detect a dead server, those connections must fail if they receive nothing for the given duration. The client pings
// often enough that a working connection is never silent for that long.
func ConnectRemote(dialer nats.CustomDialer, silence time.Duration) (*nats.Conn, error) {
	return Connect("", nats.SetCustomDialer(dialer), nats.IgnoreDiscoveredServers(),
		nats.PingInterval(silence/3), nats.MaxPingsOutstanding(100), // a response may be queued behind a snapshot
		nats.CustomReconnectDelay(func(int) time.Duration { return remoteReconnectWait }))
}

// Isolated reports whether the server has no connection to another server.
func (s *Server) Isolated() bool { return s.nats().NumRoutes() == 0 }

// reportStalls runs on a broker that has no server, until the Log is closed. Such a broker cannot start an election
// when the leader stops responding, so it asks the other nodes to start one.
func (l *Log) reportStalls() {
	for poll := time.Tick(electionPollInterval); ; {
		select {
		case now := <-poll:
			if l.stalled(now) {
				_ = l.nc.Publish(l.tail+stallSuffix, nil) // repeated while the stall lasts
			}
		case <-l.ended:
			return
		}
	}
}

// receiveStalls listens for brokers without a server to report that their appends have stalled. It records the time of
// the latest report, and runs until the Log is closed.
func (l *Log) receiveStalls() {
	sub, err := l.nc.Subscribe(l.tail+stallSuffix, func(*nats.Msg) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.stallReportedAt = time.Now()
	})
	if err == nil { // otherwise the connection is closed
		<-l.ended
		_ = sub.Unsubscribe()
	}
}
