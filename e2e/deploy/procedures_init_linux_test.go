package deploy

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/leasemq/broker/e2e/harness"
)

// generatedCluster is a cluster from "broker init --cluster". Its nodes have their own network namespaces, and use the
// generated directories in place.
type generatedCluster struct{ *drill }

func newGeneratedCluster(d *drill) deployment {
	d.profile = `broker() { confirmed "$LEASEMQ_BROKER" "$@"; }
scp() { :; }
if [ -d leasemq ]; then . leasemq/admin.env; fi`
	return generatedCluster{d}
}

func (g generatedCluster) install(backup string) {
	g.dir = g.t.TempDir()
	g.nodes = nil
	script := documented(g.t, "deploy/cluster.md", "Deploy on three machines", "sh")[0]
	broker := os.Getenv(harness.BrokerVariable)
	for i, name := range []string{"a", "b", "c"} {
		script = strings.ReplaceAll(script, fmt.Sprint("10.0.0.", i+1), g.network.Address(i))
		g.nodes = append(g.nodes, &container{
			t: g.t, namespace: g.network.Names[i], address: g.network.Address(i),
			rootfs: "/", user: "0:0", workDir: g.dir + "/leasemq/" + name, env: map[string]string{},
			command: []string{broker, "serve", "--config", "broker.yaml"}, ready: []string{broker, "health"},
		})
	}
	g.sh(script)
	if backup == "" {
		g.start()
		g.awaitHealthy()
	} else {
		g.startFrom(backup)
	}
	g.useBrokers(2)
	g.usePassword(g.sh(`. leasemq/app.env; echo "$APP_PASSWORD"`))
	g.useKey("app", g.sh(`. leasemq/app.env; echo "$AWS_SECRET_ACCESS_KEY"`))
	g.useAdminPassword(g.sh(`echo "$BROKER_ADMIN_PASSWORD"`))
	g.useAdminToken(g.sh(`echo "$BROKER_ADMIN_TOKEN"`))
}

func (g generatedCluster) startFrom(backup string) {
	steps := documented(g.t, "operate/backups.md", "Restore a cluster", "sh")
	g.sh(strings.NewReplacer("monday.tar", backup, "a/data", "leasemq/a/data").Replace(steps[0]))
	g.start()
	g.awaitReady()
	g.sh(steps[1])
	// The new cluster secret cannot decrypt the key that was added through the API.
	g.sh("broker user key rm " + g.app.key.Load().id)
}

func (g generatedCluster) backUp() string {
	g.sh("broker backup download monday.tar")
	return g.dir + "/monday.tar"
}

func (g generatedCluster) changeFiles() {
	const apply = "\ncp leasemq/a/{users,acl} leasemq/b\nbroker definitions apply -c leasemq/a/broker.yaml"
	password := lastWord(g.sh("broker user add billing --generate --users-file leasemq/a/users"))
	g.sh(`printf 'user billing\nqueue all invoices*\n' >> leasemq/a/acl` + apply)
	g.grant("billing sends", stompAttempt("billing", password, "SEND", "invoices"))
	g.checkAccess()
	g.sh("sed -i '/billing/d; /invoices/d' leasemq/a/acl" + apply)
	g.revoke("billing sends")
}

func (g generatedCluster) rotatePassword() {
	blocks := documented(g.t, "deploy/authentication.md", "Change a password", "sh")
	ann := g.sh(strings.ReplaceAll(blocks[0], "worker", "ann"))
	g.grant("ann monitors", adminAttempt(basicAuth("ann", ann), "queues"))
	password, _, _ := strings.Cut(g.sh(blocks[1]), "\n")
	g.usePassword(password)
}

func (g generatedCluster) rotateKey() {
	g.useKey("app-2", g.sh(inline(g.t, "deploy/authentication.md", "broker user key add app-2 --user app")))
	g.app.awaitProgress(g.t)
	g.sh("openssl rand -hex 20 | tee leasemq/{a,b}/sqs-secret")
	g.sh("cd leasemq/a\n" + inline(g.t, "deploy/authentication.md", "broker definitions apply -c broker.yaml"))
}

func (g generatedCluster) renewCertificate() { g.follow("deploy/tls.md", "Renew a certificate") }

// rotateClusterSecret follows the table in tls.md.
func (g generatedCluster) rotateClusterSecret() {
	g.sh("umask 077; openssl rand -hex 32 | tee leasemq/{a,b,c}/cluster-secret-new")
	for _, round := range []struct{ secret, extra string }{
		{"cluster-secret", "cluster-secret-new"}, {"cluster-secret-new", "cluster-secret"}, {"cluster-secret-new", ""},
	} {
		primary := slices.IndexFunc(g.nodes, func(c *container) bool {
			_, err := c.exec(c.command[0], "health", "--primary")
			return err == nil
		})
		for _, c := range slices.Concat(g.nodes[primary+1:], g.nodes[:primary+1]) {
			c.process.Stop()
			c.env["BROKER_CLUSTER_SECRET_FILE"] = round.secret
			c.env["BROKER_CLUSTER_EXTRA_SECRET_FILE"] = round.extra
			c.start()
			c.await(c.ready...)
		}
	}
}

func (g generatedCluster) replaceNode(i int) {
	c := g.nodes[i]
	c.process.Stop()
	noError(g.t, os.RemoveAll(c.workDir+"/data"))
	c.start()
}

// regainAdminPassword loses admin.env, which holds both of the operator's credentials.
func (g generatedCluster) regainAdminPassword() {
	script := documented(g.t, "deploy/admin-access.md", "Reset the admin password", "sh")[0]
	onMachine := `unset "${!BROKER_@}"; broker() { ip netns exec ` + g.nodes[0].namespace + ` "$LEASEMQ_BROKER" "$@"; }`
	g.useAdminPassword(g.sh(onMachine + "\ncd leasemq\n" + script))
}
