package lint

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// dependencies lists all that the given packages link.
func dependencies(t *testing.T, packages ...string) []string {
	var stderr strings.Builder
	list := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps"}, packages...)...)
	list.Stderr = &stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, &stderr)
	}
	return strings.Fields(string(out))
}

// Importing net/http/pprof publishes a program's arguments and profiles on http.DefaultServeMux.
func TestEmbeddingLinksNoProfiles(t *testing.T) {
	linked := dependencies(t, module, module+"/configs/...", module+"/core/...", module+"/frontends/...",
		module+"/node/...", module+"/plugins/...")
	if slices.Contains(linked, "net/http/pprof") {
		t.Error("a program that embeds a standalone broker links net/http/pprof")
	}
}

// The broker is built on five libraries. A library that only tests or tools import does not count.
func TestBrokerLinksItsFoundations(t *testing.T) {
	linked := dependencies(t, module+"/cmd/broker")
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
