// Package connlimit limits open connections, in total and per client address. At the limit, an existing connection can
// be evicted to make room for a new one. This prevents clients that never log in from using up all the connections.
package connlimit

import (
	"container/heap"
	"container/list"
	"errors"
	"net"
	"net/netip"
	"sync"
)

// Errors returned by [Table.Admit].
var (
	ErrFull       = errors.New("too many connections")
	ErrPerAddress = errors.New("too many connections from one address")
)

// Table counts connections. Set its limits before the first use; 0 means no limit. It is safe for concurrent use.
type Table struct {
	Max        int
	PerAddress int // all IPv6 addresses in a /64 count as one address
	// OnlyEvictOthers allows a new connection to evict only connections from other client addresses. If the table is
	// full and the connection chosen for eviction comes from the same address as the new one, Admit refuses the new
	// connection instead.
	OnlyEvictOthers bool

	mu        sync.Mutex
	open      int
	sequence  uint64
	addresses map[netip.Addr]*address
	ranking   ranking
}

// address holds the connections from one client address.
type address struct {
	ip        netip.Addr
	open      int
	evictable list.List // connections that may be evicted, as *Slot values, oldest first
	weight    int64     // sum of the weights of the evictable connections
	rank      int       // index in Table.ranking, if there are evictable connections
}

// Slot is one connection's entry in a [Table]. It must not be copied or admitted twice.
type Slot struct {
	address *address      // nil unless the connection is in the table
	element *list.Element // nil unless the connection is evictable
	since   uint64        // value of Table.sequence when the connection became evictable; lower is older
	weight  int64         // see Table.SetWeight
	conn    Evicter
}

// An Evicter is a connection that can be closed to make room for another.
type Evicter interface {
	// Evict closes the connection without blocking. Its slot has already been released.
	Evict()
}

// Admit adds a connection to the table. The connection may be evicted until [Table.SetEvictable] protects it.
//
// If the table is full, Admit makes room. It picks the address with the most evictable connections and evicts that
// address's oldest evictable connection.
func (t *Table) Admit(s *Slot, remote net.Addr, conn Evicter) error {
	victim, err := t.admit(s, AddressOf(remote), conn)
	if victim != nil {
		victim.conn.Evict()
	}
	return err
}

func (t *Table) admit(s *Slot, ip netip.Addr, conn Evicter) (victim *Slot, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := t.addresses[ip]
	if a == nil {
		a = &address{ip: ip}
	}
	if t.PerAddress > 0 && a.open >= t.PerAddress {
		return nil, ErrPerAddress
	}
	if t.Max > 0 && t.open >= t.Max {
		if len(t.ranking) == 0 {
			return nil, ErrFull
		}
		from := t.ranking[0]
		if a.weight == from.weight {
			// If the new connection's address has as many evictable connections as the top-ranked address, evict from
			// the new connection's address.
			from = a
		}
		if from == a && t.OnlyEvictOthers {
			return nil, ErrFull
		}
		victim = from.victim()
		t.releaseLocked(victim)
	}
	if t.addresses == nil {
		t.addresses = make(map[netip.Addr]*address)
	}
	t.addresses[ip] = a
	s.address = a
	s.conn = conn
	s.weight = 1
	t.open++
	a.open++
	t.setEvictableLocked(s, true)
	return victim, nil
}

// EvictOne evicts a connection even if the table is not full. It returns false if none is evictable.
func (t *Table) EvictOne() bool {
	t.mu.Lock()
	if len(t.ranking) == 0 {
		t.mu.Unlock()
		return false
	}
	victim := t.ranking[0].victim()
	t.releaseLocked(victim)
	t.mu.Unlock()
	victim.conn.Evict()
	return true
}

// SetEvictable sets whether a connection may be evicted. It does nothing if the slot is not in the table.
func (t *Table) SetEvictable(s *Slot, evictable bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setEvictableLocked(s, evictable)
}

func (t *Table) setEvictableLocked(s *Slot, evictable bool) {
	a := s.address
	if a == nil || evictable == (s.element != nil) {
		return
	}
	if a.evictable.Len() > 0 {
		heap.Remove(&t.ranking, a.rank)
	}
	if evictable {
		t.sequence++
		s.element = a.evictable.PushBack(s)
		s.since = t.sequence
		a.weight += s.weight
	} else {
		a.evictable.Remove(s.element)
		s.element = nil
		a.weight -= s.weight
	}
	if a.evictable.Len() > 0 {
		heap.Push(&t.ranking, a)
	}
}

// SetWeight makes an evictable connection count as n connections when a victim is chosen. It does not affect the limits.
func (t *Table) SetWeight(s *Slot, n int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.element != nil {
		s.address.weight += n - s.weight
		s.weight = n
		heap.Fix(&t.ranking, s.address.rank)
	}
}

// Release removes a connection. It does nothing if the slot is not in the table.
func (t *Table) Release(s *Slot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.releaseLocked(s)
}

func (t *Table) releaseLocked(s *Slot) {
	a := s.address
	if a == nil {
		return
	}
	t.setEvictableLocked(s, false)
	s.address = nil
	t.open--
	a.open--
	if a.open == 0 {
		delete(t.addresses, a.ip)
	}
}

func (a *address) oldest() *Slot { return a.evictable.Front().Value.(*Slot) }

// victim returns the heaviest of the address's 16 oldest evictable connections, and among equals the oldest.
func (a *address) victim() *Slot {
	victim := a.oldest()
	for e, n := a.evictable.Front(), 0; e != nil && n < 16; e, n = e.Next(), n+1 {
		if s := e.Value.(*Slot); s.weight > victim.weight {
			victim = s
		}
	}
	return victim
}

// AddressOf returns the address under which a client's connections are counted. One IPv6 host usually controls a whole
// /64 network, so all addresses in that network count as one.
func AddressOf(remote net.Addr) netip.Addr {
	tcp, _ := remote.(*net.TCPAddr)
	ip := tcp.AddrPort().Addr().Unmap()
	if ip.Is6() {
		return netip.PrefixFrom(ip, 64).Masked().Addr()
	}
	return ip
}

// ranking is a heap of the client addresses that have evictable connections. The next connection to evict belongs to
// the address at the top.
type ranking []*address

func (r ranking) Len() int { return len(r) }

func (r ranking) Less(i, j int) bool {
	if a, b := r[i].weight, r[j].weight; a != b {
		return a > b
	}
	return r[i].oldest().since < r[j].oldest().since
}

func (r ranking) Swap(i, j int) {
	r[i], r[j] = r[j], r[i]
	r[i].rank, r[j].rank = i, j
}

func (r *ranking) Push(x any) {
	a := x.(*address)
	a.rank = len(*r)
	*r = append(*r, a)
}

func (r *ranking) Pop() any {
	last := len(*r) - 1
	a := (*r)[last]
	(*r)[last] = nil
	*r = (*r)[:last]
	return a
}
