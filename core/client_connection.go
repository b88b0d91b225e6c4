package core

import "sync/atomic"

// Connection is what the core knows of the network connection that a [Client] serves. It is safe for concurrent use.
type Connection struct {
	id          atomic.Uint64
	label       atomic.Pointer[string]
	onInterrupt func(error)
	interrupted atomic.Bool
}

// Connection returns the state of the client's connection.
func (c *Client) Connection() *Connection {
	if c.sharedConnection != nil {
		return c.sharedConnection
	}
	return &c.connection
}

// SetID records the ID under which operators see the connection. Call it before the first receive.
func (c *Connection) SetID(id uint64) { c.id.Store(id) }

// ID returns the value that was given to SetID, or 0.
func (c *Connection) ID() uint64 { return c.id.Load() }

// SetLabel records the client ID that operators see, for a protocol that has no Principal.ClientID. It grants no
// permission. Call it before the first publish or receive.
func (c *Connection) SetLabel(clientID string) { c.label.Store(&clientID) }

// Label returns the value that was given to SetLabel, or "".
func (c *Connection) Label() string {
	if label := c.label.Load(); label != nil {
		return *label
	}
	return ""
}

// OnInterrupt declares that the client serves a single connection, and registers the function that ends it. Call it
// before using the client.
//
// A sharded broker interrupts a client when it loses a shard that held the client's session leases or memory queues,
// or when the outcome of a publish is unknown. Publishes to other shards then fail, so that none is stored after a
// lost one. The function is called at most once and must not block.
func (c *Connection) OnInterrupt(end func(reason error)) { c.onInterrupt = end }

// Interrupt calls the function that was given to OnInterrupt, if any.
func (c *Connection) Interrupt(reason error) {
	if c.onInterrupt != nil && !c.interrupted.Swap(true) {
		c.onInterrupt(reason)
	}
}

// Interrupted reports whether Interrupt has ended the connection.
func (c *Connection) Interrupted() bool { return c.interrupted.Load() }
