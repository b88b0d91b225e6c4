package replica

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/internal/status"
)

const (
	// readingLifetime is how long the clock of a silent node still counts, so that a failover has the old primary's vote.
	readingLifetime = 30 * time.Second
	// readingPrecision is the longest round trip of a usable reading.
	readingPrecision = time.Second
)

// wallClocks compares the wall clocks of the shard's nodes. It is safe for concurrent use, and takes no other locks.
type wallClocks struct {
	self    string
	trusted atomic.Pointer[clockReading] // see now; nil until the nodes have agreed once

	mu       sync.Mutex
	nodes    int // number of nodes, including unreachable ones; 0 if unknown
	readings map[string]clockReading
	database clockReading // of the server that stores the log, if that is a database
}

// A clockReading is the wall clock of another node, in Unix milliseconds.
type clockReading struct {
	wall     int64
	received time.Time
}

func (r clockReading) stale() bool { return time.Since(r.received) > readingLifetime }

func (r clockReading) now() int64 { return r.wall + time.Since(r.received).Milliseconds() }

// observeDatabase records a reading of the database's clock that has just arrived.
func (w *wallClocks) observeDatabase(wall int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.database = clockReading{wall, time.Now()}
}

// observe records the clock in a status that has just arrived.
func (w *wallClocks) observe(s peers.Status, roundTrip time.Duration) {
	if s.Wall <= 0 || roundTrip > readingPrecision {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.readings == nil {
		w.readings = make(map[string]clockReading)
	}
	w.readings[s.Node] = clockReading{s.Wall, time.Now()}
}

// vote returns the current time of each node whose clock is known, and the result of clock.Agree.
func (w *wallClocks) vote() (byNode map[string]int64, wall int64, agreed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.readings, func(_ string, r clockReading) bool { return r.stale() })
	byNode = make(map[string]int64)
	for name, r := range w.readings {
		byNode[name] = r.now()
	}
	byNode[w.self] = time.Now().UnixMilli()
	wall, agreed = clock.Agree(slices.Collect(maps.Values(byNode)), max(w.nodes, len(byNode)))
	if !agreed && !w.database.stale() {
		// A database lets any number of brokers serve, so those that are down do not count.
		wall, agreed = clock.Agree(append(slices.Collect(maps.Values(byNode)), w.database.now()), len(byNode)+1)
	}
	if distance(byNode[w.self], wall) <= readingPrecision.Milliseconds() {
		wall = byNode[w.self] // it has no network delay
	}
	agreed = agreed && w.nodes > 0
	if agreed {
		w.trusted.Store(&clockReading{wall, time.Now()})
	} else if last := w.trusted.Load(); last != nil {
		w.trusted.Store(&clockReading{closest(byNode, wall, last.now()), time.Now()})
	}
	return byNode, wall, agreed
}

// Now returns the wall clock of most of the shard's nodes. If they no longer agree, it follows the node whose clock best
// continues that time. Until they first agree, it returns this node's clock. It does not block.
func (r *Replica) Now() time.Time { return r.clocks.now() }

func (w *wallClocks) now() time.Time {
	own := time.Now()
	if r := w.trusted.Load(); r != nil && distance(r.now(), own.UnixMilli()) > clock.Tolerance {
		return time.UnixMilli(r.now())
	}
	return own
}

// wall implements clock.Wall.
func (w *wallClocks) wall(now int64) (int64, bool) {
	byNode, wall, agreed := w.vote()
	if !agreed {
		wall = closest(byNode, wall, now)
	}
	return wall, agreed
}

// closest returns the time among wall and the nodes' clocks that is closest to target.
func closest(byNode map[string]int64, wall, target int64) int64 {
	for _, other := range byNode {
		if distance(other, target) < distance(wall, target) {
			wall = other
		}
	}
	return wall
}

// assess learns the number of nodes from st. It adds their clock offsets to st, and a problem for each outlier.
func (w *wallClocks) assess(st *status.Cluster) {
	w.mu.Lock()
	w.nodes = len(st.Nodes)
	w.mu.Unlock()
	byNode, wall, agreed := w.vote()
	reference := "most nodes"
	if !agreed {
		wall = byNode[w.self]
		reference = w.self + ", and no majority agrees on the time"
	}
	for i := range st.Nodes {
		n := &st.Nodes[i]
		if at, known := byNode[n.Node]; known && n.Reachable {
			n.ClockOffset = at - wall
		}
		if distance(n.ClockOffset, 0) > clock.Tolerance {
			st.Problems = append(st.Problems, fmt.Sprintf("the clock of %s is %s that of %s",
				n.Node, offsetText(n.ClockOffset), reference))
		}
	}
	if agreed && distance(st.TimeOffset, 0) > clock.Tolerance {
		st.Problems = append(st.Problems, fmt.Sprintf("the broker time is %s the nodes' clocks; "+
			"if those are correct, run 'broker clock reset'", offsetText(st.TimeOffset)))
	}
}

func distance(a, b int64) int64 { return max(a-b, b-a) }

func offsetText(ms int64) string {
	d := (time.Duration(ms) * time.Millisecond).Round(time.Second)
	if d < 0 {
		return (-d).String() + " behind"
	}
	return d.String() + " ahead of"
}
