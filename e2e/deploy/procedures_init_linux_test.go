package deploy

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// generatedCluster is a cluster from "broker init --cluster". Its nodes have their own network namespaces, and use the
// generated directories in place.
type generatedCluster struct {
	*drill
	network *harness.LAN
	nodes   []*machine // the first two are brokers
}

// TestDocumentedProcedures runs the commands of the guides against a cluster of plain processes.
func TestDocumentedProcedures(t *testing.T) {
	g := &generatedCluster{drill: newDrill(t), network: harness.NewFreeLAN(t, 3)}
	g.profile = `broker() { confirmed "$LEASEMQ_BROKER" "$@"; }
scp() { :; }
if [ -d leasemq ]; then . leasemq/admin.env; fi`
	g.install("")
	g.perform(g.awaitAll,
		procedure{"add a user", g.addUser},
		procedure{"restrict a user", g.restrictUser},
		procedure{"revoke a user", g.revokeUser},
		procedure{"change permissions in the files", g.changeFiles},
		procedure{"rotate a password", g.rotatePassword},
		procedure{"rotate a key", g.rotateKey},
		procedure{"renew the certificate", func() { g.expectChange(g.certificates, g.renewCertificate) }},
		procedure{"rotate the cluster secret", func() { g.expectChange(g.clusterSecrets, g.rotateClusterSecret) }},
		procedure{"replace every node", g.replaceNodes},
		procedure{"restore into a new installation", g.restoreElsewhere},
		procedure{"regain the admin password", g.regainAdminPassword},
	)
}

// machine is the network namespace and the directory of one node.
type machine struct {
	namespace, dir string
	env            []string
	process        *harness.Node
}

// command returns a command line that runs the broker's binary on the machine.
func (m *machine) command(args ...string) []string {
	enter := []string{"ip", "netns", "exec", m.namespace, "env", "-i", "-C", m.dir}
	return slices.Concat(enter, m.env, []string{os.Getenv(harness.BrokerVariable)}, args)
}

// start starts nodes, and waits until they are ready.
func (g *generatedCluster) start(nodes ...*machine) {
	for _, m := range nodes {
		process := harness.SpawnCommand(g.owner, m.command("serve", "--config", "broker.yaml"))
		m.process = process
		g.owner.Cleanup(func() {
			if g.owner.Failed() {
				g.owner.Logf("log of %s:\n%s", m.dir, process.Log)
			}
		})
	}
	g.awaitReady(nodes)
}

func (g *generatedCluster) awaitReady(nodes []*machine) {
	for _, m := range nodes {
		g.await(shellQuote(m.command("health")...))
	}
}

func (g *generatedCluster) awaitAll() {
	g.awaitReady(g.nodes)
	g.awaitHealthy()
}

// install generates new secrets for a new site, and starts it, from a backup if the path is not empty.
func (g *generatedCluster) install(backup string) {
	g.dir = g.owner.TempDir()
	g.nodes = nil
	script := documented(g.t, "deploy/cluster.md", "Deploy on three machines", "sh")[0]
	for i, name := range []string{"a", "b", "c"} {
		script = strings.ReplaceAll(script, fmt.Sprint("10.0.0.", i+1), g.network.Address(i))
		g.nodes = append(g.nodes, &machine{namespace: g.network.Names[i], dir: g.dir + "/leasemq/" + name})
	}
	g.sh(script)
	if backup == "" {
		g.start(g.nodes...)
		g.awaitHealthy()
	} else {
		g.startFrom(backup)
	}
	g.useBrokers(g.network.Address(0), g.network.Address(1))
	g.usePassword(g.sh(`. leasemq/app.env; echo "$APP_PASSWORD"`))
	g.useKey("app", g.sh(`. leasemq/app.env; echo "$AWS_SECRET_ACCESS_KEY"`))
	g.useAdminPassword(g.sh(`echo "$BROKER_ADMIN_PASSWORD"`))
	g.useAdminToken(g.sh(`echo "$BROKER_ADMIN_TOKEN"`))
}

