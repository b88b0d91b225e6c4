// Package plugins defines the API for extending the broker. The built-in protocols, bridges and triggers use it too,
// and are below package frontends. The subpackages here are the built-in authenticators and hooks.
//
// A plugin implements [Plugin] and at least one role: [Frontend], [Authenticator], [Runner], [QueuePolicy],
// [core.Interceptor], [event.Observer], [core.Tracer] or [core.TopicService].
//
// It may also implement these optional interfaces: [Reloader], [Enabler], [QueueReserver], [QueueDefaulter],
// [QueueGuarder], [QueueExplainer], [FileChecker], [Describer], [TopicReserver], [SessionManager], [UserDirectory],
// [AccessSource], [BannerProvider], [CredentialStore], [Warner], [Preparer], [Pauser] and [io.Closer].
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package plugins

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
)

// Plugin is implemented by every plugin. A Plugin value must not be shared between nodes.
type Plugin interface {
	// Name identifies the plugin and its configuration section. It matches [a-z][a-z0-9_]*.
	Name() string
	// Config returns a pointer to the plugin's settings struct, filled with the defaults. It returns nil if the plugin
	// has no settings. Struct tags define the configuration keys. For further checks, the struct may have a Validate
	// method that takes no arguments and returns an error.
	//
	// Config must always return the same pointer. The node loads the settings into that struct before it calls any
	// other method.
	Config() any
	// Init is called once on every broker, including standbys, unless the plugin is disabled. On a witness node, it is
	// called only if the plugin is an [Authenticator].
	Init(Host) error
}

// Host holds the services that a node provides to one plugin. No field is nil, except AllowedHosts, Resetter and
// Controller.
type Host struct {
	Logger  *slog.Logger
	Version string // broker version
	Dev     bool   // development mode (--dev)
	Shard   int    // number of the node's shard; 0 unless the cluster is sharded
	// Clustered reports whether the node is part of a cluster.
	Clustered bool
	// Metrics is where the plugin registers its metrics. Their names get the prefix broker_NAME_, where NAME is the
	// plugin's name.
	Metrics prometheus.Registerer
	// Traffic holds a [Frontend]'s totals since the node started, which the node exports as broker_client_* with the plugin's
	// name as the protocol. To count for a connection too, add to frontends.Conn.Traffic instead.
	Traffic *traffic.Counters
	// Admin adds an HTTP handler to the admin API, below /api/v1/plugins/NAME. It takes an [http.ServeMux] pattern such
	// as "GET /stats", and may be called only during Init. Clients need the admin role to use the handler.
	//
	// A standby serves these requests itself, unless the handler is a [StatusRoute] or an [OperatorRoute].
	Admin func(pattern string, h http.Handler)
	// Auth authenticates clients. It is a [Chain] of the node's enabled authenticators, behind a [Guard].
	Auth Authenticator
	// AuthRequired reports whether clients must log in. If not, Auth admits every client that its listener
	// allows. It becomes true with the first credential of any kind, or in development mode with the first user.
	AuthRequired func() bool
	// Now returns the time against which to check signatures, tokens and certificates. In a cluster, it is the wall clock
	// of most of the shard's nodes, even if this node's clock is wrong. Do not use it for deadlines or to measure durations.
	Now func() time.Time
	// Protocols holds the settings that all frontends share. For the size limit that is in effect, call
	// [core.Client.MaxBodyBytes].
	Protocols configs.Protocols
	// AllowedHosts is the allowed_hosts setting. An HTTP frontend without authentication passes it to
	// frontends.IsOwnName.
	AllowedHosts []string
	// Addrs returns the HOST:PORT of each of the node's listeners, by name, including those for the cluster. Call it only
	// after Init.
	Addrs func() map[string]string
	// Brokers returns the addresses of the named listener on the brokers of all shards, including this one, in a stable
	// order. Only a [Listener] with Advertise has any. Call it only after Init. It is cheap enough to call for each login.
	Brokers func(listener string) []BrokerAddress
	// Audit is the audit log. The core already records ACL denials and changes to queues.
	Audit *audit.Log
	// Track registers a connection after login, so that operators can list and close it. The node also closes it when
	// its credentials are revoked or expire. Call the returned function when the connection ends.
	//
	// If Track fails, for example because of a quota, the frontend must refuse the client.
	Track func(Conn) (untrack func(), err error)
	// Budget limits the memory used for messages that clients are still uploading. All frontends share it.
	Budget *ReceiveBudget
	// Memory limits the total memory that connections hold. A frontend should pass it to frontends.NewListener,
	// which opens one [budget.Account] for each connection.
	Memory *budget.Pool
	// Shared is the same for all plugins of the node. Use it through [Share].
	Shared *Shared
	// Resetter resets the node. It is nil if the plugin runs without a node.
	Resetter Resetter
	// Controller is nil unless the node is standalone and runs for tests.
	Controller Controller
}

// BrokerAddress is the address at which clients reach one listener of a broker.
type BrokerAddress struct {
	Address string // HOST:PORT
	Shard   int
	// Available means that the broker appears to accept clients. Others are listed too, because they may do so by the time
	// that a client needs them.
	Available bool
	// Preferred marks the primary of a shard that takes new messages. Other brokers forward their clients' requests.
	Preferred bool
}

