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
	// The log leader counts as stalled once it has acknowledged nothing for AckTimeout/stallDivisor, in addition to the
	// time that its usual latency and the transfer of the pending records at 1 MB/s explain.
	stallDivisor     = 6
	stallTimePerByte = time.Microsecond
)

// ConnectRemote lets a broker without an embedded NATS server use the servers of other nodes. The dialer must return
// authenticated connections to one of those servers.
//
// The dialer's connections must fail when they have received nothing for the duration given by silence. That is how a
// dead server is detected. The client pings often enough that a working connection is never silent for that long.
func ConnectRemote(dialer nats.CustomDialer, silence time.Duration) (*nats.Conn, error) {
	return Connect("", nats.SetCustomDialer(dialer), nats.IgnoreDiscoveredServers(),
		// A ping's reply can be delayed by a snapshot download.
		nats.PingInterval(silence/3), nats.MaxPingsOutstanding(100),
		nats.CustomReconnectDelay(func(int) time.Duration { return remoteReconnectWait }))
}

// stalled reports whether this broker or another one presumes that the log leader is stuck.
func (l *Log) stalled(now time.Time) bool {
	if l.stallTime(now) > 0 {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Sub(l.stallReportedAt) < stallReportLifetime
}

// stallTime returns for how long this broker's appends have suggested a stall. It is negative if they do not.
func (l *Log) stallTime(now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	silence := l.silenceLocked(now)
	explained := time.Duration(0)
	for _, w := range l.batches {
		silence = max(silence, now.Sub(w.since))
	}
	for _, r := range l.appends {
		explained = max(explained, 3*l.latency) + time.Duration(len(r.m.Data))*stallTimePerByte
	}
	return silence - l.o.AckTimeout/stallDivisor - min(explained, l.o.AckTimeout)
}

// reportStalls asks the other nodes to start an election when the log leader stops responding. A broker with a NATS
// server first gives that server time to do so, but the server may be the leader, or have a stalled disk.
// reportStalls returns when the Log is closed.
func (l *Log) reportStalls() {
	for poll := time.Tick(stallPollInterval); ; {
		select {
		case now := <-poll:
			l.mu.Lock()
			primary := len(l.appends) > 0 // a standby's claims also stall when only that standby is cut off
			l.mu.Unlock()
			stall := l.stallTime(now)
			stalledWithoutServer := stall > 0 && l.o.Server == nil
			electionOverdue := primary && stall > l.o.AckTimeout/2
			if stalledWithoutServer || electionOverdue {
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