func (g *generatedCluster) startFrom(backup string) {
	steps := documented(g.t, "operate/backups.md", "Restore a cluster", "sh")
	g.sh(strings.NewReplacer("monday.tar", backup, "a/data", "leasemq/a/data").Replace(steps[0]))
	g.start(g.nodes...)
	g.sh(steps[1])
	// The new cluster secret cannot decrypt the key that was added through the API.
	g.sh("broker user key rm " + g.app.key.Load().id)
}

func (g *generatedCluster) restoreElsewhere() {
	g.restore(func() { g.sh("broker backup download monday.tar") }, func() {
		for _, m := range g.nodes {
			m.process.Kill()
		}
		g.install(g.dir + "/monday.tar")
	})
}

func (g *generatedCluster) changeFiles() {
	const apply = "\ncp leasemq/a/{users,acl} leasemq/b\nbroker definitions apply -c leasemq/a/broker.yaml"
	password := lastWord(g.sh("broker user add billing --generate --users-file leasemq/a/users"))
	g.sh(`printf 'user billing\nqueue all invoices*\n' >> leasemq/a/acl` + apply)
	g.grant("billing sends", stompAttempt("billing", password, "SEND", "invoices"))
	g.checkAccess()
	g.sh("sed -i '/billing/d; /invoices/d' leasemq/a/acl" + apply)
	g.revoke("billing sends")
}

func (g *generatedCluster) rotatePassword() {
	blocks := documented(g.t, "deploy/authentication.md", "Change a password", "sh")
	ann := g.sh(strings.ReplaceAll(blocks[0], "worker", "ann"))
	g.grant("ann monitors", adminAttempt(basicAuth("ann", ann), "queues"))
	password, _, _ := strings.Cut(g.sh(blocks[1]), "\n")
	g.usePassword(password)
}

func (g *generatedCluster) rotateKey() {
	g.useKey("app-2", g.sh(inline(g.t, "deploy/authentication.md", "broker user key add app-2 --user app")))
	g.app.awaitProgress(g.t)
	g.sh("openssl rand -hex 20 | tee leasemq/{a,b}/sqs-secret")
	g.sh("cd leasemq/a\n" + inline(g.t, "deploy/authentication.md", "broker definitions apply -c broker.yaml"))
}

func (g *generatedCluster) renewCertificate() { g.follow("deploy/tls.md", "Renew a certificate") }

// rotateClusterSecret follows the table in tls.md.
func (g *generatedCluster) rotateClusterSecret() {
	g.sh("umask 077; openssl rand -hex 32 | tee leasemq/{a,b,c}/cluster-secret-new")
	for _, round := range []struct{ secret, extra string }{
		{"cluster-secret", "cluster-secret-new"}, {"cluster-secret-new", "cluster-secret"}, {"cluster-secret-new", ""},
	} {
		primary := slices.IndexFunc(g.nodes, func(m *machine) bool {
			_, err := g.try(shellQuote(m.command("health", "--primary")...))
			return err == nil
		})
		for _, m := range slices.Concat(g.nodes[primary+1:], g.nodes[:primary+1]) {
			m.process.Stop()
			m.env = []string{"BROKER_CLUSTER_SECRET_FILE=" + round.secret, "BROKER_CLUSTER_EXTRA_SECRET_FILE=" + round.extra}
			g.start(m)
		}
	}
}

func (g *generatedCluster) replaceNodes() {
	for _, m := range g.nodes {
		m.process.Stop()
		noError(g.t, os.RemoveAll(m.dir+"/data"))
		g.start(m)
		g.awaitAll()
	}
}

// regainAdminPassword loses admin.env, which holds both of the operator's credentials.
func (g *generatedCluster) regainAdminPassword() {
	script := documented(g.t, "deploy/admin-access.md", "Reset the admin password", "sh")[0]
	onMachine := `unset "${!BROKER_@}"; broker() { ip netns exec ` + g.nodes[0].namespace + ` "$LEASEMQ_BROKER" "$@"; }`
	g.useAdminPassword(g.sh(onMachine + "\ncd leasemq\n" + script))
}
