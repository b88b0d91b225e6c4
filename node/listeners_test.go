package node_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	sqsplugin "github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/plugins"
)

func (a *authority) file(t *testing.T) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(name, a.pem(), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func withListenerSettings(name string, l configs.Listener) broker.Option {
	return broker.Edit(func(c *configs.Config) { c.Listeners = map[string]configs.Listener{name: l} })
}

func TestClientCertificatesAreSetPerListener(t *testing.T) {
	// A TLS server tells clients the names of the CAs that it trusts, and a client offers its certificate only if the
	// issuer's name is among them. Give both client CAs the same name. Clients then also offer certificates that the
	// listener does not trust, and the test can check that those are rejected.
	server, shared, own := newAuthority(t, "server"), newAuthority(t, "clients"), newAuthority(t, "clients")
	files := tlsFiles(t, server, 1)
	files.ClientCAFile = shared.file(t)
	for _, c := range []struct {
		settings configs.Listener
		// want says whether the listener accepts each of three clients: one with no certificate, one with a certificate
		// from the CA "shared", and one with a certificate from the CA "own".
		want [3]bool
	}{
		{configs.Listener{ClientCert: "none"}, [3]bool{true, true, true}},
		{configs.Listener{ClientCert: "optional", Identity: "password"}, [3]bool{true, true, false}},
		{configs.Listener{ClientCAFile: own.file(t), Identity: "certificate"}, [3]bool{false, false, true}},
	} {
		n := run(t, withListeners(files, "127.0.0.1"), withListenerSettings("sqs_tls", c.settings))
		for i, issuer := range []*authority{nil, shared, own} {
			client := server.client()
			if issuer != nil {
				pair, err := tls.X509KeyPair(issuer.issueTo(t, "ann", 2))
				if err != nil {
					t.Fatal(err)
				}
				client = server.client(pair)
			}
			for listener, want := range map[string]bool{"sqs_tls": c.want[i], "admin_tls": issuer == shared} {
				if _, _, err := createQueue(t, client, n.Addr(listener)); (err == nil) != want {
					t.Errorf("with settings %+v, client %d on listener %s got error %v; want success = %t", c.settings, i, listener, err, want)
				}
			}
		}
	}
}

func TestInvalidListenerSettingsFailStartup(t *testing.T) {
	a := newAuthority(t, "ours")
	files, ca := tlsFiles(t, a, 1), a.file(t)
	public := broker.Edit(func(c *configs.Config) {
		c.TLS, c.Admin.TLSListen, c.Section("sqs").(*sqsplugin.Config).TLSListen = files, "0.0.0.0:0", "0.0.0.0:0"
	})
	for want, option := range map[string]broker.Option{
		"did you mean mqtt_tls":                     withListenerSettings("mqtt_tsl", configs.Listener{}),
		"mqtt does not use TLS":                     withListenerSettings("mqtt", configs.Listener{ClientCAFile: ca}),
		"requires listeners.sqs_tls.client_ca_file": withListenerSettings("sqs_tls", configs.Listener{ClientCert: "required"}),
		"sqs_tls.client_cert to required":           withListenerSettings("sqs_tls", configs.Listener{ClientCert: "optional", ClientCAFile: ca}),
		"admin.tls_listen: ":                        withListenerSettings("admin_tls", configs.Listener{ClientCert: "optional", ClientCAFile: ca}),
	} {
		if err := startError(t, public, option); !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestListenerIdentityIsValidated(t *testing.T) {
	a := newAuthority(t, "ours")
	files := tlsFiles(t, a, 1)
	const unstated = "_tls.identity: required, because"
	users := broker.Set("users", "[{name: ann, password: p}]")
	ca := broker.Set("tls.client_ca_file", a.file(t))
	sqs := broker.Set("sqs.tls_listen", ":0")
	withoutLogins := newFake("a")
	withoutLogins.listener = plugins.Listener{Name: "a", TLS: true}
	type options = []broker.Option
	for _, c := range []struct {
		options   options
		listeners string
		want      string // empty if the node must start
	}{
		{options{ca}, "{}", "mqtt" + unstated},
		{options{ca}, "{mqtt_tls: {client_cert: optional}}", "mqtt" + unstated},
		{options{ca, users}, "{mqtt_tls: {allow_anonymous: true}}", "mqtt" + unstated},
		{options{ca, users, sqs}, "{}", "sqs" + unstated},
		{options{ca, users}, "{}", ""},
		{options{ca}, "{mqtt_tls: {allow_anonymous: false}}", ""},
		{options{ca}, "{mqtt_tls: {client_cert: none}}", ""},
		{options{ca}, "{mqtt_tls: {identity: password, allow_anonymous: true}}", ""},
		{options{ca}, "{mqtt_tls: {identity: certificate, allow_anonymous: true}}", "allow_anonymous: has no effect"},
		{options{ca}, "{mqtt_tls: {identity: certificate, client_cert: none}}", "identity: certificate has no effect"},
		{options{ca, users}, "{mqtt: {identity: certificate}}", "mqtt does not use TLS"},
		{options{ca, users}, "{mqtt_tls: {identity: subject}}", "password"},
		{options{ca, users}, "{admin_tls: {identity: certificate}}", "admin_tls.identity: not available"},
		{options{ca, users}, "{admin: {identity: password}}", "admin.identity: not available"},
		{nil, "{mqtt_tls: {identity: certificate}}", "requires listeners.mqtt_tls.client_ca_file"},
		{options{ca, broker.WithPlugins(withoutLogins)}, "{a: {identity: certificate}}", "has no logins by certificate"},
	} {
		t.Run(c.listeners, func(t *testing.T) {
			all := options{broker.Edit(func(c *configs.Config) { c.TLS = files }), broker.Set("listeners", c.listeners)}
			if strings.HasPrefix(c.listeners, "{a:") {
				all = append(all, broker.Set("a.listen", ":0"))
			} else {
				all = append(all, broker.Set("mqtt.tls_listen", ":0"))
			}
			all = append(all, c.options...)
			if c.want == "" {
				run(t, all...)
			} else {
				wantError(t, startError(t, all...), c.want)
			}
		})
	}
}

// The primary terminates TLS, so its rules apply to a client that a load balancer has sent to the standby.
func TestCertificateIdentityThroughAProxyAndAStandby(t *testing.T) {
	tier.Integration(t)
	a := newAuthority(t, "ours")
	files := tlsFiles(t, a, 1)
	files.ClientCAFile = a.file(t)
	option := func(o *internal.Options) {
		broker.Edit(func(c *configs.Config) { c.TLS = files })(o)
		broker.Set("mqtt.tls_listen", "127.0.0.1:0")(o)
		broker.Set("listeners", "{mqtt: {allow_anonymous: false}, "+
			"mqtt_tls: {identity: certificate, allow_anonymous: false, client_cert: optional, trusted_proxies: [127.0.0.1/32]}}")(o)
	}
	c := startSteadyCluster(t, option, option, option)
	first := c.primary()
	c.awaitHealthy()
	standby := c.nodes[1-first]
	dial := func(listener string) net.Conn {
		conn, err := net.Dial("tcp", standby.Addr(listener))
		noError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	connect := func(certificates ...tls.Certificate) (reason byte) {
		conn := dial("mqtt_tls")
		fmt.Fprint(conn, "PROXY TCP4 192.0.2.1 192.0.2.9 1 2\r\n")
		config := &tls.Config{ServerName: "127.0.0.1", RootCAs: x509.NewCertPool(), Certificates: certificates}
		config.RootCAs.AddCert(a.cert)
		reason, _ = connectMQTT(t, tls.Client(conn, config), "id", "bob", "p")
		return reason
	}
	lamp, err := tls.X509KeyPair(a.issueTo(t, "lamp", 2))
	noError(t, err)
	plain, _ := connectMQTT(t, dial("mqtt"), "id", "", "")
	if with, without := connect(lamp), connect(); with != 0 || without != 0x86 || plain != 0x86 {
		t.Fatalf("reason codes: %#x with a certificate, %#x without, and %#x without TLS", with, without, plain)
	}
	awaitAdmin(t, c.nodes[first], "/api/v1/connections", 200, `"user":"lamp"`)
}

// The users in a node's files let it start without an identity, but a cluster ignores them until they are applied.
func TestCertificateIsNotAnonymousWhileTheClusterLacksItsUsers(t *testing.T) {
	tier.Integration(t)
	a := newAuthority(t, "ours")
	files := tlsFiles(t, a, 1)
	files.ClientCAFile = a.file(t)
	plain := broker.WithFrontends()
	c := startSteadyCluster(t, plain, plain, plain)
	c.primary()
	c.awaitHealthy()
	for i := range 2 {
		c.stop(i)
		c.perNode[i] = func(o *internal.Options) {
			broker.Edit(func(c *configs.Config) { c.TLS = files })(o)
			broker.Set("mqtt.tls_listen", "127.0.0.1:0")(o)
			broker.Set("users", "[{name: ann, password: p}]")(o)
		}
		c.start(i)
	}
	n := c.nodes[c.primary()]
	awaitAdmin(t, n, "/api/v1/node", 200, `"users":false`)
	lamp, err := tls.X509KeyPair(a.issueTo(t, "lamp", 2))
	noError(t, err)
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{lamp}}
	config.RootCAs.AddCert(a.cert)
	conn, err := tls.Dial("tcp", n.Addr("mqtt_tls"), config)
	noError(t, err)
	defer conn.Close()
	if reason, _ := connectMQTT(t, conn, "id", "", ""); reason != 0x86 {
		t.Errorf("got reason code %#x, want 0x86", reason)
	}
}

func TestAddressLimitUsesTheProxiedAddress(t *testing.T) {
	names := []string{"sqs", "sqs_tls", "stomp", "stomp_ws", "mqtt", "mqtt_ws", "admin_tls"}
	n := run(t, withListeners(tlsFiles(t, newAuthority(t, "ours"), 1), "127.0.0.1"), broker.Edit(func(c *configs.Config) {
		c.MaxConnectionsPerAddress, c.Listeners = 1, map[string]configs.Listener{"admin": {MaxConnectionsPerAddress: new(0)}}
		for _, name := range names {
			c.Listeners[name] = configs.Listener{TrustedProxies: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}}
		}
	}))
	for _, name := range names {
		closed := make(chan string, 3)
		for _, client := range []string{"192.0.2.1", "192.0.2.2", "192.0.2.1"} {
			c, err := net.DialTimeout("tcp", n.Addr(name), time.Minute)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			fmt.Fprintf(c, "PROXY TCP4 %s 192.0.2.9 1 2\r\n", client)
			go func() {
				_, _ = io.Copy(io.Discard, c)
				closed <- client
			}()
		}
		client := <-closed
		_, metrics := get(t, "http://"+n.Addr("admin")+"/metrics")
		want := fmt.Sprintf("broker_listeners_dropped_connections_total{listener=%q,reason=\"per_address\"} 1\n", name)
		if client != "192.0.2.1" || !strings.Contains(metrics, want) {
			t.Errorf("listener %s closed a connection from %s; want a connection from 192.0.2.1 to be closed, and the metrics to contain %s", name, client, want)
		}
	}
}
