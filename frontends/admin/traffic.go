package admin

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// trafficCounts holds those counts of a connection that have a rate.
type trafficCounts struct {
	id                                     uint64
	received, delivered, bytesIn, bytesOut int64
}

func countsOf(c Conn) trafficCounts {
	t := c.Traffic()
	return trafficCounts{
		c.ID(),
		t.Load(traffic.Received),
		t.Load(traffic.Delivered),
		t.Load(traffic.BytesIn),
		t.Load(traffic.BytesOut),
	}
}

type trafficSample struct {
	at     time.Time
	counts []trafficCounts // sorted by ID
}

// trafficMeter derives the rates of connections from periodic samples, so that rates cost nothing per message.
type trafficMeter struct {
	mu           sync.Mutex
	older, newer trafficSample
}

// sample records the counts of the connections, which must be sorted by ID. It takes none of their locks.
func (m *trafficMeter) sample(conns []Conn) {
	s := trafficSample{time.Now(), make([]trafficCounts, len(conns))}
	for i, c := range conns {
		s.counts[i] = countsOf(c)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.older = m.newer
	m.newer = s
}

func (m *trafficMeter) describe(c Conn) adminapi.ConnectionTraffic {
	m.mu.Lock()
	older := m.older
	m.mu.Unlock()
	var before trafficCounts
	since := time.UnixMilli(c.Since())
	byID := func(t trafficCounts, id uint64) int { return cmp.Compare(t.id, id) }
	if i, ok := slices.BinarySearchFunc(older.counts, c.ID(), byID); ok {
		before = older.counts[i]
		since = older.at
	}
	t := c.Traffic()
	now := countsOf(c)
	seconds := max(time.Since(since).Seconds(), 1)
	return adminapi.ConnectionTraffic{
		Received:      now.received,
		Delivered:     now.delivered,
		BytesIn:       now.bytesIn,
		BytesOut:      now.bytesOut,
		Refused:       t.Load(traffic.Refused),
		Acknowledged:  t.Load(traffic.Acknowledged),
		Rejected:      t.Load(traffic.Rejected),
		Errors:        t.Load(traffic.Errors),
		ReceivedRate:  float64(now.received-before.received) / seconds,
		DeliveredRate: float64(now.delivered-before.delivered) / seconds,
		BytesInRate:   float64(now.bytesIn-before.bytesIn) / seconds,
		BytesOutRate:  float64(now.bytesOut-before.bytesOut) / seconds,
	}
}
