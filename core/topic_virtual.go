package core

import "slices"

// VirtualBindings returns the bindings that a queue gets because of its name; see Options.VirtualTopics.
//
// Declare creates them with the queue. A frontend should also bind them when a client subscribes to the queue, because
// the queue may be older than the rule, and because a binding collects only the topics that its users may read.
func (c *Client) VirtualBindings(queue string) []Binding { return c.appendVirtualBindings(nil, queue) }

// ApplyVirtualDefaults makes a new consumer queue of a virtual topic drop its oldest messages when it is full, so that
// an absent consumer cannot block the topic. It ignores other queues. A frontend calls it before applying the settings
// of the operator and the client.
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
