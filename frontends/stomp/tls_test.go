package stomp

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// serveTLS serves p over TLS until the test ends. It returns a client configuration with a trusted
// certificate whose common name is "device".
func serveTLS(t *testing.T, p *Plugin, e *core.Engine) (address string, client *tls.Config) {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: "device"}, NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, public, key)
	if err == nil {
		cert, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(cert)
	certificates := []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	ln, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: certificates, ClientCAs: roots, ClientAuth: tls.VerifyClientCertIfGiven})
	if err != nil {
		t.Fatal(err)
	}
	ln = frontends.NewListener(ln, frontends.Limits{CertificateLogin: true}, nil)
	served := make(chan error, 1)
	go func() { served <- p.Serve(t.Context(), e, map[string]net.Listener{"stomp_tls": ln}) }()
	t.Cleanup(func() {
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return ln.Addr().String(), &tls.Config{Certificates: certificates, RootCAs: roots}
}

// Where a certificate is a login, only a client without one is identified by its login header.
//
// In this test, each user may write only to the queue with the same name. A successful SEND therefore shows which user
// the broker took the client to be.
func TestClientCertificateIdentity(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("user device\nqueue all device\nuser ann\nqueue all ann\n"))
	if err != nil {
		t.Fatal(err)
	}
	users := plugins.Chain{passwordAuth{}}
	for name, c := range map[string]struct {
		auth   plugins.Chain
		noCert bool
		login  []string
		want   string // user that the client must be logged in as; empty if the login must fail
	}{
		"certificate only":             {auth: users, want: "device"},
		"certificate takes precedence": {auth: users, login: []string{"login", "ann", "passcode", "of-ann"}, want: "device"},
		"login only":                   {auth: users, noCert: true, login: []string{"login", "ann", "passcode", "of-ann"}, want: "ann"},
		"wrong passcode":               {auth: users, noCert: true, login: []string{"login", "ann", "passcode", "x"}},
		"no credentials":               {auth: users, noCert: true},
		"unverified login is ignored":  {login: []string{"login", "ann"}, want: "device"},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEngine(t, func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } })
			address, config := serveTLS(t, newPlugin(t, func(p *Plugin) { p.host = plugintest.NewHost(c.auth...) }), e)
			if c.noCert {
				config.Certificates = nil
			}
			for _, queue := range []string{"device", "ann"} {
				conn, err := tls.Dial("tcp", address, config)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				p, err := connectPeer(conn, c.login...)
				if (err == nil) != (c.want != "") {
					t.Fatalf("login returned %v, want success=%v", err, c.want != "")
				}
				if err == nil {
					err = p.Send(queue, nil)
				}
				if (err == nil) != (queue == c.want) || err != nil && !strings.Contains(err.Error(), "Access refused") {
					t.Errorf("send to queue %s as user %q returned %v; want access to the user's own queue only", queue, c.want, err)
				}
			}
		})
	}
}

// A plaintext client on a TLS port receives a plaintext error.
func TestNoTLSOnATLSPort(t *testing.T) {
	address, _ := serveTLS(t, newPlugin(t), newEngine(t))
	for request, want := range map[string]string{
		"CONNECT\naccept-version:1.2\nhost:x\n\n\x00": "ERROR\nmessage:No TLS on a TLS port",
		"GET / HTTP/1.1\r\nHost: x\r\n\r\n":           "HTTP/1.1 400 Bad Request",
	} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, len(want))
		if _, err := io.ReadFull(conn, got); err != nil || !strings.HasPrefix(string(got), want) {
			t.Errorf("response to %.10q = %q, error %v; want %q", request, got, err, want)
		}
	}
}
