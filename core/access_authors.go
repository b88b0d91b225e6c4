package core

import (
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Authors names the users whose permissions limit the rules and bindings of one queue. A rule or binding without an entry
// is the operator's.
type Authors struct {
	// Creator is the user who pays for the queue. It is empty for the operator or an anonymous client.
	Creator  string
	Rules    map[settings.Destination]*access.User // who chose each forwarding target and the dead-letter queue
	Bindings map[string][]access.User              // 1 to MaxBindingUsers users for each topic filter
}

// Authors returns the authors of a queue on the home shard. The users must not be modified.
func (e *Engine) Authors(name string) (Authors, error) {
	a := Authors{Rules: map[settings.Destination]*access.User{}, Bindings: map[string][]access.User{}}
	if err := e.bindings.awaitLoaded(); err != nil {
		return a, err
	}
	err := e.withQueue(name, func(q *queue) error {
		if q.rec.Creator != nil {
			a.Creator = *q.rec.Creator
		}
		for _, g := range q.rec.Grants {
			a.Rules[g.To] = &g.By
		}
		for _, b := range e.bindings.list(q.id) {
			if b.users != nil {
				a.Bindings[b.Filter] = b.users
			}
		}
		return nil
	})
	return a, err
}

// Importer returns an operator's client that recreates one queue on the home shard. The rules and bindings that it adds get
// the given authors, who need not exist or have any permission yet.
//
// A dead-letter queue cannot refuse this client, because an import changes queues in no particular order. Call
// [Engine.CheckDeadLetterSource] first.
func (e *Engine) Importer(a Authors) *Client {
	return &Client{engine: e, principal: Principal{Broker: true, Operator: true}, imported: &a}
}

// CheckDeadLetterSource returns ErrDeadLetterQueue if the named queue, once it has the configuration cfg, would not accept
// dead letters from source.
func (e *Engine) CheckDeadLetterSource(name string, cfg settings.QueueConfig, source string) error {
	return e.checkDeadLetterSource(name, e.resolver.resolve(&record.Queue{Name: name, Config: &cfg}).Config, source)
}

// ruleAuthor returns the user to record for a destination that c chooses, or nil for the operator.
func (c *Client) ruleAuthor(to settings.Destination) *access.User {
	if c.imported != nil {
		return c.imported.Rules[to]
	}
	return c.User()
}

// bindingAuthors returns the users to record for a binding that c creates, or nil for the operator.
func (c *Client) bindingAuthors(filter string) []access.User {
	if c.imported != nil {
		return c.imported.Bindings[filter]
	}
	if user := c.User(); user != nil {
		return []access.User{*user}
	}
	return nil
}
