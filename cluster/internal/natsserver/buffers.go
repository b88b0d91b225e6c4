package natsserver

import (
	"crypto/tls"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	// minBufferBytes is several times what a primary and a catch-up have in flight. A replica that a quorum waits for
	// therefore never overflows.
	minBufferBytes = 8 << 20
	maxBufferBytes = 64 << 20
	// catchUpBytes limits the records in flight to replicas that copy the stream. They share a connection with new Raft
	// entries and pings, which the default of 64 MiB would delay by half a minute at 20 Mbit/s.
	catchUpBytes = 1 << 20
	// entryOverhead is the approximate memory of a queued Raft entry without its data.
	entryOverhead = 256
)

// bufferBytes returns the size limit of one queue.
func (o *Options) bufferBytes() int64 {
	return min(max(o.MemoryLimit/32, minBufferBytes), maxBufferBytes)
}

// limitBuffers bounds the buffers for which NATS has no setting. What they cannot hold is lost as if on the network, and
// Raft sends it again later.
func (v *supervisor) limitBuffers(groups map[string]server.RaftzGroup) {
	limit := v.s.o.bufferBytes()
	inboxes := map[server.RaftNode]*inbox{}
	for name, g := range groups {
		node := v.s.raftNode(name)
		if node == nil || name == metaGroup {
			continue
		}
		in := v.inboxes[node]
		if in == nil {
			in = limitInbox(node, uint64(limit))
		}
		inboxes[node] = in
		in.setCopying(g.Paused)
		if node.Leader() {
			v.s.closeSlowRoutes(2 * limit)
		}
	}
	v.inboxes = inboxes
}

// queue gives access to a NATS ipQueue of pointers. Its consumer takes all elements at once, and they then no longer count.
type queue struct {
	mu           *sync.Mutex
	bytes, limit *uint64
	size         *func(element unsafe.Pointer) uint64 // called with mu held, before an element is added
	element      reflect.Type
}

// raftQueue returns the queue in the named field of a Raft node.
func raftQueue(node server.RaftNode, name string) queue {
	v := reflect.ValueOf(node).Elem().FieldByName(name)
	q := exposed(v)
	return queue{
		mu: field[sync.Mutex](q, "Mutex"), bytes: field[uint64](q, "sz"), limit: field[uint64](q, "msz"),
		size: field[func(unsafe.Pointer) uint64](q, "calc"), element: v.Elem().FieldByName("elts").Type().Elem().Elem(),
	}
}

// exposed returns the pointer in v, which may come from an unexported field.
func exposed(v reflect.Value) any {
	return reflect.NewAt(v.Type().Elem(), v.UnsafePointer()).Interface()
}

// measure makes the queue count its bytes, and drop new elements beyond the limit.
func (q queue) measure(limit uint64, size func(unsafe.Pointer) uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	*q.limit = limit
	*q.size = size
}

// inbox decides which of the leader's entries a replica accepts. They wait in memory at three points: to be written to the
// Raft log, to be applied to the stream, and for the replica to finish copying older records. Only the first may drop them.
type inbox struct {
	received, committed queue
	limit               uint64

	// received.mu guards these fields.
	copying   bool
	held      uint64 // bytes accepted while copying, in the current term
	term      uint64
	unapplied uint64 // bytes in the committed queue, when its lock was last free
}

// limitInbox limits the queue of received entries. The node's overlappedWAL measures that of committed ones.
func limitInbox(node server.RaftNode, limit uint64) *inbox {
	in := &inbox{received: raftQueue(node, "entry"), committed: raftQueue(node, "apply"), limit: limit}
	entries, _ := in.received.element.FieldByName("entries")
	term, _ := in.received.element.FieldByName("term")
	in.received.measure(limit, func(p unsafe.Pointer) uint64 {
		size := min(entryBytes(*(*[]*server.Entry)(unsafe.Add(p, entries.Offset))), limit)
		// A replica cannot finish copying unless it knows a leader.
		if !in.accept(*(*uint64)(unsafe.Add(p, term.Offset)), size) && !node.Leaderless() {
			return limit + 1
		}
		return size
	})
	return in
}

