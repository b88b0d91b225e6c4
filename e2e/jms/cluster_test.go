package jms

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
)

// Credentials of the only user of a test cluster.
const (
	clusterUser     = "shop"
	clusterPassword = "shop-password"
)

// databaseFlag selects a database for the replication log.
const databaseFlag = "--cluster-database-url"

// member is a cluster node. Its directory and addresses stay the same across restarts.
type member struct {
	*harness.Node
	args  []string
	ports string // path of the ports file
}

func (m *member) start(t *testing.T) {
	t.Helper()
	_ = os.Remove(m.ports) // The file does not exist before the first start.
	m.Node = harness.SpawnWithPrefix(t, nil, m.args...)
}

// get decodes a response of the node's admin API into out, and reports whether that succeeded.
func (m *member) get(t *testing.T, path string, out any) bool {
	status, body, err := harness.Get(t, "http://"+m.Admin+"/api/v1/"+path)
	return err == nil && status == http.StatusOK && json.Unmarshal(body, out) == nil
}

// writeClusterUser returns the path of a new password file with clusterUser.
func writeClusterUser(t *testing.T) string {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(clusterPassword), bcrypt.MinCost)
	must(t, err)
	users := filepath.Join(t.TempDir(), "users")
	must(t, os.WriteFile(users, []byte(clusterUser+":"+string(hash)+"\n"), 0o600))
	return users
}

// startCluster starts two brokers and a witness, and returns the brokers. Clients must log in as clusterUser. The
// arguments are added to the brokers' command lines. If they select a database for the log, there is no witness.
func startCluster(t *testing.T, args ...string) []*member {
	t.Helper()
	users := writeClusterUser(t)
	names := []string{"a", "b", "w"}
	if slices.Contains(args, databaseFlag) {
		names = names[:2]
	}
	free := clustertest.FreeAddresses(t, 6*len(names))
	gossip, free := free[:len(names)], free[len(names):]
	var members []*member
	for i, name := range names {
		own := free[5*i:]
		m := &member{ports: filepath.Join(t.TempDir(), "ports.json")}
		m.args = []string{
			"--node", name, "--data", t.TempDir(), "--ports-file", m.ports, "--users-file", users,
			"--gossip-listen", gossip[i], "--join", strings.Join(gossip, ","), "--cluster-relay-listen=:0", "--cluster-listen", own[0], "--admin-listen", own[1],
		}
		if name == "w" {
			m.args = append(m.args, "--witness")
		} else {
			m.args = append(m.args, "--frontends", "openwire,stomp,amqp", "--openwire-listen", own[2], "--amqp-listen", own[4],
				"--stomp-listen", own[3], "--stomp-ws-listen", "127.0.0.1:0")
			m.args = append(m.args, args...)
		}
		m.start(t)
		members = append(members, m)
	}
	for _, m := range members {
		m.AwaitListeners(m.ports)
	}
	t.Cleanup(func() {
		for _, m := range members {
			if t.Failed() {
				t.Logf("log of node %s since its last start:\n%s", m.args[1], m.Log)
			}
		}
	})
	return members[:2]
}

// awaitPrimary waits until one of the brokers is the primary and has a replicating standby. It returns the primary.
func awaitPrimary(t *testing.T, brokers []*member) (primary *member) {
	t.Helper()
	await(t, "a primary with a standby", func() bool {
		for _, m := range brokers {
			var status struct {
				Role  string
				Nodes []struct {
					Role      string
					Reachable bool
					Applied   uint64
				}
			}
			if !m.get(t, "cluster", &status) || status.Role != "primary" {
				continue
			}
			for _, n := range status.Nodes {
				if n.Role == "standby" && n.Reachable && n.Applied > 0 {
					primary = m
					return true
				}
			}
		}
		return false
	})
	return primary
}

// await polls done until it returns true, and fails the test if that takes too long.
func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(harness.StopTimeout); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
