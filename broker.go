package broker

import (
	"context"
	"log/slog"

	"github.com/leasemq/broker/cluster/natsapi"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/mqtt"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/sns"
	"github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/frontends/stomp"
	"github.com/leasemq/broker/frontends/trigger"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/advisory"
	"github.com/leasemq/broker/plugins/httpauth"
	"github.com/leasemq/broker/plugins/jsonschema"
	"github.com/leasemq/broker/plugins/jwt"
	"github.com/leasemq/broker/plugins/otel"
	"github.com/leasemq/broker/plugins/passwd"
)

// ErrFile indicates that a file named in the configuration is missing or malformed. In that case, [Run] returns an
// error that wraps ErrFile.
var ErrFile = node.ErrFile

// Standard returns new instances of the built-in plugins.
func Standard() []plugins.Plugin {
	return []plugins.Plugin{
		sqs.New(),
		sns.New(),
		stomp.New(),
		mqtt.New(),
		openwire.New(),
		amqp.New(),
		bridge.New(),
		trigger.New(),
		jwt.New(),
		passwd.New(),
		httpauth.New(),
		jsonschema.New(),
		advisory.New(),
		otel.New(),
	}
}

// Run starts a node and returns once every listener is bound. The node runs until it fails, ctx is canceled, or
// [Node.Close] is called.
//
// With storage.shared, Run blocks as a standby while another broker uses the data directory. Cancel ctx to end the wait.
func Run(ctx context.Context, options ...Option) (*Node, error) {
	o := node.Options{Plugins: Standard(), Version: "embedded"}
	for _, option := range options {
		option(&o)
	}
	n, err := node.Run(ctx, o)
	return (*Node)(n), err
}

// Node is a running node. It is safe for concurrent use.
type Node node.Node

// Addr returns the HOST:PORT of a listener such as "sqs", "mqtt_ws" or "admin", or "" if there is none.
func (n *Node) Addr(listener string) string { return (*node.Node)(n).Addr(listener) }

// Addrs returns the addresses of all listeners by name.
func (n *Node) Addrs() map[string]string { return (*node.Node)(n).Addrs() }

// Client returns an in-process client that bypasses the ACL. In a cluster, it returns nil unless the node is
// the primary, and the client stops working when the node loses that role. It also stops working after [Node.Reset] and
// 'broker clock reset'.
func (n *Node) Client() *core.Client { return (*node.Node)(n).Client() }

// Config returns a copy of the settings that the node was started with. To change settings at run time, edit the copy
// and pass it to [Node.Reload].
func (n *Node) Config() configs.Config { return (*node.Node)(n).Config() }

// Reload validates c and applies its reloadable settings, such as queues, policies and sqs.access_keys. Other settings
// need a restart. If c is invalid, nothing changes. Like 'broker reload --yes', it undoes whatever c no longer declares. Files of users, permissions and keys are also reloaded when they
// change.
func (n *Node) Reload(c configs.Config) error { return (*node.Node)(n).Reload(c) }

// Reset returns a standalone node to its declared state, for use between tests. It deletes all messages, and the queues, topics,
// subscriptions, sessions and policies that the configuration does not declare, also on disk. Users and permissions stay.
//
// The listeners keep their ports. SQS connections stay open, and the clients of other protocols are disconnected. Call
// [Node.Client] again afterward. A reset that has begun finishes even if ctx is canceled.
func (n *Node) Reset(ctx context.Context) error { return (*node.Node)(n).Reset(ctx) }

// Wait blocks until the node has stopped. It returns nil after a clean shutdown, and otherwise the failure.
func (n *Node) Wait() error { return (*node.Node)(n).Wait() }

// Close drains and stops the node, and returns the result of [Node.Wait]. It may be called more than once.
//
// Close waits only a few seconds for a storage compaction. A longer one keeps the data directory locked until it ends.
func (n *Node) Close() error { return (*node.Node)(n).Close() }

// An Option configures [Run]. Options that change settings apply in order. Create options only with the functions of
// this package.
type Option func(*node.Options)

// Memory keeps all state in memory, which is the default.
func Memory() Option { return Edit(func(c *configs.Config) { c.Storage.InMemory = true }) }

// Data stores the node's state in dir, creating it if necessary.
func Data(dir string) Option {
	return Edit(func(c *configs.Config) {
		c.Storage.Dir = dir
		c.Storage.InMemory = false
	})
}

// WithFrontends starts only the named frontends.
func WithFrontends(names ...string) Option {
	return Edit(func(c *configs.Config) { c.Frontends = names })
}

// FromConfig replaces all settings with c. By default, [Run] picks free ports for the listeners; with this option, it
// uses the ports in c. If c has no section for a plugin, that plugin uses its default settings.
func FromConfig(c configs.Config) Option { return Edit(func(to *configs.Config) { *to = c }) }

// Set sets a configuration key, like the --set flag: Set("max_message_size", "4MiB").
func Set(key, value string) Option {
	return withEdit(func(c *configs.Config) error { return c.Set(key, value) })
}

// Edit changes the node's settings in place.
func Edit(edit func(*configs.Config)) Option {
	return withEdit(func(c *configs.Config) error { edit(c); return nil })
}

// Configure changes a plugin's settings in place: Configure(func(c *sqs.Config) { c.Region = "eu-west-1" }).
func Configure[T any](edit func(*T)) Option {
	return withEdit(func(c *configs.Config) error { return node.EditSection(c, edit) })
}

func withEdit(edit func(*configs.Config) error) Option {
	return func(o *node.Options) { o.Edits = append(o.Edits, edit) }
}

// WithPlugins replaces the [Standard] plugins. To add one, use WithPlugins(append(Standard(), p)...).
// Authenticators and interceptors run in the order given.
func WithPlugins(list ...plugins.Plugin) Option { return func(o *node.Options) { o.Plugins = list } }

// WithClustering lets the node be part of a cluster, or keep its data in a database. Pass natsserver.Start, from the package
// [github.com/leasemq/broker/cluster/natsserver].
func WithClustering(start natsapi.StartFunc) Option {
	return func(o *node.Options) { o.StartNATS = start }
}

// WithLogger makes the node use the given logger instead of [slog.Default].
func WithLogger(log *slog.Logger) Option { return func(o *node.Options) { o.Logger = log } }

// WithBuild sets the version and revision that the node reports, for example in broker_build_info.
func WithBuild(version, revision string) Option {
	return func(o *node.Options) {
		o.Version = version
		o.Revision = revision
	}
}
