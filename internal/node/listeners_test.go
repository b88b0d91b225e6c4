package node_test

import (
	"crypto/tls"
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
		{configs.Listener{ClientCert: "optional"}, [3]bool{true, true, false}},
		{configs.Listener{ClientCAFile: own.file(t)}, [3]bool{false, false, true}},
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
