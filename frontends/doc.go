// Package frontends provides network helpers for protocol frontends: a [Listener] that limits and drains
// connections, socket inspection and rate-limited logging.
//
// Each protocol is a subpackage that translates requests into core operations. A frontend never imports
// another frontend.
package frontends

import (
	"context"
	"net"
)

// Frontend speaks one protocol.
type Frontend interface {
	// Name is what --frontends calls it, such as "sqs".
	Name() string
	// Serve accepts connections on ln until ctx is done. Then it drains: it
	// stops accepting, lets requests in flight have their answers, closes every
	// connection and returns nil. It takes at most MaxDrain for that, closes ln,
	// and returns an error only if ln fails while ctx is not done. A frontend
	// serves several listeners at once by several calls.
	Serve(ctx context.Context, ln net.Listener) error
}
