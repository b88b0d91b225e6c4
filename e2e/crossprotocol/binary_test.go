package crossprotocol

import (
	"bytes"
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// The linker keeps all exported methods, about 10 MB, if any reachable code can look up arbitrary methods by reflection,
// as text/template does. Even a stripped binary has the names of its functions.
func TestLinkerDropsUnusedMethods(t *testing.T) {
	const used, unused = "cobra.(*Command).ExecuteC", "cobra.(*Command).DebugFlags"
	binary, err := os.ReadFile(os.Getenv(harness.BrokerVariable))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Contains(binary, []byte(used)) {
		t.Fatalf("the binary lacks the name %s, so this test cannot see which methods it has", used)
	}
	if bytes.Contains(binary, []byte(unused)) {
		t.Errorf("the binary has the unused method %s; find the cause with:\n"+
			"go build -o /dev/null -ldflags=-dumpdep ./cmd/broker 2>&1 | grep -m1 ReflectMethod", unused)
	}
}
