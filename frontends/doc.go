// Package frontends provides network helpers for protocol frontends: a [Listener] that limits and drains
// connections, socket inspection and rate-limited logging.
//
// Each protocol is a subpackage that translates requests into core operations. A frontend never imports
// another frontend.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package frontends
