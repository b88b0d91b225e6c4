package replica

import (
	"fmt"
	"maps"
	"slices"
	"sync"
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
	self string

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
	return byNode, wall, agreed && w.nodes > 0
}

// wall implements clock.Wall.
func (w *wallClocks) wall(now int64) (int64, bool) {
	byNode, wall, agreed := w.vote()
	for _, other := range byNode {
		if !agreed && distance(other, now) < distance(wall, now) {
			wall = other
		}
	}
	return wall, agreed
}

// assess learns the number of nodes from st. It adds their clock offsets to st, and a problem for each outlier.
func (w *wallClocks) assess(st *status.Cluster) {
	w.mu.Lock()
	w.nodes = len(st.Nodes)
	w.mu.Unlock()
	byNode, wall, agreed := w.vote()
	reference := "most nodes"
	if !agreed {
		wall, reference = byNode[w.self], w.self+", and no majority agrees on the time"
	}
	for i := range st.Nodes {
		n := &st.Nodes[i]
		if at, known := byNode[n.Node]; known && n.Reachable {
			n.ClockOffset = at - wall
		}
		if distance(n.ClockOffset, 0) > clock.Tolerance {
			st.Problems = append(st.Problems, fmt.Sprintf("the clock of %s is %s that of %s", n.Node, offsetText(n.ClockOffset), reference))
		}
	}
	if agreed && distance(st.TimeOffset, 0) > clock.Tolerance {
		st.Problems = append(st.Problems, fmt.Sprintf("the broker time is %s the nodes' clocks; if those are correct, run 'broker clock reset'", offsetText(st.TimeOffset)))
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
