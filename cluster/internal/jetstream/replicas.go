package jetstream

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// States of a log replica, as the log's leader sees it.
const (
	ReplicaCurrent = "current" // stores new records as they are committed
	ReplicaBehind  = "behind"  // responds, but has not caught up
	ReplicaOffline = "offline" // does not respond to the leader, although its server may be running
	ReplicaUnknown = "unknown" // no leader with a quorum has responded recently
)

const (
	// replicaGrace is how long a silent or lagging replica still counts as up to date. It must exceed the interval
	// between an idle leader's heartbeats, which can be 2 s.
	replicaGrace  = 3 * time.Second
	replicaExpiry = 5 * time.Second // replica states become unknown this long after the leader's last report
	// lagWindow is how often the tracker samples the log's last sequence number. The tracker keeps the two most recent
	// samples. A replica counts as lagging if it has not yet reached the older one.
	lagWindow = time.Second
)

// replicaTracker decides whether each log replica is up to date, and ignores brief lags.
//
// JetStream's own "current" flag is too strict. It is false whenever a follower lacks the very last record, which is
// normal under load.
type replicaTracker struct {
	mu       sync.Mutex
	states   map[string]string    // by server name
	caughtUp map[string]time.Time // when each replica in state ReplicaCurrent was last seen keeping up
	observed time.Time

	windowStart       time.Time
	previous, current uint64 // the last two samples of the log's last sequence number, taken once per lagWindow
}

// observe updates each replica's state, given the log's last sequence number and the leader's report on its followers.
func (t *replicaTracker) observe(now time.Time, last uint64, info *jetstream.ClusterInfo) {
	responds := func(p *jetstream.PeerInfo) bool { return !p.Offline && p.Active > 0 && p.Active <= replicaGrace }
	if info.Leader == "" || !slices.ContainsFunc(info.Replicas, responds) {
		return // ignore a leader that hears from no follower: it may have been replaced without knowing it
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if age := now.Sub(t.windowStart); age > replicaExpiry {
		t.windowStart = now
		t.previous = last
		t.current = last
	} else if age >= lagWindow {
		t.windowStart = now
		t.previous = t.current
		t.current = last
	}
	states := map[string]string{info.Leader: ReplicaCurrent}
	caughtUp := map[string]time.Time{info.Leader: now}
	for _, p := range info.Replicas {
		switch {
		case p.Offline || p.Active > replicaGrace:
			states[p.Name] = ReplicaOffline
		case responds(p) && p.Lag <= last-min(last, t.previous):
			states[p.Name] = ReplicaCurrent
			caughtUp[p.Name] = now
		case now.Sub(t.caughtUp[p.Name]) < replicaGrace:
			states[p.Name] = ReplicaCurrent
			caughtUp[p.Name] = t.caughtUp[p.Name]
		case responds(p):
			states[p.Name] = ReplicaBehind
		default: // this leader has never had a response from the replica
			states[p.Name] = ReplicaOffline
		}
	}
	t.states = states
	t.caughtUp = caughtUp
	t.observed = now
}

func (t *replicaTracker) get(now time.Time) map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.observed) > replicaExpiry {
		return nil
	}
	return maps.Clone(t.states)
}

// Replicas returns each replica's state by server name, or nil if the states are unknown. It does not block.
// The states come from [Log.State], which must be called every one or two seconds.
func (l *Log) Replicas() map[string]string { return l.tracker.get(time.Now()) }
