package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// These tests revoke each kind of credential on each kind of node. A revocation must take effect, or its command must say
// where it has not. A second credential of the same kind is the control, and must keep working.

// issued is a credential to revoke, with its control.
type issued struct {
	credentialKind
	user         string
	use, control func(*harness.Node) error
	warnings     string // of the command that revoked it
}

// issueAll issues two credentials of each kind, and waits until they work on a node. The prefix keeps their names apart.
func (a *authority) issueAll(prefix string, on *harness.Node) (all []*issued) {
	for _, kind := range credentialKinds {
		if on.STOMP == "" && !kind.admin {
			continue // a witness
		}
		c := &issued{credentialKind: kind, user: prefix + "-revoked-" + kind.name}
		c.use = kind.issue(a, c.user)
		c.control = kind.issue(a, prefix+"-control-"+kind.name)
		retry(a.t, "use a new "+kind.name, func() error { return errors.Join(c.use(on), c.control(on)) })
		all = append(all, c)
	}
	return all
}

func (a *authority) revokeAll(all []*issued) {
	for _, c := range all {
		c.warnings = a.revoke(c.credentialKind, c.user)
	}
}

// requireRevoked waits until the control works, so that a refusal has no other cause.
func (c *issued) requireRevoked(t *testing.T, on *harness.Node) {
	t.Helper()
	retry(t, "use the control "+c.name, func() error { return c.control(on) })
	if c.use(on) == nil {
		t.Errorf("a revoked %s works; the command's warnings were %q", c.name, c.warnings)
	}
}

// awaitRevoked is like requireRevoked, for a node that learns of a revocation with a delay.
func (c *issued) awaitRevoked(t *testing.T, on *harness.Node) {
	t.Helper()
	retry(t, "wait for the revocation of the "+c.name, func() error {
		if c.use(on) == nil {
			return errors.New("it still works")
		}
		return nil
	})
	c.requireRevoked(t, on)
}

func TestRevocationsInACluster(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	type node func(*grayCluster) *harness.Member
	var (
		primary node = func(g *grayCluster) *harness.Member { return g.Primary() }
		standby node = func(g *grayCluster) *harness.Member { return g.Shards[len(g.Shards)-1].Standby() }
		witness node = func(g *grayCluster) *harness.Member { return g.Shard.Members[2] }
	)
	type row struct {
		name string
		node node
		test func(*authority, *grayCluster, *harness.Member, []*issued)
	}
	for d, rows := range map[deployment][]row{
		onEmbedded: {
			{"connected-primary", primary, revokeWhileConnected},
			{"connected-standby", standby, revokeWhileConnected},
			{"connected-witness", witness, revokeWhileConnected},
			{"cut-off-standby", standby, revokeWhileCutOff},
			{"cut-off-witness", witness, revokeWhileCutOff},
			{"restarted-standby", standby, revokeWhileStopped},
			{"restarted-witness", witness, revokeWhileStopped},
			{"restarted-primary", primary, revokeWhileStopped},
		},
		onPostgres: {{"cut-off-standby", standby, revokeWhileCutOff}},
		onShards:   {{"cut-off-standby", standby, revokeWhileCutOff}},
	} {
		t.Run(string(d), func(t *testing.T) {
			a := newAuthority(t)
			g := startGray(t, d, a.configFlag())
			a.nodes = func() []*harness.Node {
				nodes := []*harness.Node{g.Primary().Node}
				for _, m := range g.Cluster.Members() {
					if m.Running() && m.Node != nodes[0] {
						nodes = append(nodes, m.Node)
					}
				}
				return nodes
			}
			for _, m := range g.Cluster.Members() {
				m.Token = rootToken
			}
			a.setTokens([]string{rootToken})
			for _, row := range rows {
				t.Log(row.name) // the rows share the cluster, whose helpers need this test
				g.AwaitHealthy()
				m := row.node(g)
				row.test(a, g, m, a.issueAll(row.name, m.Node))
			}
		})
	}
}

