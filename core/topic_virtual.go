package core

import (
	"slices"

	"github.com/leasemq/broker/core/settings"
)

// VirtualBindings returns the bindings that a queue gets because its name matches a rule in Options.VirtualTopics.
//
// Declare creates these bindings together with the queue. A frontend should still pass them to Bind whenever a client
// subscribes, because the queue may be older than the rule.
//
// Calling Bind also records the client as one of the binding's creators. The queue gets messages only from topics that
// the creators may read.
func (c *Client) VirtualBindings(queue string) []Binding { return c.appendVirtualBindings(nil, queue) }

// ApplyVirtualDefaults keeps an absent consumer of a virtual topic from blocking publishers. If the new queue consumes
// a virtual topic, its default overflow policy becomes settings.OverflowDropOldest. Otherwise, cfg is unchanged.
//
// A frontend calls ApplyVirtualDefaults before applying the operator's and the client's settings.
func (c *Client) ApplyVirtualDefaults(queue string, cfg *settings.QueueConfig) {
	if len(c.VirtualBindings(queue)) > 0 {
		cfg.Overflow = settings.OverflowDropOldest
		cfg.SaveDefaults()
	}
}

func (c *Client) appendVirtualBindings(bindings []Binding, queue string) []Binding {
	for _, rule := range c.engine.virtualTopics {
		filter := rule.Filter(queue)
		known := slices.ContainsFunc(bindings, func(b Binding) bool { return b.Filter == filter })
		if filter != "" && !known && !c.ReservedQueue(queue) {
			bindings = append(slices.Clip(bindings), Binding{Filter: filter, Queue: queue})
		}
	}
	return bindings
}