// StatusRoute marks a handler for [Host.Admin] that reports on the work of a [Runner], and that changes nothing and shows no
// secrets or messages. The monitor role may use it. Only the primary of shard 0 serves it, and other nodes forward to that.
type StatusRoute struct{ http.Handler }

// OperatorRoute marks a handler for [Host.Admin] that changes the state of a [Runner]. The operator role may use it. Like a
// [StatusRoute], it runs on the primary of shard 0. Its pattern must have a method. A request has a JSON body of up to 1 MiB,
// except that a DELETE has none.
type OperatorRoute struct {
	http.Handler
	// Action names the change, such as "topic.delete". The audit log records it after the plugin's name and a dot, with the
	// values of the pattern's wildcards as the resource. It records a response with status 403 as a denial.
	Action string
}

// Broker gives access to the queues for one term, that is, until this node stops being the primary.
type Broker interface {
	// Client returns a core client that acts with the given principal's permissions.
	Client(core.Principal) *core.Client
	// Now returns the broker's clock in milliseconds since the Unix epoch.
	Now() int64
}

// A Frontend serves a client protocol.
type Frontend interface {
	// Listeners lists the frontend's sockets. The node binds them, handles TLS, and relays connections from
	// standbys to the primary. Listeners may be called before Init.
	Listeners() []Listener
	// Serve serves clients until ctx is canceled. It is called each time the node becomes primary, unless every
	// listener is disabled or served by another shard. Calls never overlap.
	//
	// To stop the frontend, the node cancels ctx and then closes the listeners. Serve must then send pending responses,
	// close its connections and return nil. If Serve panics, or returns before ctx is canceled, the node stops.
	Serve(ctx context.Context, b Broker, listeners map[string]net.Listener) error
}

// Listener describes one TCP socket of a [Frontend]. A listener whose clients are not authenticated may bind only a
// loopback address, and once the broker has credentials, it admits clients only with allow_anonymous. Development mode
// lifts both restrictions.
type Listener struct {
	// Name identifies the listener in the map passed to Frontend.Serve and in the --ports-file. It must be unique on
	// the node.
	Name     string
	Address  string // HOST:PORT, or :PORT on the node's default host; empty disables the listener
	TLS      bool   // the node terminates TLS
	UsesAuth bool   // clients authenticate through Host.Auth, with the result of frontends.Credentials
	OwnAuth  bool   // the frontend authenticates clients itself
	AuthKey  string // configuration key that turns on the frontend's own authentication; shown in error messages
	// ConfirmsPrimary means that the frontend itself calls [core.Client.ConfirmPrimary] before it sends a response or
	// message. That call keeps a node that is no longer the primary from sending stale data. If this field is false, a
	// cluster node calls ConfirmPrimary on the frontend's behalf before every write to a connection. That includes
	// writes that need no confirmation, such as keep-alives.
	ConfirmsPrimary bool
	// HomeOnly means that only shard 0 of a sharded cluster serves the listener. The nodes of other shards bind it too,
	// but relay its connections to the primary of shard 0. Set it if the frontend keeps its state in topics or records,
	// which exist only on that shard.
	HomeOnly bool
	// NoTLSResumption keeps the node from sending TLS session tickets, so every connection needs a full handshake.
	NoTLSResumption bool
	// Advertise announces the listener's address to the other brokers, for Host.Brokers.
	Advertise bool
}

// A Runner performs background work on the primary.
type Runner interface {
	// Run is called each time the node becomes primary, and must return when ctx is canceled. If Run fails or
	// panics before then, the failure is logged and Run is not called again until the next promotion. A panic
	// in the core, or in a callback that it calls, ends the process instead.
	//
	// Every shard has a primary. To run only once in a sharded cluster, return at once unless Host.Shard is 0.
	//
	// Call [core.Client.ConfirmPrimary] before passing messages or other results to an external system.
	Run(ctx context.Context, b Broker) error
}

// A Preparer creates the queues, bindings or records that must exist before any client is served.
type Preparer interface {
	// Prepare is called each time the node becomes primary, before the frontends and runners start. Clients wait for it, so
	// it must be quick. Its context ends after ten seconds. A failure is logged, and the node then serves all the same.
	Prepare(ctx context.Context, b Broker) error
}

// A Reloader applies new settings on SIGHUP. It is also reloaded, with its current settings, when a file that one of its
// reloadable "_file" keys names has changed.
//
// At startup, the node checks that every listener on a non-loopback address has authentication. It does not repeat that
// check after a reload. A Reloader must therefore reject settings that would turn authentication off.
type Reloader interface {
	// Reload applies new settings, which have already been validated. The argument has the same type as the result of
	// the plugin's Config method. If Reload fails, the previous settings must remain in effect.
	//
	// Reload runs concurrently with the plugin's other methods.
	Reload(config any) error
}

// An Enabler is a plugin that is inactive until it is configured.
type Enabler interface {
	// Enabled reports whether the plugin should run. It is called before Init, possibly more than once. A disabled
	// plugin is not initialized, and a reload cannot enable it.
	Enabled() bool
}

