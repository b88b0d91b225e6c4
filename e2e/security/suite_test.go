// Package security runs the same security tests against every protocol frontend. To cover a new frontend, add a driver
// for it in drivers_test.go.
package security

import (
	"crypto/tls"
	"os"
	"slices"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/plugins"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// A probe is a test of one security behavior. Its run function gets a fixture whose broker is not running yet, so that
// the function can adjust the settings before it starts the broker.
type probe struct {
	name  string
	run   func(*testing.T, *fixture)
	needs feature
}

func probes() []probe {
	return []probe{
		{name: "bad login", run: badLoginIsRefused},
		{name: "anonymous listener", run: anonymousClientsAreLimited},
		{name: "queue denial", run: foreignQueuesAreDenied},
		{name: "topic denial", run: foreignTopicsAreDenied, needs: topics},
		{name: "connection quota", run: connectionsAreLimited},
		{name: "queue quota", run: queuesAreLimited, needs: queueCreation},
		{name: "topic quotas", run: subscriptionsAndRetainedBytesAreLimited, needs: topics},
		{name: "rate quota", run: publishRateIsLimited},
		{name: "queue permission revoked", run: aclReloadEndsWaitingConsumer},
		{name: "topic filtering", run: aclFiltersOpenSubscription, needs: topics},
		{name: "queue creation", run: queueCreationIsAudited, needs: queueCreation},
		{name: "certificate identity", run: certificateNamesTheUser},
		{name: "certificate before password", run: certificateOverridesThePassword},
		{name: "certificate without a name", run: namelessCertificateIsRefused},
		{name: "certificate and password", run: certificateAloneIsRefused},
		{name: "anonymous with a certificate", run: certificateLeavesTheClientAnonymous},
		{name: "required login without users", run: nobodyLogsInWithoutUsers},
		{name: "removed user", run: revocationEndsConsumer(func(f *fixture) { delete(f.passwords, "alice") })},
		{name: "changed password", run: revocationEndsConsumer(func(f *fixture) { f.passwords["alice"] += "2" })},
		{name: "API removal", run: apiRevocationEndsConsumer(removeCarol)},
		{name: "API password change", run: apiRevocationEndsConsumer(rotateCarol)},
		{name: "API permissions and quotas", run: apiPermissionsAndQuotasApply},
		{name: "API disables a user", run: disabledUserOfAFileStaysOut},
		{name: "API disables a certificate", run: disabledCertificateIsRefused},
		{name: "disconnect", run: operatorDisconnectsUser},
		{name: "trace", run: traceFollowsOneUser},
		{name: "queue trace", run: traceFollowsOneQueue},
		{name: "connection details", run: connectionShowsTLSAndTraffic},
		{name: "address limit", run: addressLimitRefusesConnections},
	}
}

func TestProbes(t *testing.T) {
	for _, p := range probes() {
		for _, d := range drivers() {
			if d.has&p.needs == p.needs {
				t.Run(p.name+"/"+d.name, func(t *testing.T) {
					t.Parallel()
					p.run(t, newFixture(t, d))
				})
			}
		}
	}
}

func TestEveryFrontendHasADriver(t *testing.T) {
	for _, p := range broker.Standard() {
		_, frontend := p.(plugins.Frontend)
		if frontend && !slices.ContainsFunc(drivers(), func(d driver) bool { return d.name == p.Name() }) {
			t.Errorf("frontend %s has no driver", p.Name())
		}
	}
}

func badLoginIsRefused(t *testing.T, f *fixture) {
	f.start()
	f.wantError(f.tryLogin("alice", secret+"-guess"), f.badLogin)
	f.wantError(f.tryLogin("mallory", password), f.badLogin)
	f.wantError(f.tryLogin("", ""), f.badLogin)
	// A client may send a token as its user name by mistake. The broker must not log that name.
	f.wantError(f.tryLogin("eyJ."+secret, password), f.badLogin)
	must(t, f.tryLogin("alice", password))
	f.wantAudit("login_failed", "alice", "action=login")
	f.wantAudit("login_failed", "mallory")
	f.wantCount("broker_audit_login_failures_total", 4)
}

func anonymousClientsAreLimited(t *testing.T, f *fixture) {
	f.acl = "queue all b-*\ntopic readwrite b/#\n" + allRules
	f.yaml = "listeners: {" + f.name + ": {allow_anonymous: true}}\nquotas: {connections: 2}"
	f.start()
	anonymous := f.as("")
	must(t, anonymous.send("b-q"))
	f.reload()
	must(t, anonymous.send("b-q"))
	second := f.as("")
	f.wantError(f.tryLogin("", ""), f.overQuota)
	f.wantError(second.send("a-q"), f.denied)
	f.wantError(f.tryLogin("alice", secret+"-guess"), f.badLogin)
	f.wantError(f.tryLogin("mallory", password), f.badLogin)
	must(t, f.as("alice").send("a-q"))
	for _, other := range drivers() {
		if other.name != f.name {
			_, err := other.login(t, f.dial(other.name), "", "")
			f.wantError(err, other.badLogin)
		}
	}
}

func foreignQueuesAreDenied(t *testing.T, f *fixture) {
	f.start()
	must(t, f.as("alice").send("a-q"))
	must(t, f.as("alice").consume("a-q"))
	f.wantCount("broker_audit_denials_total", 0)
	f.wantError(f.as("alice").send("b-q"), f.denied)
	f.wantAudit("denied", "alice", "resource=b")
	f.wantError(f.as("bob").consume("a-q"), f.denied)
	f.wantAudit("denied", "bob", "resource=a-q")
	f.wantCount("broker_audit_denials_total", 2)
}

func queueCreationIsAudited(t *testing.T, f *fixture) {
	f.acl += "user alice\nqueue readwrite b-*\n"
	f.start()
	// Only the first iteration creates a queue. The other two ask for queues that already exist. For those two, the
	// audit log must record neither a change nor a denial.
	for _, queue := range []string{"a-new", "a-new", "b-q"} {
		must(t, f.as("alice").(queueCreator).create(queue))
	}
	f.wantAudit("changed", "alice", "action=queue.create resource=a-new")
	f.wantError(f.as("alice").(queueCreator).create("b-new"), f.denied)
	f.wantAudit("denied", "alice", "action=queue.manage resource=b-new")
	f.wantCount("broker_audit_denials_total", 1)
	f.wantCount("broker_audit_changes_total", 1)
}

func foreignTopicsAreDenied(t *testing.T, f *fixture) {
	f.start()
	subscriber := f.as("alice").(topicClient)
	must(t, subscriber.subscribe("a/x"))
	must(t, f.as("alice").(topicClient).publish("a/x", messageBody, false))
	must(t, subscriber.next())
	f.wantError(f.as("bob").(topicClient).publish("a/x", messageBody, false), f.denied)
	f.wantAudit("denied", "bob", "action=topic.write resource=a/x")
	f.wantCount("broker_audit_denials_total", 1)
	f.wantCount("broker_audit_changes_total", 0)
}

func certificateNamesTheUser(t *testing.T, f *fixture) {
	f.passwords = nil
	config := f.startTLS("alice")
	c, err := f.login(t, tls.Client(f.dial(f.name+"_tls"), config), "", "")
	must(t, err)
	must(t, c.consume("a-q"))
	// The client has a certificate for "alice" but logs in as "bob". No users are configured, so the broker cannot
	// verify that login. It must treat the client as "alice".
	c, err = f.login(t, tls.Client(f.dial(f.name+"_tls"), config), "bob", password)
	must(t, err)
	f.wantError(c.consume("b-q"), f.denied)
	f.wantAudit("denied", "alice", "resource=b-q")
	f.wantError(f.tryLogin("alice", password), f.badLogin) // the certificate logins have closed the plain listener
	if f.logged("all clients are anonymous") > 0 {
		t.Error("the broker warned that all clients are anonymous")
	}
}

func certificateOverridesThePassword(t *testing.T, f *fixture) {
	config := f.startTLSWith("identity: certificate, client_cert: optional", "alice", "bob")
	for _, bobs := range []string{password, "wrong"} {
		c, err := f.loginTLS(config, "bob", bobs)
		must(t, err)
		f.reload() // rechecks the logins
		must(t, c.send("a-q"))
		f.wantError(c.consume("b-q"), f.denied)
	}

	config.Certificates = nil
	c, err := f.loginTLS(config, "bob", password)
	must(t, err)
	must(t, c.consume("b-q"))
	_, err = f.loginTLS(config, "bob", "wrong")
	f.wantError(err, f.badLogin)
}

func namelessCertificateIsRefused(t *testing.T, f *fixture) {
	config := f.startTLSWith("identity: certificate, client_cert: optional, allow_anonymous: true")
	_, err := f.loginTLS(config, "bob", password)
	f.wantError(err, f.badLogin)
	if _, err := f.loginTLS(config, "", ""); err == nil {
		t.Error("the client was admitted as anonymous")
	}
}

func certificateAloneIsRefused(t *testing.T, f *fixture) {
	config := f.startTLSWith("", "alice")
	_, err := f.loginTLS(config, "", "")
	f.wantError(err, f.badLogin)
	c, err := f.loginTLS(config, "bob", password)
	must(t, err)
	must(t, c.send("b-q"))
	f.wantError(c.consume("a-q"), f.denied)
}

func certificateLeavesTheClientAnonymous(t *testing.T, f *fixture) {
	f.acl = "queue all b-*\ntopic readwrite b/#\n" + allRules
	c, err := f.loginTLS(f.startTLSWith("identity: password, allow_anonymous: true", "alice"), "", "")
	must(t, err)
	must(t, c.send("b-q"))
	f.wantError(c.consume("a-q"), f.denied)
}

func nobodyLogsInWithoutUsers(t *testing.T, f *fixture) {
	f.passwords = nil
	f.yaml = "listeners: {" + f.name + ": {allow_anonymous: false}}"
	f.start()
	f.wantError(f.tryLogin("", ""), f.badLogin)
	f.wantError(f.tryLogin("alice", password), f.badLogin)
	f.wantCount("broker_audit_login_failures_total", 2)

	f.passwords = map[string]string{"alice": password}
	f.reload()
	must(t, f.as("alice").send("a-q"))
}

func addressLimitRefusesConnections(t *testing.T, f *fixture) {
	f.yaml = "max_connections_per_address: 1"
	f.start()
	conn := f.dial(f.name)
	c, err := f.login(t, conn, "alice", password)
	must(t, err)
	must(t, c.consume("a-q"))
	if f.tryLogin("bob", password) == nil {
		t.Fatal("a second connection from the same address was accepted")
	}
	must(t, conn.Close())
	f.await("a free slot", func() bool { return f.tryLogin("bob", password) == nil })
}
