package clustertest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

// Faults holds the probability of each fault per request, in percent.
type Faults struct {
	LoseRequest       int // the request never arrives
	LateCommit        int // the request arrives late, possibly after the sender timed out
	LoseResponse      int // the request is processed, but the response is lost
	DuplicateResponse int // the response is delivered twice
	Refuse            int // the log rejects the request, as if it were full
	SlowTail          int // a reader sees the record much later
}

// Server is an in-memory replication log.
type Server struct {
	// Timeout is how long a request waits for a response.
	Timeout time.Duration
	// Instant turns off the network latency. Set it if a mutex can be held during a commit, because fake time stops while a
	// goroutine waits for a mutex.
	Instant bool

	mu       sync.Mutex
	rng      *rand.Rand
	entries  []entry // all records from sequence 1, including trimmed ones
	trimmed  uint64  // highest trimmed sequence number
	conns    []*Conn
	electing time.Time // the log has no leader until this time
	fenced   int       // number of requests delayed by Hold and then rejected after a failover
	maxBytes uint64    // capacity; 0 means unlimited
	bytes    uint64
	full     int // requests rejected because the log was full
	onTrim   func(c *Conn, to uint64)
}

type entry struct {
	data []byte
	at   time.Time
	by   *Conn
}

// Conn is one process's connection to the log. It implements cluster.Log.
type Conn struct {
	server   *Server
	gate     *Gate
	faults   Faults
	appended chan struct{} // signals a new record; capacity 1

	partitionedUntil time.Time // all traffic is blocked until this time
	holding          bool      // if true, requests are delayed until another node becomes the primary
	held             []*request
	responseDelay    time.Duration // added to the latency of each response to an append
	arrived          time.Time     // scheduled arrival time of the latest request
	inTransit        []*request    // requests in transit, delivered in order
}

type request struct {
	prev    uint64
	records [][]byte
	sent    time.Time
	respond func(first uint64, err error)
}

// NewServer returns an empty log.
func NewServer(rng *rand.Rand, timeout time.Duration) *Server {
	return &Server{rng: rng, Timeout: timeout}
}

// Connect returns a connection for the simulated process that g controls.
func (s *Server) Connect(g *Gate, f Faults) *Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &Conn{server: s, gate: g, faults: f, appended: make(chan struct{}, 1)}
	s.conns = append(s.conns, c)
	return c
}

// Disconnect removes the connection of a process that has exited.
func (s *Server) Disconnect(c *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, other := range s.conns {
		if other == c {
			s.conns = append(s.conns[:i], s.conns[i+1:]...)
			return
		}
	}
}

// Elect simulates an election that leaves the log without a leader for d.
func (s *Server) Elect(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.electing = time.Now().Add(d)
}

// Partition blocks all traffic between the process and the log for d.
func (c *Conn) Partition(d time.Duration) {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	c.partitionedUntil = time.Now().Add(d)
}

// Hold delays the process's requests until another node begins an epoch, and then delivers them all at once.
func (c *Conn) Hold() {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	c.holding = true
}

// DelayResponses makes the responses to the process's appends arrive later by d. The records are stored without delay.
func (c *Conn) DelayResponses(d time.Duration) {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	c.responseDelay = d
}

// Heal ends all faults on the log and its current connections. Held requests are dropped.
func (s *Server) Heal() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.electing = time.Time{}
	for _, c := range s.conns {
		c.partitionedUntil = time.Time{}
		c.holding = false
		c.held = nil
		c.faults = Faults{}
	}
	s.announceLocked()
}

// Regress drops the last n records, as if the log's disks had ignored fsync.
func (s *Server) Regress(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := max(int(s.trimmed), len(s.entries)-n)
	for _, e := range s.entries[last:] {
		s.bytes -= entryBytes(e.data)
	}
	s.entries = s.entries[:last]
}

// Forge appends data unconditionally, like a misbehaving writer, and returns its sequence number.
func (s *Server) Forge(data []byte) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.entries = append(s.entries, entry{data: data, at: time.Now()})
	s.bytes += entryBytes(data)
	s.announceLocked()
	return uint64(len(s.entries))
}

// Last returns the sequence number of the newest record.
func (s *Server) Last() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return uint64(len(s.entries))
}

// Records returns all stored records, including trimmed ones.
func (s *Server) Records() [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out [][]byte
	for _, e := range s.entries {
		out = append(out, e.data)
	}
	return out
}

func (s *Server) announceLocked() {
	for _, c := range s.conns {
		wait.Signal(c.appended)
	}
}