// An AccessSource is a plugin whose settings decide who has access. Those settings must be the same on all nodes of a
// cluster.
type AccessSource interface {
	// AccessSettings returns the name of the setting that controls access, and that setting's current entries (such as
	// users) in any order. It is called after Init and after each reload. Cluster nodes compare the results to detect
	// differences in their settings. It is safe to include secrets in the entries, because other nodes receive only a
	// keyed hash.
	AccessSettings() (key string, entries []string)
}

// A FileChecker is a plugin whose settings refer to files.
type FileChecker interface {
	// CheckFiles reports missing or invalid files, without side effects. The "broker config check" command calls it on
	// each enabled plugin without calling Init first.
	CheckFiles() error
}

// A QueuePolicy interprets protocol-specific queue attributes, such as SQS's RedriveAllowPolicy. If several plugins
// implement QueuePolicy, an operation needs the approval of every one.
//
// The methods must work without Init, because the node calls them even when the plugin is disabled.
type QueuePolicy interface {
	// SetAttributes validates the attributes and applies them to the queue's configuration.
	SetAttributes(*settings.QueueConfig, map[string]string) error
	// AllowDeadLetter reports whether the queue named source may use dlq as its dead-letter queue.
	AllowDeadLetter(dlq *settings.QueueConfig, source string) bool
}

// A QueueReserver is a plugin that reserves queue names for internal use, for example to store persistent sessions.
type QueueReserver interface {
	// ReservedQueuePrefixes returns queue name prefixes, each ending in "/". The core refuses such names to every plugin
	// that does not reserve them. The prefixes remain reserved when the frontend is disabled.
	//
	// The ACL does not apply to these queues, so the plugin must reject requests in which a client names one; see
	// [core.Client.ReservedQueue].
	ReservedQueuePrefixes() []string
}

// BrokerFor returns the view of b that a node passes to plugin p. If p is a [QueueReserver], the view's clients may use
// its internal queues. Call BrokerFor only to run a plugin without a node, as in a test.
func BrokerFor(p any, b Broker) Broker {
	if r, ok := p.(QueueReserver); ok {
		return owningBroker{b, r.ReservedQueuePrefixes()}
	}
	return b
}

// owningBroker is a Broker whose clients own some reserved queue name prefixes.
type owningBroker struct {
	Broker
	prefixes []string
}

// Client implements [Broker].
func (b owningBroker) Client(p core.Principal) *core.Client {
	p.OwnedPrefixes = b.prefixes
	return b.Broker.Client(p)
}

// A QueueDefaulter is a [QueueReserver] that keeps its existing internal queues up to date when the plugin's settings
// change.
type QueueDefaulter interface {
	// QueueDefaults lets the plugin apply its current settings to q.Config. It is called whenever a stored internal
	// queue is loaded or changed. The queue may belong to another plugin, so check its name first. QueueDefaults must
	// not modify existing maps or slices in place. It must be fast, work without Init, and not call the broker.
	QueueDefaults(q *core.Queue)
}

// A QueueGuarder is a plugin that keeps messages in ordinary queues, and must keep clients away from them.
type QueueGuarder interface {
	// GuardQueue returns the restrictions on the named queue, or the zero value if the queue is not the plugin's. It is
	// called for every permission check, even while the plugin is disabled. It must be fast, work without Init, and not
	// call the broker.
	GuardQueue(name string) core.QueueGuard
}

// A TopicReserver is a plugin that publishes to topics of its own. While the plugin is enabled, clients cannot publish
// to those topics, and messages and subscriptions on those topics produce no observer events.
type TopicReserver interface {
	// ReservedTopicPrefixes returns the prefixes of the plugin's topics. To publish to such a topic, the plugin must
	// set the Broker field of its [core.Principal] and mark its messages as Internal.
	ReservedTopicPrefixes() []string
}

// A Describer tells tools such as the web console how clients can connect to the plugin.
type Describer interface {
	// Describe returns the value to show under the plugin's name at /api/v1/node. The value must be encodable as JSON
	// and contain no secrets.
	//
	// Describe must work without Init, because it is also called on disabled plugins and on witness nodes.
	Describe() any
}

// A QueueExplainer adds findings to "broker queue explain".
type QueueExplainer interface {
	// ExplainQueue returns the plugin's reasons why the named queue's messages are not moving, if it has any. It is called
	// on the primary of every shard, and must not block.
	ExplainQueue(queue string) []Finding
}

// Finding is one reason why messages are not moving. The code "ok" says that there is none.
type Finding struct {
	Code    string `json:"code"` // stable; the sentences may change
	Text    string `json:"text"`
	Advice  string `json:"advice,omitempty"`
	Command string `json:"command,omitempty"` // carries out the advice; if it deletes a message, Text names that message
	// Content is a sentence that may quote a message. It is appended to Text only for those who may read messages.
	Content string `json:"-"`
	// Consumer says that the plugin normally consumes the queue. The explanation then does not ask for a consumer.
	Consumer bool `json:"consumer,omitzero"`
}
