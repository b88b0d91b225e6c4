package admin

import (
	"net/http"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// backend is a reference-counted handle to one engine. The server's engine can be replaced at any time (see SetEngine),
// so a request acquires a backend once and uses it until the request ends.
type backend struct {
	engine        *core.Engine
	client        *core.Client
	sessions      sessions
	setAttributes func(cfg *settings.QueueConfig, attributes map[string]string) error
	declared      DeclaredQueues // may be nil
	shards        Shards         // nil on a standalone node
	shardClient   *http.Client
	logFailure    func(*http.Request, error)
	problemLines  func(*backend) []string
	sampler       sampler
	states        stateCounter
	accepted      atomic.Int64 // messages that were published through this API
	exported      selection    // the queues that have Prometheus series
	scoreRange    atomic.Int32 // how many queues rankQueues scores at a time; 0 means scanPage

	// calls packs two values into one atomic integer:
	//   - The low bits count the requests that are using the engine.
	//   - The detachedFlag bit is set once SetEngine has replaced the engine.
	calls atomic.Int64
	idle  chan struct{} // closed once the engine has been replaced and its last request has finished
}

// detachedFlag marks a backend that SetEngine has replaced. It is a bit in backend.calls. The lower bits of that field
// count the active requests, and never overflow into the flag.
const detachedFlag = 1 << 32

// acquire registers a request that uses the engine. It returns false if SetEngine has replaced this backend.
func (a *backend) acquire() (ok bool) {
	for {
		n := a.calls.Load()
		if n >= detachedFlag {
			return false
		}
		if a.calls.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// release records that a request has finished using the engine.
func (a *backend) release() {
	if a.calls.Add(-1) == detachedFlag {
		close(a.idle)
	}
}

// detach makes all later calls to acquire fail.
func (a *backend) detach() {
	if a.calls.Add(detachedFlag) == detachedFlag {
		close(a.idle)
	}
}

// SetEngine sets the engine that handles new requests. With a nil engine, new requests are relayed to the primary; see
// Options.Primary.
//
// Requests in progress keep using the previous engine. The returned channel is closed when they have finished.
// SetEngine itself does not block, and is safe for concurrent use.
func (s *Server) SetEngine(engine *core.Engine) <-chan struct{} {
	var next *backend
	if engine != nil {
		next = &backend{
			engine:        engine,
			client:        engine.Client(core.Principal{Broker: true, Operator: true}),
			sampler:       sampler{sampledAt: time.Now(), accepted: s.frontendsAccepted()},
			sessions:      s.options.Sessions,
			setAttributes: s.options.SetAttributes,
			logFailure:    s.logFailure,
			problemLines:  s.problemLines,
			declared:      s.options.Declared,
			shards:        s.options.Shards,
			shardClient:   s.shardClient,
			idle:          make(chan struct{}),
		}
	}
	before := s.backend.Swap(next)
	if before == nil {
		none := make(chan struct{})
		close(none)
		return none
	}
	before.detach()
	return before.idle
}

// acquire returns the current backend, or nil if the node has no engine. The caller must release the backend.
func (s *Server) acquire() *backend {
	for {
		a := s.backend.Load()
		if a == nil || a.acquire() {
			return a
		}
		// SetEngine replaced the backend between Load and acquire. Retry with the new backend.
	}
}
