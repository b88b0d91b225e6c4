package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// writeSecrets creates two cluster secret files and returns their paths.
func writeSecrets(t *testing.T) (old, next string) {
	t.Helper()
	old, next = filepath.Join(t.TempDir(), "old"), filepath.Join(t.TempDir(), "new")
	must(t, os.WriteFile(old, []byte("the old cluster secret,\nwhich has a second line\n"), 0o600))
	must(t, os.WriteFile(next, []byte("the new cluster secret\n"), 0o600))
	return old, next
}

// The two brokers use different secrets, as in the middle of a rotation. The cluster is healthy only if gossip, the log
// and the relay all accept both.
func TestClusterIsHealthyWithTwoSecrets(t *testing.T) {
	t.Parallel()
	old, next := writeSecrets(t)
	tc := launchCluster(t, func(name string) placement {
		secret, extra := old, next
		if name == "b" {
			secret, extra = next, old
		}
		return placement{prefix: []string{"env", "BROKER_CLUSTER_SECRET_FILE=" + secret, "BROKER_CLUSTER_EXTRA_SECRET_FILE=" + extra}}
	})
	retry(t, "wait for a healthy cluster", tc.health)
	awaitText(t, "used by a, w; accepted by a, b, w\n", tc.b.statusOutput)
}

// TestSecretRotation follows the documented procedure under load. Clients must make progress while each node is down,
// which proves that the other two can work together whichever secrets they have.
//
// The cluster starts on the oldest supported version, so the first round also checks that both versions derive the same
// credentials from a secret.
func TestSecretRotation(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	old, next := writeSecrets(t)
	binary := oldBroker(t)
	tc := startClusterAt(t, func(string) placement { return placement{binary: binary} }, "--cluster-secret-file", old)
	retry(t, "wait for a healthy cluster", tc.health)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	restart := func(m *member, secret, extra string) {
		m.stop()
		l.awaitProgress(loadStep)
		m.binary = ""
		m.args = append(m.args, "--cluster-secret-file", secret, "--cluster-extra-secret-file", extra)
		m.start()
	}
	for i, round := range []struct{ secret, extra, status string }{
		{old, next, "used by no node; accepted by a, b, w\n"},
		{next, old, "used by no node; accepted by a, b, w\n"},
		{next, "", "used by a, b, w; accepted by a, b, w\n"},
	} {
		for _, m := range tc.members() {
			restart(m, round.secret, round.extra)
			retry(t, "wait for a healthy cluster", tc.health)
			tc.logEvent(fmt.Sprintf("node %s completed round %d", m.name, i+1))
		}
		awaitText(t, round.status, tc.a.statusOutput)
	}

	// This node trusts its peers, but they must refuse its retired secret, both for gossip and for the log.
	restart(tc.b, old, next)
	awaitText(t, "no installed keys could decrypt", tc.a.process.Log.String)
	awaitText(t, "certificate signed by unknown authority", tc.a.process.Log.String)
	tc.a.awaitAdminText("/api/v1/cluster", "b cannot be reached")

	must(t, os.WriteFile(old, []byte("a secret that was edited"), 0o600))
	tc.b.signal(syscall.SIGHUP)
	awaitText(t, "cluster secret file changed", tc.b.process.Log.String)

	restart(tc.b, next, next)
	retry(t, "wait for a healthy cluster", tc.health)
	l.finish()
	tc.verifyReplicas(tc.a)
}

// statusOutput returns the output of "broker cluster status", whether or not the command succeeds.
func (m *member) statusOutput() string {
	out, _ := exec.CommandContext(m.t.Context(), os.Getenv(harness.BrokerVariable), "cluster", "status", "--admin", "http://"+m.admin).CombinedOutput()
	return string(out)
}

// awaitText waits until the result of read contains want.
func awaitText(t *testing.T, want string, read func() string) {
	t.Helper()
	retry(t, "wait for output", func() error {
		if text := read(); !strings.Contains(text, want) {
			return fmt.Errorf("%q is missing from:\n%s", want, text)
		}
		return nil
	})
}
