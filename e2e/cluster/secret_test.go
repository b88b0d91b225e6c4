package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// writeSecrets creates two cluster secret files and returns their paths.
func writeSecrets(t *testing.T) (old, next string) {
	t.Helper()
	old, next = filepath.Join(t.TempDir(), "old"), filepath.Join(t.TempDir(), "new")
	must(t, os.WriteFile(old, []byte("the old cluster secret,\nwhich has a second line\n"), 0o600))
	must(t, os.WriteFile(next, []byte("the new cluster secret\n"), 0o600))
	return old, next
}

// TestClusterIsHealthyWithTwoSecrets runs two brokers that use different cluster secrets, as in the middle of a secret
// rotation. Each also accepts the other's secret. The cluster becomes healthy only if gossip, the replication log and
// the relay all accept both secrets.
func TestClusterIsHealthyWithTwoSecrets(t *testing.T) {
	tier.Integration(t)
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

func TestNodeWithAnotherSecretSaysSo(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	const differs = "this node's cluster secret differs"
	right, wrong := writeSecrets(t)
	tc := startCluster(t, "--cluster-secret-file", right)
	retry(t, "wait for a healthy cluster", tc.health)
	restart := func(secret string) {
		tc.b.stop()
		tc.b.args = append(tc.b.args, "--cluster-secret-file", secret)
		tc.b.start()
	}
	readiness := func() string {
		_, body, _ := harness.Get(t, "http://"+tc.b.admin+"/readyz")
		return string(body)
	}
	restart(wrong)
	awaitText(t, differs, readiness)
	awaitText(t, differs, tc.b.process.Log.String)
	awaitText(t, "the sender does not use this node's cluster secret", tc.a.process.Log.String)
	healthy := tc.a.process.Log.String() + tc.w.process.Log.String() + tc.a.statusOutput()
	if strings.Contains(healthy, differs) {
		t.Errorf("a healthy node blames its own secret:\n%s", healthy)
	}
	if all := healthy + readiness() + tc.b.process.Log.String() + tc.b.statusOutput(); strings.Contains(all, "replace") {
		t.Errorf("a node advises a replacement:\n%s", all)
	}
	restart(right)
	retry(t, "wait for a healthy cluster", tc.health)
}

// TestSecretRotation rotates the cluster secret under load, following docs/deploy/tls.md#rotate-the-cluster-secret.
// Clients must make progress while each node is down. This proves that the remaining nodes can work together at every
// step of the rotation.
func TestSecretRotation(t *testing.T) {
	requireSoak(t)
	t.Run("witness", func(t *testing.T) {
		old, next := writeSecrets(t)
		tc := startCluster(t, "--cluster-secret-file", old)
		tc.rotateSecret(old, next, tc.a, tc.b, tc.w)
	})
	t.Run("added-broker", func(t *testing.T) {
		old, next := writeSecrets(t)
		tc := startCluster(t, "--cluster-secret-file", old)
		d := tc.newBroker("d")
		d.start()
		tc.watch(d)
		tc.awaitNodes(d)
		tc.rotateSecret(old, next, tc.a, tc.b, d, tc.w)
	})
	t.Run("postgres", func(t *testing.T) {
		old, next := writeSecrets(t)
		tc := startCluster(t, "--cluster-secret-file", old, databaseFlag, postgrestest.Start(t).URL())
		tc.rotateSecret(old, next, tc.a, tc.b)
	})
}

// rotateSecret switches the given nodes from the old secret file to the next one, by restarting them one at a time. It
// then checks that the cluster refuses a node that still uses the old secret. Pass the nodes sorted by name.
func (tc *testCluster) rotateSecret(old, next string, nodes ...*member) {
	t := tc.t
	var names []string
	for _, m := range nodes {
		names = append(names, m.name)
	}
	all := strings.Join(names, ", ")
	retry(t, "wait for a healthy cluster", tc.health)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	restart := func(m *member, secret, extra string) {
		m.stop()
		l.awaitProgress(loadStep)
		m.args = append(m.args, "--cluster-secret-file", secret, "--cluster-extra-secret-file", extra)
		m.start()
	}
	unused := "no node; accepted by " + all
	for i, round := range []struct{ secret, extra, usedBy string }{{old, next, unused}, {next, old, unused}, {next, "", "all nodes"}} {
		for _, m := range nodes {
			restart(m, round.secret, round.extra)
			retry(t, "wait for a healthy cluster", tc.health)
			tc.logEvent(fmt.Sprintf("node %s completed round %d", m.name, i+1))
		}
		awaitText(t, "used by "+round.usedBy+"\n", tc.a.statusOutput)
	}

	// Restart node b so that it authenticates with the retired secret. Node b also accepts the new secret, so it trusts
	// its peers. The peers no longer accept the retired secret, so they must refuse node b's connections, both for
	// gossip and for the replication log.
	restart(tc.b, old, next)
	awaitText(t, "the sender does not use this node's cluster secret", tc.a.process.Log.String)
	// Expect a failed TLS handshake only in a cluster with a witness. A cluster without one keeps its log in
	// PostgreSQL. There, node b is already refused by gossip, so no handshake is attempted.
	if tc.w != nil {
		awaitText(t, "certificate signed by unknown authority", tc.a.process.Log.String)
	}
	tc.a.awaitAdminText("/api/v1/cluster", "b cannot be reached")
	tc.logEvent("the retired secret was refused")

	must(t, os.WriteFile(old, []byte("a secret that was edited"), 0o600))
	tc.b.signal(syscall.SIGHUP)
	awaitText(t, "configuration changes need a restart", tc.b.process.Log.String)

	restart(tc.b, next, next)
	retry(t, "wait for a healthy cluster", tc.health)
	tc.logEvent("node b rejoined")
	l.finish()
	tc.verifyReplicas(tc.a)
}

// statusOutput returns the output of "broker cluster status", whether or not the command succeeds.
func (m *member) statusOutput() string {
	out, _ := runBroker(m.t, "cluster", "status", "--admin", m.admin)
	return out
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
