package cluster

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestProblemFailsOnlyTheStatusOfEveryNode(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	shard := harness.StartShards(t, 1).Shards[0]
	standby := shard.Standby()
	awaitStatus := func(m *harness.Member, code int, text string) {
		t.Helper()
		var out []byte
		err := harness.Eventually(2*time.Minute, func() (bool, error) {
			time.Sleep(time.Second) // each poll starts a process
			cmd := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "status", "--admin", "http://"+m.Admin)
			var err error
			out, err = cmd.CombinedOutput()
			if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
				return false, err
			}
			return cmd.ProcessState.ExitCode() == code && strings.Contains(string(out), text), nil
		})
		if err != nil {
			t.Fatalf("the status on %s does not exit with %d and show %q: %v\n%s", m.Name, code, text, err, out)
		}
		t.Logf("%s", out)
	}

	harness.CLI(t, standby.Node, "queue", "create", "orders", "--copy-to", "audit")
	harness.CLI(t, standby.Node, "pub", "orders", "m")
	for _, m := range []*harness.Member{standby, shard.Primary()} {
		awaitStatus(m, 1, `the queue "audit" does not exist`)
		harness.CLI(t, m.Node, "health")
		harness.CLI(t, m.Node, "cluster", "status")
	}
	harness.CLI(t, standby.Node, "queue", "create", "audit")
	awaitStatus(standby, 0, "ok")
}
