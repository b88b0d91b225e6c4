package node

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// lineFrontend declares listeners, and is never started.
type lineFrontend struct{ plugins.Frontend }

func (lineFrontend) Name() string            { return "line" }
func (lineFrontend) Config() any             { return nil }
func (lineFrontend) Init(plugins.Host) error { return nil }

func (lineFrontend) Listeners() []plugins.Listener {
	return []plugins.Listener{
		{Name: "line", Address: ":1"}, {Name: "line_tls", Address: "0.0.0.0:2", TLS: true}, {Name: "local", Address: "[::1]:3"},
	}
}

func TestPublicListenersWithoutTLSCauseAWarning(t *testing.T) {
	c := configs.Default()
	s, err := pluginhost.New(c, []plugins.Plugin{lineFrontend{}}, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	if got := plainTextWarnings(c, s); got != nil {
		t.Errorf("got %q on loopback", got)
	}
	c.Listen, c.Dev = "0.0.0.0", true
	if got := fmt.Sprint(plainTextWarnings(c, s)); !strings.HasSuffix(got, ": admin on 0.0.0.0:9325, line on 0.0.0.0:1]") {
		t.Errorf("got %q, want a warning about admin and line", got)
	}
}
