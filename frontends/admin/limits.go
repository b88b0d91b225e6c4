package admin

import (
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// API limits.
const (
	maxSettingsBytes = 1 << 20 // size limit of a request body, except for publishing
	// maxResponseBytes limits the total size of the message bodies in a response. A response always includes at least
	// one available message, even if that message alone exceeds the limit.
	maxResponseBytes = 16 << 20
	maxQueues        = 1000 // queues per response
	maxMessages      = 100  // messages per request or response
	maxLargeBodies   = 8    // how many requests larger than maxSettingsBytes may run at once

	// largeBodyWait is how long a large request waits for its turn if maxLargeBodies others are already running.
	largeBodyWait = 10 * time.Second
)

// Compile-time check that the largest message body fits in a publish request as base64.
const _ = uint(adminapi.MaxPublishBytes - maxSettingsBytes - (core.DefaultBodyBytes+2)/3*4)

// publishBytes returns the size limit of a request that publishes or imports messages.
func (s *Server) publishBytes() int64 {
	return core.ScaleLimit(adminapi.MaxPublishBytes, s.options.MaxBodyBytes)
}
