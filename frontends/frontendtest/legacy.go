package frontendtest

import (
	"context"
	"net"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// Wire adapts a frontend that is not yet a plugin.
type Wire interface {
	Frontend(t testing.TB, engine *core.Engine) frontends.Frontend
	Dial(t testing.TB, address string) Peer
	MessageBytesMax() int
}

// Run runs the [Suite] on a frontend that is not yet a plugin.
func Run(t *testing.T, w Wire) {
	Suite{New: func() Plugin { return legacy{t, w} }, Dial: w.Dial, MaxMessageBytes: w.MessageBytesMax()}.Run(t)
}

type legacy struct {
	t *testing.T
	w Wire
}

func (legacy) Name() string                  { return "legacy" }
func (legacy) Config() any                   { return nil }
func (legacy) Init(plugins.Host) error       { return nil }
func (legacy) Listeners() []plugins.Listener { return []plugins.Listener{{Address: ":0"}} }
func (l legacy) Serve(ctx context.Context, b plugins.Broker, lns map[string]net.Listener) error {
	return l.w.Frontend(l.t, b.(*core.Engine)).Serve(ctx, lns[""])
}
