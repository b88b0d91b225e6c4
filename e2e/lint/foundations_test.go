package lint

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// The broker is built on five libraries. A library that only tests or tools import does not count.
func TestBrokerLinksItsFoundations(t *testing.T) {
	var stderr strings.Builder
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", module+"/cmd/broker")
	list.Stderr = &stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, &stderr)
	}
	linked := strings.Fields(string(out))
	for _, foundation := range []string{
		"github.com/nats-io/nats-server/v2/server",
		"github.com/cockroachdb/pebble/v2",
		"github.com/hashicorp/memberlist",
		"github.com/mochi-mqtt/server/v2/packets",
		"github.com/go-stomp/stomp/v3",
	} {
		if !slices.Contains(linked, foundation) {
			t.Errorf("cmd/broker does not depend on %s", foundation)
		}
	}
}
