package node

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/configs"
)

// fullBodyLimit is the lowest memory limit that allows bodies of core.MaxBodyBytes. The store holds about a dozen copies
// of the largest messages at a time, in its log, tables and compactions.
const fullBodyLimit = 512 << 20

// maxBodyBytes returns max_message_size, or less on a node with little memory.
func maxBodyBytes(c configs.Config) int64 {
	if limit := memoryLimit(c.Node); limit < fullBodyLimit {
		return min(c.MaxMessageSize, limit/64)
	}
	return c.MaxMessageSize
}

// checkMessageSizes rejects each max_message_size that a lower limit of the node would override. The default of the
// top-level key adapts to the memory limit instead.
func checkMessageSizes(c configs.Config) error {
	limit, remedy := maxBodyBytes(c), "the top-level max_message_size"
	if limit < c.MaxMessageSize {
		remedy = "node.memory_limit to 512MiB"
	}
	var errs []error
	check := func(parent string, size *int64) {
		if size != nil && *size > limit {
			errs = append(errs, fmt.Errorf("%smax_message_size: %d bytes exceeds the node's limit of %d: lower it, or raise %s", parent, *size, limit, remedy))
		}
	}
	if c.MaxMessageSize < configs.DefaultProtocols().MaxMessageSize {
		check("", &c.MaxMessageSize)
	}
	for _, q := range c.Queues {
		check("queues."+q.Name+".", q.MaxMessageSize)
	}
	for i, p := range c.Policies {
		check(fmt.Sprintf("policies[%d].", i), p.MaxMessageSize)
	}
	return errors.Join(errs...)
}
