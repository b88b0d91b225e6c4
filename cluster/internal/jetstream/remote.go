package jetstream

import (
	"time"

	"github.com/nats-io/nats.go"
)

const (
	remoteReconnectWait = 20 * time.Millisecond
	stallSuffix         = ".stalled" // stall reports use the subject Log.tail + stallSuffix
	stallPollInterval   = 100 * time.Millisecond
	stallReportLifetime = 2 * stallPollInterval
	// The log leader counts as stalled once an append has had no response for AckTimeout/stallDivisor.
	stallDivisor = 6
)

// ConnectRemote lets a broker without an embedded NATS server use the servers of other nodes. The dialer must return
// authenticated connections to one of those servers.
//
// The dialer's connections must fail when they have received nothing for the duration given by silence. That is how a
// dead server is detected. The client pings often enough that a working connection is never silent for that long.
func ConnectRemote(dialer nats.CustomDialer, silence time.Duration) (*nats.Conn, error) {
	return Connect("", nats.SetCustomDialer(dialer), nats.IgnoreDiscoveredServers(),
		nats.PingInterval(silence/3), nats.MaxPingsOutstanding(100), // a ping's reply can be delayed by a snapshot download
		nats.CustomReconnectDelay(func(int) time.Duration { return remoteReconnectWait }))
}

// stalled reports whether the oldest pending append has waited so long that the log leader is presumed stuck.
func (l *Log) stalled(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	since := now
	if len(l.appends) > 0 {
		since = l.appends[0].since
	}
	for _, w := range l.batches {
		if w.since.Before(since) {
			since = w.since
		}
	}
	return now.Sub(since) > l.o.AckTimeout/stallDivisor || now.Sub(l.stallReportedAt) < stallReportLifetime
}

// reportStalls asks the other nodes to start an election when the log leader stops responding. It runs only on a broker
// that has no NATS server and therefore cannot start an election itself. It returns when the Log is closed.
func (l *Log) reportStalls() {
	for poll := time.Tick(stallPollInterval); ; {
		select {
		case now := <-poll:
			if l.stalled(now) {
				_ = l.nc.Publish(l.tail+stallSuffix, nil) // on failure, the next poll reports the stall again
			}
		case <-l.ended:
			return
		}
	}
}

// receiveStalls records the time of the latest report that another broker sent with reportStalls. It runs until the Log
// is closed.
func (l *Log) receiveStalls() {
	sub, err := l.nc.Subscribe(l.tail+stallSuffix, func(*nats.Msg) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.stallReportedAt = time.Now()
	})
	if err == nil { // subscribing fails only if the connection is closed
		<-l.ended
		_ = sub.Unsubscribe()
	}
}
