package node_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	sqsplugin "github.com/leasemq/broker/frontends/sqs"
	stompplugin "github.com/leasemq/broker/frontends/stomp"
)

// authority signs certificates for a test.
type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newAuthority(t *testing.T, name string) *authority {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &authority{cert: cert, key: key}
}

// issue returns a PEM certificate and key, valid for both servers and clients.
func (a *authority) issue(t *testing.T, serial int64) (cert, key []byte) {
	t.Helper()
	return a.issueTo(t, "", serial)
}

// issueTo returns a new certificate with the given common name (CN), and its key.
func (a *authority) issueTo(t *testing.T, name string, serial int64) (cert, key []byte) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &private.PublicKey, a.key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalECPrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER})
}

func (a *authority) pem() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})
}

// client returns an HTTP client that trusts this authority and presents the given certificates.
func (a *authority) client(certs ...tls.Certificate) *http.Client {
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	return &http.Client{Transport: &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: pool, Certificates: certs},
		DisableKeepAlives: true, // force a handshake per request
	}}
}

// tlsFiles writes a server certificate and key and returns their paths.
func tlsFiles(t *testing.T, a *authority, serial int64) configs.TLS {
	t.Helper()
	dir := t.TempDir()
	c := configs.TLS{CertFile: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem")}
	writeTLS(t, c, a, serial)
	return c
}

func writeTLS(t *testing.T, c configs.TLS, a *authority, serial int64) {
	t.Helper()
	cert, key := a.issue(t, serial)
	for name, b := range map[string][]byte{c.CertFile: cert, c.KeyFile: key} {
		if err := os.WriteFile(name, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func withListeners(c configs.TLS, host string) broker.Option {
	return broker.Edit(func(e *configs.Config) {
		e.TLS, e.Section("sqs").(*sqsplugin.Config).TLSListen, e.Admin.TLSListen = c, host+":0", host+":0"
	})
}

// createQueue calls SQS CreateQueue and returns the response body and the server certificate's serial number.
func createQueue(t *testing.T, client *http.Client, address string) (response string, serial int64, err error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+address, strings.NewReader(`{"QueueName": "q"}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/x-amz-json-1.0")
	req.Header.Set("X-Amz-Target", "AmazonSQS.CreateQueue")
	res, err := client.Do(req)
	if err != nil {
		return "", 0, err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	return string(b), res.TLS.PeerCertificates[0].SerialNumber.Int64(), err
}

func TestOnlySTOMPListenersSendNoSessionTickets(t *testing.T) {
	a := newAuthority(t, "ours")
	n := run(t, broker.WithFrontends("sqs", "stomp"), withListeners(tlsFiles(t, a, 7), "127.0.0.1"),
		broker.Edit(func(c *configs.Config) { c.Section("stomp").(*stompplugin.Config).TLSListen = "127.0.0.1:0" }))
	for listener, want := range map[string]bool{"sqs_tls": true, "stomp_tls": false} {
		config := a.client().Transport.(*http.Transport).TLSClientConfig.Clone()
		config.ServerName, config.ClientSessionCache = "127.0.0.1", tls.NewLRUClientSessionCache(1)
		c, err := tls.Dial("tcp", n.Addr(listener), config)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write([]byte("nonsense\n\n\x00"))
		_, _ = c.Read(make([]byte, 1)) // a ticket precedes the error response
		_ = c.Close()
		if _, got := config.ClientSessionCache.Get(config.ServerName); got != want {
			t.Errorf("%s: got a session ticket = %v, want %v", listener, got, want)
		}
	}
}

func TestAListenerCanRequireTLS13(t *testing.T) {
	a := newAuthority(t, "ours")
	n := run(t, broker.WithFrontends("sqs", "mqtt"), withListeners(tlsFiles(t, a, 7), "127.0.0.1"),
		broker.Set("mqtt.tls_listen", "127.0.0.1:0"),
		broker.Set("listeners", `{mqtt_tls: {min_tls_version: 1.3}, admin_tls: {min_tls_version: "1.3"}}`))
	connects := func(listener string, newest uint16) bool {
		config := a.client().Transport.(*http.Transport).TLSClientConfig.Clone()
		config.MaxVersion = newest
		c, err := tls.Dial("tcp", n.Addr(listener), config)
		if err == nil {
			_ = c.Close()
		}
		return err == nil
	}
	check := func() {
		t.Helper()
		for listener, want := range map[string]bool{"mqtt_tls": false, "admin_tls": false, "sqs_tls": true} {
			if got := connects(listener, tls.VersionTLS12); got != want {
				t.Errorf("%s: accepts TLS 1.2 = %v, want %v", listener, got, want)
			}
			if !connects(listener, tls.VersionTLS13) {
				t.Errorf("%s refuses TLS 1.3", listener)
			}
			if connects(listener, tls.VersionTLS11) {
				t.Errorf("%s accepts TLS 1.1", listener)
			}
		}
	}
	check()
	if err := n.Reload(n.Config()); err != nil { // reads the certificates again
		t.Fatal(err)
	}
	check()
	wantError(t, startError(t, broker.Set("listeners", "{sqs: {min_tls_version: 1.3}}")), "set it for sqs_tls")
	wantError(t, startError(t, broker.Set("listeners", "{sqs_tls: {min_tls_version: 1.1}}")), "1.3")
}

func TestTLSListeners(t *testing.T) {
	a := newAuthority(t, "ours")
	files := tlsFiles(t, a, 7)
	n, err := broker.Run(t.Context(), withListeners(files, "127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	response, serial, err := createQueue(t, a.client(), n.Addr("sqs_tls"))
	if want := `{"QueueUrl":"https://` + n.Addr("sqs_tls") + `/000000000000/q"}`; response != want || serial != 7 || err != nil {
		t.Errorf("CreateQueue over TLS: certificate serial %d, error %v, response %s, want %s", serial, err, response, want)
	}
	res, err := a.client().Get("https://" + n.Addr("admin_tls") + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Errorf("readiness check returned %s, want 200", res.Status)
	}
	// A plaintext request fails the handshake.
	if res, err := http.Get("http://" + n.Addr("sqs_tls") + "/health"); err == nil {
		defer res.Body.Close()
		if res.StatusCode == http.StatusOK {
			t.Error("a plaintext request succeeded")
		}
	}

	writeTLS(t, files, a, 8)
	if err := n.Reload(n.Config()); err != nil {
		t.Fatal(err)
	}
	if _, serial, err := createQueue(t, a.client(), n.Addr("sqs_tls")); serial != 8 || err != nil {
		t.Errorf("certificate serial after a reload is %d (error %v), want 8", serial, err)
	}
	if err := os.WriteFile(files.KeyFile, []byte("no key"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := n.Reload(n.Config()); err == nil || !strings.Contains(err.Error(), files.KeyFile) {
		t.Errorf("Reload with an invalid key returned %v, want an error that names the key file", err)
	}
	if _, serial, err := createQueue(t, a.client(), n.Addr("sqs_tls")); serial != 8 || err != nil {
		t.Errorf("certificate serial after a failed reload is %d (error %v), want 8", serial, err)
	}
}

func TestMetricsShowCertificateExpiry(t *testing.T) {
	files := tlsFiles(t, newAuthority(t, "ours"), 1)
	pair, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	n, err := broker.Run(t.Context(), withListeners(files, "127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	want := fmt.Sprintf("broker_tls_certificate_expiry_timestamp_seconds %g\n", float64(pair.Leaf.NotAfter.Unix()))
	if _, body := get(t, "http://"+n.Addr("admin")+"/metrics"); !strings.Contains(body, want) {
		t.Errorf("metrics lack %s", want)
	}
}

func TestMutualTLSRequiresTrustedCertificate(t *testing.T) {
	a, clients, others := newAuthority(t, "ours"), newAuthority(t, "clients"), newAuthority(t, "others")
	files := tlsFiles(t, a, 1)
	files.ClientCAFile = filepath.Join(filepath.Dir(files.CertFile), "clients.pem")
	if err := os.WriteFile(files.ClientCAFile, clients.pem(), 0o600); err != nil {
		t.Fatal(err)
	}
	// Listeners with mutual TLS may bind a public address.
	n, err := broker.Run(t.Context(), withListeners(files, "0.0.0.0"), withListenerSettings("sqs_tls", configs.Listener{Identity: "password"}))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	_, port, err := net.SplitHostPort(n.Addr("sqs_tls"))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		from *authority
		want bool
	}{"none": {nil, false}, "untrusted": {others, false}, "trusted": {clients, true}} {
		var certs []tls.Certificate
		if c.from != nil {
			pair, err := tls.X509KeyPair(c.from.issue(t, 2))
			if err != nil {
				t.Fatal(err)
			}
			certs = append(certs, pair)
		}
		response, _, err := createQueue(t, a.client(certs...), "127.0.0.1:"+port)
		if got := err == nil && strings.Contains(response, "QueueUrl"); got != c.want {
			t.Errorf("certificate %s: accepted = %t (error %v), want %t", name, got, err, c.want)
		}
	}
}

// Changed certificate files are reloaded automatically. If the new files are invalid, the previous certificate stays in
// use.
func TestChangedCertificatesAreReloaded(t *testing.T) {
	a := newAuthority(t, "ours")
	files := tlsFiles(t, a, 1)
	n := run(t, withListeners(files, "127.0.0.1"))
	wantSerial := func(want int64) {
		t.Helper()
		if _, serial, err := createQueue(t, a.client(), n.Addr("sqs_tls")); serial != want || err != nil {
			t.Errorf("certificate serial is %d (error %v), want %d", serial, err, want)
		}
	}
	cert, key := a.issue(t, 2)
	noError(t, os.WriteFile(files.CertFile, cert, 0o600))
	awaitHealth(t, n, "tls.cert_file: "+files.CertFile+" is missing or invalid")
	wantSerial(1)
	noError(t, os.WriteFile(files.KeyFile, key, 0o600))
	awaitHealth(t, n, "configuration: in effect")
	wantSerial(2)
}

func TestInvalidTLSFailsStartup(t *testing.T) {
	a := newAuthority(t, "ours")
	good := tlsFiles(t, a, 1)
	empty := filepath.Join(t.TempDir(), "empty.pem")
	if err := os.WriteFile(empty, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		files configs.TLS
		host  string
		want  string
	}{
		"no certificate":         {configs.TLS{}, "127.0.0.1", "sqs.tls_listen: "},
		"no key":                 {configs.TLS{CertFile: good.CertFile}, "127.0.0.1", "tls.key_file"},
		"no file":                {configs.TLS{CertFile: good.CertFile + "x", KeyFile: good.KeyFile}, "127.0.0.1", "cert.pemx: no such file"},
		"mismatched key":         {configs.TLS{CertFile: good.CertFile, KeyFile: tlsFiles(t, a, 2).KeyFile}, "127.0.0.1", "private key does not match"},
		"no authority":           {configs.TLS{CertFile: good.CertFile, KeyFile: good.KeyFile, ClientCAFile: empty}, "127.0.0.1", "no certificates found"},
		"open to other machines": {good, "0.0.0.0", "sqs.access_keys or tls.client_ca_file"},
	} {
		n, err := broker.Run(t.Context(), withListeners(c.files, c.host), withListenerSettings("sqs_tls", configs.Listener{Identity: "password"}))
		if err == nil {
			_ = n.Close()
		}
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}
