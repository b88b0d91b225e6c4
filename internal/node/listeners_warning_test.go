package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

func TestPublicListenersWithoutTLSCauseAWarning(t *testing.T) {
	s := &pluginSet{enabled: []*plugin{{listeners: []plugins.Listener{
		{Name: "line", Address: ":1"}, {Name: "line_tls", Address: "0.0.0.0:2", TLS: true}, {Name: "local", Address: "[::1]:3"},
	}}}}
	c := configs.Default()
	if got := plainTextWarnings(c, s); got != nil {
		t.Errorf("got %q on loopback", got)
	}
	c.Listen, c.Dev = "0.0.0.0", true
	if got := fmt.Sprint(plainTextWarnings(c, s)); !strings.HasSuffix(got, ": admin on 0.0.0.0:9325, line on 0.0.0.0:1]") {
		t.Errorf("got %q, want a warning about admin and line", got)
	}
}
