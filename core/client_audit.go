package core

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
)

// A denial is an ErrForbidden that names the missing permission.
type denial struct {
	user     string
	kind     string // "queue" or "topic"
	verb     access.Verb
	resource string
}

func (d *denial) Error() string {
	return fmt.Sprintf("%v: user %q, %s %q", ErrForbidden, d.user, d.kind, d.resource)
}

func (*denial) Unwrap() error { return ErrForbidden }

// action returns the action name for the audit log, such as "queue.write". If the operation needed several permissions,
// the name reflects the strongest one.
func (d *denial) action() string {
	switch {
	case d.verb&access.Manage != 0:
		return d.kind + ".manage"
	case d.verb&access.Write != 0:
		return d.kind + ".write"
	case d.verb&access.Read != 0:
		return d.kind + ".read"
	}
	return d.kind + ".access"
}

// Audit lets a frontend write an audit log entry for an event that the core does not see. The entry includes the
// client's user, protocol and address.
//
// Audit does nothing for a client that acts as the broker itself (Principal.Broker). The admin API uses such a client,
// and writes its audit log entries without this method.
func (c *Client) Audit(kind audit.Kind, action, resource string) {
	if p := &c.principal; !p.Broker {
		c.engine.audit.Record(audit.Entry{
			Kind: kind, Protocol: p.Protocol, User: p.Name, Remote: p.Remote, Action: action, Resource: resource,
		})
	}
}

// auditDenial writes an audit log entry if err reports a missing permission. It returns err unchanged.
func (c *Client) auditDenial(err error) error {
	if d, ok := errors.AsType[*denial](err); ok {
		c.Audit(audit.Denied, d.action(), d.resource)
	}
	return err
}

// auditChange writes an audit log entry for a change to a queue. It skips the internal queues of frontends. Call it
// before waiting for the change to commit. If the client stops waiting, the change still takes effect and must still be
// logged.
func (c *Client) auditChange(action, queue string) {
	if !c.ReservedQueue(queue) {
		c.Audit(audit.Changed, action, queue)
	}
}
