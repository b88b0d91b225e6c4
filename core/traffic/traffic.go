// Package traffic counts what clients do, in the same terms for every protocol. A node exports the counts of each
// frontend as the metrics broker_client_*.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package traffic

import "sync/atomic"

// Kind is something that is counted.
type Kind uint8

// A frontends.Listener counts sockets and bytes. The frontend counts the other kinds.
const (
	Opened   Kind = iota // sockets accepted
	Closed               // sockets closed
	BytesIn              // bytes read, after TLS decryption
	BytesOut             // bytes written, before TLS encryption

	Received     // messages that producers sent, whatever became of them
	Refused      // received messages that the broker did not accept
	Delivered    // messages sent to consumers, including redeliveries, but not browsed messages
	Acknowledged // deliveries that consumers acknowledged, or that needed no acknowledgement
	Rejected     // deliveries that consumers returned or gave up on
	Errors       // errors reported to clients

	Commits   // transactions committed
	Rollbacks // transactions that ended in any other way

	Stalls          // connections closed because the client stopped reading
	SlowSubscribers // connections closed because a subscription's buffer overflowed
	AckTimeouts     // connections closed by the acknowledgement timeout

	numKinds
)

// Counters holds the counts of one connection or one protocol. It is safe for concurrent use. The zero value is ready to
// use, and a nil *Counters counts nothing.
type Counters struct {
	// Total, if set, also gets everything that is added. Set it before the first use.
	Total *Counters

	counts [numKinds]atomic.Int64
}

// Add adds n to a count. It does not block or allocate.
func (c *Counters) Add(k Kind, n int) {
	for ; c != nil && n > 0; c = c.Total {
		c.counts[k].Add(int64(n))
	}
}

// AddOwn is like Add, but leaves Total unchanged. It is for traffic that another protocol's totals include.
func (c *Counters) AddOwn(k Kind, n int) {
	if c != nil && n > 0 {
		c.counts[k].Add(int64(n))
	}
}

// Settled counts n deliveries as Acknowledged, or else as Rejected.
func (c *Counters) Settled(acknowledged bool, n int) {
	if acknowledged {
		c.Add(Acknowledged, n)
	} else {
		c.Add(Rejected, n)
	}
}

// Load returns a count.
func (c *Counters) Load(k Kind) int64 {
	if c == nil {
		return 0
	}
	return c.counts[k].Load()
}

// Sockets returns the number of open sockets.
func (c *Counters) Sockets() int64 {
	closed := c.Load(Closed) // first, so that the result is never negative
	return c.Load(Opened) - closed
}