func revokeWhileConnected(a *authority, _ *grayCluster, m *harness.Member, all []*issued) {
	for _, c := range all {
		c.warnings = a.revoke(c.credentialKind, c.user)
		if strings.Contains(c.warnings, "node "+m.Name) { // the machine is too busy
			c.awaitRevoked(a.t, m.Node)
		}
		c.requireRevoked(a.t, m.Node)
	}
}

func revokeWhileStopped(a *authority, _ *grayCluster, m *harness.Member, all []*issued) {
	m.Stop()
	a.revokeAll(all)
	m.Start()
	for _, c := range all {
		if c.use(m.Node) == nil {
			a.t.Errorf("a revoked %s works right after the restart", c.name)
		}
	}
	for _, c := range all {
		c.requireRevoked(a.t, m.Node)
	}
}

// revokeWhileCutOff separates a node from the primary of shard 0. A standby still receives its shard's messages, and can make
// a backup of them. A witness can start a handover.
func revokeWhileCutOff(a *authority, g *grayCluster, m *harness.Member, all []*issued) {
	primary := g.Primary()
	healPrimary := g.lan.Cut(primary.Index(), g.lan.Address(m.Index()))
	healNode := g.lan.Cut(m.Index(), g.lan.Address(primary.Index()))
	a.revokeAll(all)
	for _, c := range all {
		isToken := c.revoke == ""
		if !isToken && !strings.Contains(c.warnings, "node "+m.Name) && c.use(m.Node) == nil {
			a.t.Errorf("a revoked %s works on %s, but the command's warnings were %q", c.name, m.Name, c.warnings)
		}
		switch {
		case !c.admin: // the node cannot relay clients to the primary
		case isToken || !m.Witness:
			c.awaitRevoked(a.t, m.Node)
		default:
			if err := c.use(m.Node); !strings.Contains(fmt.Sprint(err), "use an admin token") {
				a.t.Errorf("with a revoked %s, the witness responded with %v, want the advice to use a token", c.name, err)
			}
		}
	}
	healPrimary()
	healNode()
	for _, c := range all {
		c.awaitRevoked(a.t, m.Node)
	}
}

// A single broker that waits to replace another has no connection to it, but its store has the current messages.
func TestRevocationsOnAPostgresReplacement(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	a := newAuthority(t, rootToken)
	url := postgres().start(t).URL()
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte(strings.Repeat("secret", 8)), 0o600))
	args := []string{a.configFlag(), "--cluster-secret-file", secret}
	old := startReplacement(t, url, args...)
	a.nodes = func() []*harness.Node { return []*harness.Node{old.process} }
	all := a.issueAll("replaced", old.process)

	next := startReplacement(t, url, args...)
	next.awaitAdminText("/readyz", "200 OK")
	a.nodes = func() []*harness.Node { return []*harness.Node{old.process, next.process} }
	a.revokeAll(all)
	for _, c := range all {
		if c.admin {
			c.awaitRevoked(t, next.process)
		}
	}
	old.stop()
	for _, c := range all {
		c.requireRevoked(t, next.process)
	}
}

func TestRevocationsInMemory(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	a := newAuthority(t, rootToken)
	n := harness.StartNode(t, "--memory", a.configFlag())
	a.nodes = func() []*harness.Node { return []*harness.Node{n} }
	all := a.issueAll("memory", n)
	a.revokeAll(all)
	for _, c := range all {
		c.requireRevoked(t, n)
	}

	n.Stop()
	n = harness.StartNode(t, "--memory", a.configFlag())
	for _, c := range all {
		if c.use(n) == nil && !strings.Contains(c.warnings, "a restart undoes") {
			t.Errorf("a revoked %s works after a restart, but the command's warnings were %q", c.name, c.warnings)
		}
	}
}

