package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"strings"

	"github.com/leasemq/broker/cluster/natsapi"
	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/storage"
)

// Options configures [Run].
type Options struct {
	Plugins []plugins.Plugin
	// Edits are functions that build the node's configuration. They are applied in order to an initial configuration,
	// which keeps data in memory and listens on free loopback ports.
	Edits             []func(*configs.Config) error
	Logger            *slog.Logger
	Version, Revision string
	// StartNATS is needed by a cluster node; see broker.WithClustering.
	StartNATS natsapi.StartFunc
	// TestControls lets a test advance the time and inject faults, as development mode does.
	TestControls bool
	// Profiles, if set, serves /debug/pprof/ on the admin listener.
	Profiles http.Handler
	// Reload, if set, reads the configuration again and calls Node.ReloadFrom; see admin.Options.
	Reload func(ctx context.Context, confirmed bool) (adminapi.Reloaded, error)
	// PlanReload is like Reload, but calls Node.PlanReload.
	PlanReload func(context.Context) (adminapi.ReloadPlan, error)
	// Load, if set, reads the configuration again for a [Standby].
	Load func() (*configs.Loaded, error)
	// OnStandby, if set, runs while the node waits for a shared directory. It must return when its context is canceled.
	OnStandby func(context.Context, *Standby)

	editStorage func(*storage.Options) // lets tests inject faults
	// listen lets tests with fake time replace the sockets.
	listen     func(ctx context.Context, network, address string) (net.Listener, error)
	simulation Simulation
}

// Simulation replaces the parts of a node that cannot run on fake time. It is for tests.
type Simulation struct {
	Listen func(address string) net.Listener
	Wall   clock.Wall // the wall clock of a standalone node
	// Replicate, if set, takes the place of package replica. It opens the store, and starts terms until the context ends.
	Replicate func(context.Context, replica.Host, replica.Storage) error
}

// Apply is an option for broker.Run.
func (s Simulation) Apply(o *Options) {
	o.simulation = s
	o.listen = func(_ context.Context, _, address string) (net.Listener, error) { return s.Listen(address), nil }
}

func (o *Options) config() (configs.Config, error) {
	c := configs.Default(pluginhost.Sections(o.Plugins)...)
	c.Storage.InMemory = true
	c.Cluster.RelayListen = ":0" // peers learn this port through gossip
	for _, f := range c.Fields() {
		// The other cluster addresses keep their defaults, because peers must know them in advance.
		if f.Address != "" && f.Default != "" && !strings.HasPrefix(f.Key, "cluster.") {
			if err := c.Set(f.Key, ":0"); err != nil {
				return c, err
			}
		}
	}
	for _, edit := range o.Edits {
		if err := edit(&c); err != nil {
			return c, err
		}
		// An edit can overwrite c with a Config that belongs to the caller. c would then share maps, slices and plugin
		// settings with that Config. Make a deep copy, so that later edits do not modify the caller's Config.
		c = c.With(pluginhost.Sections(o.Plugins)...)
	}
	err := c.ApplyOptIn(true)
	return c, err
}

// EditSection finds the plugin whose settings struct has type T, and lets the callback modify those settings in c. It
// fails if there is no such plugin.
func EditSection[T any](c *configs.Config, edit func(*T)) error {
	for _, f := range c.Fields() {
		if settings, ok := c.Section(f.Section).(*T); ok {
			edit(settings)
			return nil
		}
	}
	return fmt.Errorf("no plugin has settings of type %v", reflect.TypeFor[T]())
}
