// Package frontends provides network helpers for protocol frontends: a [Listener] that limits and drains
// connections, socket inspection and rate-limited logging.
//
// Its subpackages are the protocols, the admin API, bridges and triggers. A protocol's server translates requests into
// core operations, and never imports another server.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package frontends
