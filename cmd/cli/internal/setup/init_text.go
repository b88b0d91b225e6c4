package setup

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/broker/internal/printable"
)

// initText builds a file or the instructions of "broker init". Package text/template is avoided, because its use of
// reflection keeps every exported method in the binary.
type initText struct{ strings.Builder }

func (t *initText) linef(format string, args ...any) {
	fmt.Fprintf(t, format, args...)
	t.WriteByte('\n')
}

// path returns the path of a generated file, quoted for a shell.
func (v initValues) path(names ...string) string {
	return printable.ShellWord(filepath.Join(v.Dir, filepath.Join(names...)))
}

// config returns a node's broker.yaml.
func (v initValues) config(n initNode) string {
	var t initText
	t.linef("# $CONFIG_DIR stands for the directory of this file.")
	t.linef("# Other machines connect over TLS. The plain listeners stay on this address.")
	t.linef("listen: 127.0.0.1")
	if len(v.Frontends) > 0 && !n.Witness {
		t.linef("frontends: [%s]", strings.Join(v.Frontends, ", "))
	}
	t.linef("storage:")
	t.linef("  dir: $CONFIG_DIR/data")
	if n.clustered() {
		v.writeClusterConfig(&t, n)
	}
	if !n.Witness {
		if n.clustered() {
			t.linef("# Users, keys, permissions, roles and quotas seed a new cluster. %s", initApplyHint)
		}
		t.linef("users_file: $CONFIG_DIR/users")
		t.linef("acl_file: $CONFIG_DIR/acl")
	}
	t.linef("tls:")
	t.linef("  cert_file: $CONFIG_DIR/server.pem")
	t.linef("  key_file: $CONFIG_DIR/server-key.pem")
	if len(v.HostNames) > 0 {
		t.linef("# The names that HTTP requests and the URLs in SNS messages may have. Behind a proxy, set sqs.url_base.")
		t.linef("allowed_hosts:")
		for _, host := range v.HostNames {
			t.linef("  - %q", host)
		}
	}
	writeAdminConfig(&t, n)
	if !n.Witness {
		for _, p := range v.Protocols {
			p.writeConfig(&t, n)
		}
	}
	return t.String()
}

func (v initValues) writeClusterConfig(t *initText, n initNode) {
	t.linef("node:")
	t.linef("  name: %s", n.Name)
	if host := n.AdvertiseHost(); host != "" {
		t.linef("  # The name that update_cluster_clients gives to clients. " +
			"Change it in a copy of this file for another broker.")
		t.linef("  advertise_host: %q", host)
	}
	t.linef("cluster:")
	t.linef("  # A node refuses the data directory of a cluster with another name.")
	t.linef("  name: %s", v.ClusterName)
	if n.Witness {
		t.linef("  witness: true")
	}
	t.linef("  secret_file: $CONFIG_DIR/cluster-secret")
	t.linef("  join:")
	for _, member := range v.Nodes {
		t.linef("    - %q", member.Address(7946))
	}
	if address := n.Advertise(); address != "" {
		t.linef("  advertise: %q", address)
	}
	t.linef("  listen: %q", n.ClusterListen(6222))
	t.linef("  gossip_listen: %q", n.ClusterListen(7946))
	t.linef("  relay_listen: %q", n.ClusterListen(7947))
}

func writeAdminConfig(t *initText, n initNode) {
	t.linef("\nadmin:")
	if n.PortOffset != 0 {
		t.linef(`  listen: ":%s"`, n.Port(9325))
	}
	t.linef("  tls_listen: 0.0.0.0:%s", n.Port(9335))
	if !n.Witness {
		t.linef("  # The roles are monitor (read-only, also for /metrics), operator and admin.")
		t.linef("  roles:")
		t.linef("    admin: [admin]")
	}
	if n.clustered() {
		t.linef("  # A token belongs to this node, so it also works without a quorum and after a restore.")
		t.linef("  tokens:")
		t.linef("    - name: cluster")
		t.linef("      role: admin")
		t.linef("      secret_file: $CONFIG_DIR/admin-token")
	}
}