// storeLocked appends the request's records. As in the real log, the append fails if r.prev is not the log's last
// sequence number.
func (s *Server) storeLocked(c *Conn, r *request) (first uint64, err error) {
	last := uint64(len(s.entries))
	if r.prev != last {
		return 0, &cluster.WrongLastError{Last: last}
	}
	size := uint64(0)
	for _, data := range r.records {
		size += entryBytes(data)
	}
	if s.maxBytes > 0 && s.bytes+size > s.maxBytes {
		s.full++
		return 0, cluster.ErrRefused
	}
	s.bytes += size
	now := time.Now()
	for _, data := range r.records {
		s.entries = append(s.entries, entry{data: data, at: now, by: c})
	}
	s.announceLocked()
	if len(r.records[0]) > 1 && cluster.Kind(r.records[0][1]) == cluster.KindEpoch {
		s.releaseLocked(c)
	}
	return last + 1, nil
}

// entryBytes returns the log space that a record uses.
func entryBytes(data []byte) uint64 { return uint64(len(data)) + cluster.EntryOverhead/2 }

// SetMaxBytes sets the log's capacity.
func (s *Server) SetMaxBytes(bytes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.maxBytes = bytes
}

// releaseLocked delivers the requests that Hold has delayed. It runs when a new primary appends its epoch record, so
// the delayed requests arrive right after the failover. promoted is the new primary's connection. Any requests that are
// held on that connection stay held.
func (s *Server) releaseLocked(promoted *Conn) {
	for _, c := range s.conns {
		if c == promoted || !c.holding {
			continue
		}
		held := c.held
		c.held = nil
		c.holding = false
		for _, r := range held {
			first, err := s.storeLocked(c, r)
			if err != nil {
				s.fenced++
			}
			c.respondLocked(r, first, err)
		}
	}
}

// Generation implements cluster.Log.
func (c *Conn) Generation() uint32 { return 1 }

// Info implements cluster.Log.
func (c *Conn) Info(ctx context.Context) (cluster.LogInfo, error) {
	if err := c.roundTrip(ctx); err != nil {
		return cluster.LogInfo{}, err
	}
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	return cluster.LogInfo{
		First:    s.trimmed + 1,
		Last:     uint64(len(s.entries)),
		Bytes:    s.bytes,
		MaxBytes: s.maxBytes,
	}, nil
}

// Append implements cluster.Log.
func (c *Conn) Append(prev uint64, data []byte, done func(seq uint64, err error)) {
	if c.gate.Pass() != nil {
		return
	}
	c.send(&request{prev: prev, records: [][]byte{data}, respond: func(seq uint64, err error) {
		if c.gate.Pass() == nil {
			done(seq, err)
		}
	}})
}

// AppendAtomic implements cluster.Log.
func (c *Conn) AppendAtomic(ctx context.Context, prev uint64, records [][]byte) (uint64, error) {
	if err := c.gate.Pass(); err != nil {
		return 0, err
	}
	type response struct {
		first uint64
		err   error
	}
	got := make(chan response, 1)
	c.send(&request{prev: prev, records: records, respond: func(first uint64, err error) {
		select {
		case got <- response{first, err}:
		default: // only the first response counts
		}
	}})
	select {
	case a := <-got:
		if err := c.gate.Pass(); err != nil {
			return 0, err
		}
		return a.first, a.err
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: %w", cluster.ErrUnknown, ctx.Err())
	}
}

// chance returns true with the given probability.
func (s *Server) chance(percent int) bool { return percent > 0 && s.rng.IntN(100) < percent }

// delay returns a random network latency.
func (s *Server) delay() time.Duration {
	if s.Instant {
		return 0
	}
	return time.Duration(int64(time.Millisecond)/2 + s.rng.Int64N(int64(5*time.Millisecond)))
}

func (c *Conn) send(r *request) {
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	r.sent = time.Now()
	delay := s.delay()
	switch {
	case s.chance(c.faults.LoseRequest):
		c.scheduleTimeoutLocked(r)
		return
	case s.chance(c.faults.LateCommit):
		c.scheduleTimeoutLocked(r)
		delay = s.Timeout/2 + time.Duration(s.rng.Int64N(int64(3*s.Timeout)))
		time.AfterFunc(delay, func() { c.arrive(r) })
		return
	}
	at := r.sent.Add(delay)
	if !at.After(c.arrived) && !s.Instant {
		at = c.arrived.Add(time.Nanosecond)
	}
	c.arrived = at
	c.inTransit = append(c.inTransit, r)
	time.AfterFunc(at.Sub(r.sent), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		next := c.inTransit[0]
		c.inTransit = c.inTransit[1:]
		c.arriveLocked(next)
	})
}

// scheduleTimeoutLocked fails r with ErrUnknown when its timeout expires.
func (c *Conn) scheduleTimeoutLocked(r *request) {
	time.AfterFunc(time.Until(r.sent.Add(c.server.Timeout)), func() { r.respond(0, cluster.ErrUnknown) })
}

