package mqtt

import (
	"context"
	"net"
	"reflect"
	"testing"

	"go.uber.org/goleak"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T any](t testing.TB, name string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s = %v, want %v", name, got, want)
	}
}

func newTestPlugin() *Plugin {
	p := New()
	p.host = plugintest.NewHost()
	return p
}

// serveOn runs the MQTT frontend on ln, with a new engine, until the test ends. The name selects the kind of listener,
// such as "mqtt" or "mqtt_ws".
func serveOn(t testing.TB, name string, ln net.Listener, options ...func(*Plugin)) *server {
	p := newTestPlugin()
	for _, option := range options {
		option(p)
	}
	s := newServer(&p.config, p.host, plugins.BrokerFor(p, frontendtest.NewEngine(t, frontendtest.WithPlugins(p))))
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.serve(ctx, map[string]net.Listener{name: ln}) }()
	t.Cleanup(func() {
		cancel()
		must(t, <-served)
	})
	return s
}

// listenAndServe runs the MQTT frontend on a free TCP port until the test ends. See serveOn for the arguments.
func listenAndServe(t testing.TB, name string, options ...func(*Plugin)) (address string, s *server) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	return ln.Addr().String(), serveOn(t, name, ln, options...)
}