func (p initProtocol) writeConfig(t *initText, n initNode) {
	t.linef("%s:", p.Section)
	if n.PortOffset != 0 {
		for _, key := range slices.Sorted(maps.Keys(p.PlainPorts)) {
			t.linef(`  %s: ":%s"`, key, n.Port(p.PlainPorts[key]))
		}
	}
	t.linef("  tls_listen: 0.0.0.0:%s", n.Port(p.TLSPort))
	if p.Section == "sqs" {
		t.linef("  access_keys:")
		t.linef("    - id: app")
		t.linef("      secret_file: $CONFIG_DIR/sqs-secret")
	}
}

const initApplyHint = `After an edit, run "broker definitions apply".`

func initACL(n initNode) string {
	hint := "The broker applies changes when you save it."
	if n.clustered() {
		hint = initApplyHint
	}
	return "# Anything that this file does not allow is denied. " + hint + `
user app
queue all *
topic all #
topic readwrite $exchange/#
topic write $temp/#
topic read $SYS/broker/#

# To let the links of another LeaseMQ broker connect, run "broker user add site" and uncomment these lines. The rule
# "bridge" keeps messages unchanged. It lets the user claim any sender, so do not give it to applications.
#user site
#bridge
#queue all *
#topic all #
#topic readwrite $exchange/#
#topic write $temp/#
`
}

// command writes an indented command for the user to paste.
func (t *initText) command(words ...string) { t.linef("  %s", printable.Command(words...)) }

func (v initValues) writeAdminLogin(t *initText, n initNode) {
	if n.clustered() {
		t.linef("# The login for the broker command and the REST API. To log in as a user instead, pass --admin-user.")
		t.linef("export BROKER_ADMIN_TOKEN=%s", v.AdminToken)
		t.linef("# The login for the console.")
	} else {
		t.linef("# The login for the broker command, the REST API and the console. A token would take precedence.")
		t.linef("unset BROKER_ADMIN_TOKEN")
	}
	t.linef("export BROKER_ADMIN_USER=admin")
	t.linef("export BROKER_ADMIN_PASSWORD=%s", v.AdminPassword)
}

func (v initValues) adminEnv(n initNode) string {
	var t initText
	v.writeAdminLogin(&t, n)
	t.linef("export BROKER_ADMIN_CA=%s", v.path(CAFile))
	if n.clustered() {
		var urls []string
		for _, member := range v.Nodes {
			if !member.Witness {
				urls = append(urls, "https://"+member.Address(9335))
			}
		}
		t.adminURLs(urls)
	} else {
		t.linef(`# The configuration, for commands that work on local files, such as "broker config check".`)
		t.linef("export BROKER_CONFIG=%s", v.path("broker.yaml"))
	}
	return t.String()
}

// adminURLs writes the variable that lists a cluster's brokers.
func (t *initText) adminURLs(urls []string) {
	t.linef("# The brokers of the cluster. Commands use the first one that responds.")
	t.linef("export BROKER_ADMIN='%s'", strings.Join(urls, ","))
}

// nodeAdminEnv contains no paths, so that a node's directory can be moved.
func (v initValues) nodeAdminEnv(n initNode) string {
	var t initText
	v.writeAdminLogin(&t, n)
	t.linef("# Node %s, from its own machine.", n.Name)
	t.linef("export BROKER_ADMIN=http://127.0.0.1:%s", n.Port(9325))
	return t.String()
}

