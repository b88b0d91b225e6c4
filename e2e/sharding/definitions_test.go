package sharding

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestDefinitionCommandsCoverAllShards(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	want := func(m *harness.Member, command, text string) {
		t.Helper()
		args := append(strings.Fields(command), "--admin", "http://"+m.Admin)
		if out, err := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), args...).CombinedOutput(); !strings.Contains(string(out), text) {
			t.Fatalf("broker %s through %s printed %q (error %v), want %q", command, m.Name, out, err, text)
		}
	}
	home, other := c.Shards[0].Standby(), c.Shards[1].Standby()
	harness.CLI(t, home.Node, "queue", "create", "jobs", "--shards", "1", "--overflow", "drop-oldest")
	for range 3 {
		harness.CLI(t, other.Node, "pub", "jobs", "hello")
	}
	want(other, "policy set small --match jobs --max-messages 1", "would discard about 2 messages; pass --yes")
	for _, m := range c.Members() {
		want(m, "user add --yes --generate user-"+m.Name, "added user")
		want(other, "definitions export", "user-"+m.Name)
	}
	c.Shards[1].Kill()
	want(home, "user disable lamp", "not yet in effect on shard 1")
	want(home, "user disable lamp", "shard 1 may still grant the previous access")
	file := filepath.Join(t.TempDir(), "definitions.json")
	const revocation = `{"version": 1, "users": [{"name": "fan", "disabled": true}]}`
	if err := os.WriteFile(file, []byte(revocation), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second import changes nothing
		want(home, "definitions import "+file, "shard 1 may still grant the previous access")
	}
	res, err := harness.Operator().Post("http://"+home.Admin+"/api/v1/definitions", "application/json",
		strings.NewReader(revocation))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusAccepted {
		t.Errorf("the admin API responded with %s, want 202", res.Status)
	}
	want(home, "policy set small --match jobs --max-messages 1", "cannot be counted now; pass --yes")
}