func entryBytes(entries []*server.Entry) uint64 {
	size := entryOverhead
	for _, e := range entries {
		size += len(e.Data)
	}
	return uint64(size)
}

// accept reports whether the later stages have room for an entry. The resulting silence causes no election, because a
// replica does not campaign while it has entries to apply. The caller must hold in.received.mu.
func (in *inbox) accept(term, size uint64) bool {
	// A new leader serves no copy until it has committed an entry, for which it may need this replica.
	if term > in.term || !in.copying {
		in.term = max(term, in.term)
		in.held = 0
	}
	in.held += size
	// A former leader holds this lock while it waits for its disk, which must not block the connection to the new leader.
	if in.committed.mu.TryLock() {
		in.unapplied = *in.committed.bytes
		in.committed.mu.Unlock()
	}
	return in.held <= 3*in.limit && in.unapplied <= in.limit
}

func (in *inbox) setCopying(copying bool) {
	in.received.mu.Lock()
	defer in.received.mu.Unlock()
	in.copying = copying
}

// releaseCache lets the garbage collector free the cache of a block that is complete and flushed. NATS pins the cache for
// 10 s if the block was read while it was being written, so memory would grow with the speed of a catch-up.
func releaseCache(block reflect.Value) {
	mu := field[sync.RWMutex](block.Interface(), "mu")
	mu.Lock()
	defer mu.Unlock()
	*field[unsafe.Pointer](block.Interface(), "cache") = nil
	exposed(block.Elem().FieldByName("ecache").Addr()).(interface{ Weaken() }).Weaken()
}

// closeSlowRoutes closes each connection to another server that has more than limit bytes waiting to be sent. NATS applies
// MaxPending only to clients, and a leader sends at the pace of its faster follower. The servers then reconnect.
func (s *Server) closeSlowRoutes(limit int64) {
	for _, route := range s.routeClients() {
		mu := field[sync.RWMutex](route, "mu")
		mu.Lock()
		conn := *field[net.Conn](route, "nc")
		pending := reflect.ValueOf(route).Elem().FieldByName("out").FieldByName("pb").Int()
		mu.Unlock()
		if secure, ok := conn.(*tls.Conn); ok {
			conn = secure.NetConn() // closing TLS would wait for the peer
		}
		if conn != nil && pending > limit && conn.Close() == nil {
			s.o.Logger.Warn("log replica cannot keep up; reconnecting",
				"remote", conn.RemoteAddr(), "pending_bytes", pending)
		}
	}
}

// routeTraffic keeps busy connections to other servers open. NATS closes one whose pings get no response for two intervals,
// even if they are only waiting behind records.
type routeTraffic struct {
	checkedAt time.Time
	received  map[any]int64 // number of messages, by route
}

// countAsPongs clears the outstanding pings of each route that has received a message since the previous check.
func (t *routeTraffic) countAsPongs(s *Server, now time.Time) {
	if now.Sub(t.checkedAt) < routePingInterval/4 {
		return
	}
	received := map[any]int64{}
	for _, route := range s.routeClients() {
		received[route] = atomic.LoadInt64(field[int64](route, "inMsgs"))
		if received[route] > t.received[route] {
			swapPings(route, 0)
		}
	}
	t.checkedAt = now
	t.received = received
}

// swapPings sets a route's number of outstanding pings, and returns the previous number.
func swapPings(route any, n int) (previous int) {
	mu := field[sync.RWMutex](route, "mu")
	mu.Lock()
	defer mu.Unlock()
	pings := field[int](exposed(reflect.ValueOf(route).Elem().FieldByName("ping").Addr()), "out")
	previous = *pings
	*pings = n
	return previous
}

// routeClients returns the NATS objects of all connections to other servers.
func (s *Server) routeClients() (routes []any) {
	ns := s.nats()
	mu := field[sync.RWMutex](ns, "mu")
	mu.RLock()
	defer mu.RUnlock()
	for _, name := range []string{"routes", "accRoutes"} {
		for _, group := range reflect.ValueOf(ns).Elem().FieldByName(name).Seq2() {
			for _, route := range group.Seq2() {
				if !route.IsNil() {
					routes = append(routes, exposed(route))
				}
			}
		}
	}
	return routes
}