func (c *Conn) arrive(r *request) {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	c.arriveLocked(r)
}

func (c *Conn) arriveLocked(r *request) {
	s := c.server
	now := time.Now()
	until := c.partitionedUntil
	if s.electing.After(until) {
		until = s.electing
	}
	switch {
	case c.holding:
		c.scheduleTimeoutLocked(r)
		c.held = append(c.held, r)
	case until.After(now):
		c.scheduleTimeoutLocked(r)
		if s.rng.IntN(2) == 0 {
			// Half of the requests that arrive during an outage are not lost. They reach the log once the outage ends.
			time.AfterFunc(until.Sub(now)+s.delay(), func() { c.arrive(r) })
		}
	case s.chance(c.faults.Refuse):
		c.respondLocked(r, 0, cluster.ErrRefused)
	default:
		first, err := s.storeLocked(c, r)
		c.respondLocked(r, first, err)
	}
}

func (c *Conn) respondLocked(r *request, first uint64, err error) {
	s := c.server
	if s.chance(c.faults.LoseResponse) {
		c.scheduleTimeoutLocked(r)
		return
	}
	times := 1
	if s.chance(c.faults.DuplicateResponse) {
		times = 2
	}
	for range times {
		time.AfterFunc(s.delay()+c.responseDelay, func() {
			s.mu.Lock()
			lost := c.partitionedUntil.After(time.Now())
			if lost {
				c.scheduleTimeoutLocked(r)
			}
			s.mu.Unlock()
			if !lost {
				r.respond(first, err)
			}
		})
	}
}

// roundTrip simulates the latency and failures of a request and its response.
func (c *Conn) roundTrip(ctx context.Context) error {
	if err := c.gate.Pass(); err != nil {
		return err
	}
	s := c.server
	s.mu.Lock()
	delay := s.delay()
	lost := c.partitionedUntil.After(time.Now()) || s.electing.After(time.Now())
	s.mu.Unlock()
	if lost {
		delay = s.Timeout
	}
	if err := wait.Sleep(ctx, delay); err != nil {
		return err
	}
	if lost {
		return cluster.ErrUnknown
	}
	return c.gate.Pass()
}

// Read implements cluster.Log.
func (c *Conn) Read(ctx context.Context, from, to uint64, visit func(cluster.Entry) error) error {
	if err := c.roundTrip(ctx); err != nil {
		return err
	}
	for seq := from; seq <= to; seq++ {
		e, _, err := c.at(seq)
		if err != nil {
			return err
		}
		if e.data == nil {
			return fmt.Errorf("record %d of %d: %w", seq, to, cluster.ErrUnknown)
		}
		if err := visit(cluster.Entry{Seq: seq, Data: e.data}); err != nil {
			return err
		}
	}
	return nil
}

// at returns the record at seq, and how much longer readers must wait before they may see it. If the record is not
// available yet, the returned entry has nil data.
func (c *Conn) at(seq uint64) (e entry, wait time.Duration, err error) {
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if seq <= s.trimmed {
		return entry{}, 0, cluster.ErrTrimmed
	}
	now := time.Now()
	if c.partitionedUntil.After(now) {
		return entry{}, c.partitionedUntil.Sub(now), nil
	}
	if seq > uint64(len(s.entries)) {
		return entry{}, 0, nil
	}
	e = s.entries[seq-1]
	seen := e.at.Add(s.delay())
	if s.chance(c.faults.SlowTail) {
		seen = seen.Add(s.Timeout / 4)
	}
	return e, seen.Sub(now), nil
}

// Tail implements cluster.Log.
func (c *Conn) Tail(ctx context.Context, from uint64, visit func(cluster.Entry) error) error {
	for {
		if err := c.gate.Pass(); err != nil {
			return err
		}
		e, delay, err := c.at(from)
		if err != nil {
			return err
		}
		if delay > 0 {
			if err := wait.Sleep(ctx, delay); err != nil {
				return err
			}
			if err := c.gate.Pass(); err != nil {
				return err
			}
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case e.data != nil:
			if err := visit(cluster.Entry{Seq: from, Data: e.data}); err != nil {
				return err
			}
			from++
		case delay <= 0:
			select {
			case <-c.appended:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

// Trim implements cluster.Log.
func (c *Conn) Trim(ctx context.Context, seq uint64) error {
	if err := c.roundTrip(ctx); err != nil {
		return err
	}
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.onTrim != nil {
		s.onTrim(c, seq)
	}
	for s.trimmed < min(seq, uint64(len(s.entries))) {
		s.bytes -= entryBytes(s.entries[s.trimmed].data)
		s.trimmed++
	}
	return nil
}