// On ECS or Fly, secrets are rotated by deploying a new single broker with other settings.
func TestRevocationsByRedeployingOnPostgres(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	url := postgres().start(t).URL()
	deploy := func(users, keys, admins, acl, retention string) *member {
		dir := t.TempDir()
		write := func(name, content string) string {
			must(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
			return filepath.Join(dir, name)
		}
		var entries []string
		for user := range strings.FieldsSeq(users) {
			name, password, _ := strings.Cut(user, ":")
			entries = append(entries, fmt.Sprintf("{name: %s, password_file: %s}", name, write(name, password)))
		}
		m := startReplacement(t, url, "--cluster-secret-file", write("secret", strings.Repeat("secret", 8)), "--config", write("broker.yaml", fmt.Sprintf(`
users: [%s]
sqs: {access_keys: [%s]}
admin: {tokens: [{name: root, role: admin, secret: %s}], roles: {admin: [%s]}}
acl_file: %s
policies: [{name: jobs, match: jobs, retention: %s}]
`, strings.Join(entries, ", "), keys, rootToken, admins, write("acl", acl), retention)))
		m.awaitAdminText("/readyz", "200 OK")
		return m
	}
	const (
		oldKeys = "{id: rotated, secret: old-secret-of-the-key}, {id: removed, secret: old-secret-of-the-key}"
		newKeys = "{id: rotated, secret: new-secret-of-the-key}"
		acl     = "user kept\nqueue all *\nuser rotated\nqueue all *\n"
	)
	a := &authority{t: t}
	old := deploy("kept:one rotated:one removed:one demoted:one edited:one", oldKeys, "kept, demoted", acl+"user demoted\nqueue all *\n", "7d")
	edited, _ := a.run(old.process, "user set edited --generate --yes")
	a.run(old.process, "queue create jobs")
	a.run(old.process, "pub jobs waiting")

	next := deploy("kept:one rotated:two demoted:one edited:two", newKeys, "kept", acl, "1s")
	n := next.process
	logIn := func(user, password string) error {
		return logInWithSTOMP(n.STOMP, nil, "login", user, "passcode", password)
	}
	send := func(user string) error {
		return harness.DialSTOMP(t, n.STOMP, "login", user, "passcode", "one").Do("SEND", "x", "destination", "/queue/other")
	}
	must(t, logInWithSTOMP(old.process.STOMP, nil, "login", "rotated", "passcode", "one")) // until the old broker stops
	old.stop()
	retry(t, "wait for the new broker", func() error { return logIn("kept", "one") })
	for _, row := range []struct {
		name             string
		revoked, control error
	}{
		{"changed password", logIn("rotated", "one"), logIn("rotated", "two")},
		{"removed user", logIn("removed", "one"), logIn("kept", "one")},
		{"file's version of a user that the API changed", logIn("edited", "two"), logIn("edited", edited)},
		{"changed key", useAccessKey(t, n, "rotated", "old-secret-of-the-key"), useAccessKey(t, n, "rotated", "new-secret-of-the-key")},
		{"removed key", useAccessKey(t, n, "removed", "old-secret-of-the-key"), nil},
		{"removed role", administer("demoted:one@"+n.Admin, nil), administer("kept:one@"+n.Admin, nil)},
		{"removed permission", send("demoted"), send("kept")},
	} {
		if row.revoked == nil || row.control != nil {
			t.Errorf("%s: got the error %v, and %v for the control; want only the first", row.name, row.revoked, row.control)
		}
	}

	// A policy applies only if it discards nothing.
	requirePolicy := func(m *member, want string) {
		t.Helper()
		if out, _ := a.run(m.process, "policy ls"); !strings.Contains(out, want) {
			t.Errorf("the policies are\n%s\nwant %s", out, want)
		}
	}
	requirePolicy(next, "retention=7d")
	requireContains(t, n.Log.String(), `would discard messages of the queue \"jobs\"`)
	requireContains(t, n.Log.String(), `files differ from the cluster in user \"edited\"`)
	next.kill()
	last := deploy("kept:one", "", "kept", acl, "3d")
	requirePolicy(last, "retention=3d")
	if useAccessKey(t, last.process, "rotated", "new-secret-of-the-key") == nil {
		t.Error("the last key of the settings works after its removal")
	}
}
