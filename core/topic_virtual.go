package core

import "slices"

// VirtualBindings returns the bindings that a queue gets because its name matches a rule in Options.VirtualTopics.
//
// Declare creates these bindings with the queue. A frontend should bind them again when a client subscribes, for two
// reasons:
//   - The queue may have been created before the rule was added.
//   - A binding copies only topics that its creators may read, and binding again adds this client as a creator.
func (c *Client) VirtualBindings(queue string) []Binding { return c.appendVirtualBindings(nil, queue) }

// ApplyVirtualDefaults sets the defaults for a new queue that consumes a virtual topic, and ignores other queues. Such
// a queue drops its oldest messages when it is full, so that an absent consumer cannot block publishers.
//
// A frontend calls ApplyVirtualDefaults before it applies the operator's and the client's settings.
func (c *Client) ApplyVirtualDefaults(queue string, cfg *QueueConfig) {
	if len(c.VirtualBindings(queue)) > 0 {
		cfg.Overflow = OverflowDropOldest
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
