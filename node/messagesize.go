package node

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
)

// fullBodyLimit is the lowest memory limit that allows bodies of core.DefaultBodyBytes. The store holds about a dozen copies
// of the largest messages at a time, in its log, tables and compactions.
const fullBodyLimit = 512 << 20

const (
	// memoryPerBodyByte is the ratio of the memory limit to the largest body, below fullBodyLimit and above the default size.
	memoryPerBodyByte = 64
	// minBufferedBodies is how many of the largest bodies the replication log must hold.
	minBufferedBodies = 4
	minReceiveBuffers = 512 << 20
)

// receiveBufferBytes returns the total memory for large messages that are still being received.
func receiveBufferBytes(c configs.Config) int64 {
	return core.ScaleLimit(minReceiveBuffers, c.MaxMessageSize)
}

// checkLargeMessages rejects a max_message_size above the default unless the node has the resources for it. A witness
// needs none, because it sees messages only as small log records.
func checkLargeMessages(c configs.Config) error {
	if c.MaxMessageSize <= core.DefaultBodyBytes || c.Cluster.Witness {
		return nil
	}
	var errs []error
	need := func(key string, has, bodies int64) {
		const mib = 1 << 20
		if needs := bodies * c.MaxMessageSize; has < needs {
			errs = append(errs, fmt.Errorf("max_message_size: "+
				"%.4gMiB needs a %s of at least %dMiB, but the node has %dMiB: raise that, or lower max_message_size",
				float64(c.MaxMessageSize)/mib, key, (needs+mib-1)/mib, has/mib))
		}
	}
	need("node.memory_limit", MemoryLimit(c.Node), memoryPerBodyByte)
	need("cluster.log_size", c.Cluster.LogSize, minBufferedBodies)
	return errors.Join(errs...)
}

// maxBodyBytes returns max_message_size, or less on a node with little memory.
func maxBodyBytes(c configs.Config) int64 {
	if limit := MemoryLimit(c.Node); limit < fullBodyLimit {
		return min(c.MaxMessageSize, limit/memoryPerBodyByte)
	}
	return c.MaxMessageSize
}

// LargestMessageSize returns the highest max_message_size for which a node has enough memory.
func LargestMessageSize(c configs.Node) int64 {
	limit := MemoryLimit(c)
	if limit < fullBodyLimit {
		return limit / memoryPerBodyByte
	}
	return max(core.DefaultBodyBytes, limit/memoryPerBodyByte)
}

// checkMessageSizes rejects each max_message_size that a lower limit of the node would override. The default of the
// top-level key adapts to the memory limit instead.
func checkMessageSizes(c configs.Config) error {
	limit := maxBodyBytes(c)
	remedy := "the top-level max_message_size"
	if limit < c.MaxMessageSize {
		remedy = "node.memory_limit to 512MiB"
	}
	var errs []error
	check := func(parent string, size *int64) {
		if size != nil && *size > limit {
			errs = append(errs, fmt.Errorf("%smax_message_size: %d bytes exceeds the node's limit of %d: "+
				"lower it, or raise %s", parent, *size, limit, remedy))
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
