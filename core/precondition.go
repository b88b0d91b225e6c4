package core

// A Precondition can refuse a change by returning an error. Its argument is the Queue, Binding or NamedSchedule that would
// be changed, or nil if the change would create it. It runs under a lock, so it must not call the engine.
type Precondition func(current any) error

// If returns a client for the same principal that checks p atomically with each change. That applies to Configure, Delete,
// DeleteIf, Bind, Unbind, PutSchedule and RemoveSchedule, and only on the home shard. A nil p accepts every change.
func (c *Client) If(p Precondition) *Client {
	if p == nil && c.precondition == nil {
		return c
	}
	return &Client{Done: c.Done, engine: c.engine, principal: c.principal, imported: c.imported, precondition: p}
}

// CheckPrecondition applies the precondition of [Client.If], if there is one. A Router needs it for a change that it
// decides itself.
func (c *Client) CheckPrecondition(current any) error {
	if c.precondition == nil {
		return nil
	}
	return c.precondition(current)
}

// checkBinding is CheckPrecondition for a binding, which is nil if it does not exist.
func (c *Client) checkBinding(b *binding) error {
	if b == nil || c.precondition == nil { // the second test saves an allocation
		return c.CheckPrecondition(nil)
	}
	return c.precondition(b.Binding)
}