func (v initValues) appEnv() string {
	var t initText
	var titles []string
	for _, p := range v.Protocols {
		if p.Section != "sqs" {
			titles = append(titles, p.Title)
		}
	}
	// A frontend from a plugin probably takes passwords too.
	if len(titles) > 0 || len(v.Frontends) > len(v.Protocols) {
		t.linef("# The login for clients (%s).", cmp.Or(strings.Join(titles, ", "), "except SQS"))
		t.linef("export APP_USER=app")
		t.linef("export APP_PASSWORD=%s", v.AppPassword)
	}
	if v.servesSQS() {
		t.linef("# The access key for SQS clients.")
		t.linef("export AWS_ACCESS_KEY_ID=app")
		t.linef("export AWS_SECRET_ACCESS_KEY=%s", v.SQSSecret)
		t.linef("export AWS_DEFAULT_REGION=us-east-1")
	}
	return t.String()
}

func (v initValues) standaloneInstructions(n initNode) string {
	var t initText
	t.linef("Created a configuration with new credentials. Start the broker:\n")
	t.command("broker", "serve", "--config", filepath.Join(v.Dir, "broker.yaml"))
	t.linef("\nThen manage it from another terminal, or at https://%s/console/:\n", n.Address(9335))
	t.linef("  . %s", v.path("admin.env"))
	t.linef("  broker queue ls")
	t.linef("  broker user add NAME --rule 'queue all *'")
	t.linef("\nTLS ports: %s.", v.tlsPorts(n))
	v.writeCertificateInstructions(&t)
	return t.String()
}

func (v initValues) clusterInstructions() string {
	var t initText
	first := v.Nodes[0]
	t.linef("Created a directory for each node in %s, with new credentials.", v.path())
	t.linef("The CA is new too, so the clients of an existing broker cannot connect. To keep them, use --from instead.")
	v.writeStartInstructions(&t)
	t.linef("\nClients connect to any broker. Open these TLS ports to them:")
	for _, n := range v.Nodes {
		t.linef("- %s at %s: %s", n.Name, n.Host, v.tlsPorts(n))
	}
	t.linef("\nOnce all three nodes run, manage the cluster from here, or at https://%s/console/:\n", first.Address(9335))
	t.linef("  . %s", v.path("admin.env"))
	t.linef("  broker cluster status")
	t.linef("")
	v.writeCertificateInstructions(&t)
	return t.String()
}

// writeStartInstructions explains how to start the nodes of a cluster.
func (v initValues) writeStartInstructions(t *initText) {
	if v.Nodes[0].Local() {
		t.linef("All nodes run on this machine; for three machines, use --nodes. Start each in its own terminal:\n")
		for _, n := range v.Nodes {
			t.command("broker", "serve", "--config", filepath.Join(v.Dir, n.Name, "broker.yaml"))
		}
	} else {
		t.linef(`Copy each directory to its node's machine, for example with "scp -rp", and start the node there:`)
		t.linef("")
		for _, n := range v.Nodes {
			t.linef("On %s, next to the directory %s:", n.Host, n.Name)
			t.command("broker", "serve", "--config", n.Name+"/broker.yaml")
		}
		t.linef("\nOpen these ports between the nodes, and to no other machine:")
		for _, n := range v.Nodes {
			gossip := n.Port(7946)
			t.linef("- %s at %s: TCP %s, %s and %s; UDP %s", n.Name, n.Host, n.Port(6222), gossip, n.Port(7947), gossip)
		}
	}
}

// tlsPorts lists the ports that a node opens to clients.
func (v initValues) tlsPorts(n initNode) string {
	admin := "admin " + n.Port(9335)
	if n.Witness {
		return "only " + admin + ", for monitoring, because it is the witness"
	}
	var ports []string
	for _, p := range v.Protocols {
		ports = append(ports, p.Title+" "+n.Port(p.TLSPort))
	}
	return strings.Join(append(ports, admin), ", ")
}

func (v initValues) writeCertificateInstructions(t *initText) {
	t.linef("Applications need the credentials in %s and must trust %s.", v.path("app.env"), v.path(CAFile))
	t.linef("The certificate is valid for: %s", v.CertificateHosts)
	t.linef("Keep %s private. It is needed only to renew the certificate, within 27 months:\n", v.path(caKeyFile))
	t.command("broker", "cert", "renew", "--", filepath.Clean(v.Dir))
}
