package openwire_test

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// clientRecorder reports the core client of each login.
type clientRecorder struct {
	plugins.Broker
	clients chan *core.Client
}

func (r clientRecorder) Client(p core.Principal) *core.Client {
	c := r.Broker.Client(p)
	if p.Name == "ann" {
		r.clients <- c
	}
	return c
}

func TestCallbacksCloseOnlyTheirOwnSession(t *testing.T) {
	interrupt := func(c *core.Client, _ plugins.Conn) { c.Connection().Interrupt(core.ErrShardUnavailable) }
	revoke := func(_ *core.Client, c plugins.Conn) { c.Close(plugins.ErrCredentialsRevoked) }
	for name, tc := range map[string]struct {
		callback func(*core.Client, plugins.Conn)
		before   int // index of the command that follows the callback
		closes   bool
	}{
		"shard lost in the session":       {interrupt, 0, true},
		"shard lost after the logout":     {interrupt, 1, false},
		"shard lost after the next login": {interrupt, 2, false},
		"revoked in the session":          {revoke, 0, true},
		"revoked after the logout":        {revoke, 1, true}, // the socket still counts as the user's
		"revoked after the next login":    {revoke, 2, false},
	} {
		t.Run(name, func(t *testing.T) {
			p, host, tracked := openwire.New(), plugintest.NewHost(anyUser{}), make(chan plugins.Conn, 2)
			p.Config().(*openwire.Config).Listen = ":0"
			host.Track = func(c plugins.Conn) (func(), error) {
				tracked <- c
				return func() {}, nil
			}
			if err := p.Init(host); err != nil {
				t.Fatal(err)
			}
			broker := clientRecorder{frontendtest.NewEngine(t, frontendtest.WithPlugins(p)), make(chan *core.Client, 2)}
			addresses, _ := frontendtest.Serve(t, p, broker)
			f := &fixture{t: t, address: addresses["openwire"]}
			info := wire.ConnectionInfo{ConnectionID: "c", UserName: "ann"}
			c := f.connectAs(info)
			for i, cmd := range []wire.Command{&wire.RemoveInfo{ObjectID: info.ConnectionID}, &info, c.Text(openwiretest.Queue("q"), "m")} {
				if i == tc.before {
					tc.callback(<-broker.clients, <-tracked)
				}
				if err, closed := c.Request(cmd), tc.closes && i >= tc.before; (err != nil) != closed {
					t.Fatalf("%T returned %v; want a closed connection: %t", cmd, err, closed)
				}
			}
		})
	}
}
