package security

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	timeout = time.Minute
	// secret is a marker that is part of every test password and message body. It must never appear in the broker's
	// log.
	secret      = "confidential"
	password    = secret + "-password"
	messageBody = secret + "-body"

	bobRules = "user bob\nqueue all b-*\ntopic readwrite b/#\n"
	allRules = "user alice\nqueue all a-*\ntopic readwrite a/#\n" + bobRules
)

// fixture is a broker with two users. The user alice owns queue a-q and the topics a/#, and bob owns b-q and b/#.
type fixture struct {
	driver
	t    *testing.T
	dir  string
	node *harness.Node

	// Tests may change the fields below. A change takes effect at the next call to the start or reload method.
	passwords map[string]string // password by user name; each pair also serves as an SQS access key ID and secret
	acl       string
	yaml      string // additional top-level configuration
}

func newFixture(t *testing.T, d driver) *fixture {
	return &fixture{
		driver: d, t: t, dir: t.TempDir(), acl: allRules, passwords: map[string]string{"alice": password, "bob": password},
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) write(name, content string) string {
	path := filepath.Join(f.dir, name)
	must(f.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (f *fixture) writeConfig() string {
	config := fmt.Sprintf("%s\nqueues: {a-q: {}, b-q: {}}\nacl_file: %s\n", f.yaml, f.write("acl", f.acl))
	previous, _ := os.ReadFile(filepath.Join(f.dir, "users"))
	var users, keys string
	for user, password := range f.passwords {
		// Reuse the existing hash if the password is unchanged. Hashing it again would use a new salt, so the broker
		// would assume a new password and disconnect the user.
		_, rest, _ := strings.Cut(string(previous), user+":")
		hash, _, _ := strings.Cut(rest, "\n")
		if bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) != nil {
			fresh, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
			must(f.t, err)
			hash = string(fresh)
		}
		users += user + ":" + hash + "\n"
		keys += fmt.Sprintf("{id: %s, secret: %s},", user, password)
	}
	if users != "" {
		config += fmt.Sprintf("users_file: %s\nsqs: {access_keys: [%s]}\n", f.write("users", users), keys)
	}
	return f.write("broker.yaml", config)
}

func (f *fixture) start(args ...string) {
	f.node = harness.StartNode(f.t, harness.WithAllProtocols(append(args, "--memory", "--config", f.writeConfig())...)...)
	f.t.Cleanup(func() {
		if log := f.node.Log.String(); strings.Contains(log, secret) {
			f.t.Errorf("the log contains a password or a message body:\n%s", log)
		}
	})
}

// reload applies the fixture's current settings.
func (f *fixture) reload() {
	f.t.Helper()
	before := f.logged("action=config.reload")
	f.writeConfig()
	must(f.t, f.node.Cmd.Process.Signal(syscall.SIGHUP))
	f.await("the reload", func() bool { return f.logged("action=config.reload") > before })
}

func (f *fixture) await(what string, done func() bool) {
	f.t.Helper()
	if harness.Eventually(timeout, func() (bool, error) { return done(), nil }) != nil {
		f.t.Fatalf("timed out waiting for %s; log:\n%s", what, f.node.Log)
	}
}

// logged returns the number of log lines that contain all the parts.
func (f *fixture) logged(parts ...string) (n int) {
	for line := range strings.Lines(f.node.Log.String()) {
		if !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) }) {
			n++
		}
	}
	return n
}

// wantAudit waits for an audit log entry of the given kind about the user. The entry must name the protocol under test
// and contain each of the given parts.
func (f *fixture) wantAudit(kind, user string, parts ...string) {
	f.t.Helper()
	parts = append(parts, fmt.Sprintf("audit=%s protocol=%s user=%s remote=127.0.0.1:", kind, f.name, user))
	f.await(fmt.Sprintf("an audit entry with %q", parts), func() bool { return f.logged(parts...) > 0 })
}

// wantCount checks the value of a counter that is labeled with the fixture's protocol.
func (f *fixture) wantCount(metric string, n int) {
	f.t.Helper()
	if want := fmt.Sprintf("%s{protocol=%q} %d\n", metric, f.name, n); !strings.Contains(f.admin("GET", "/metrics"), want) {
		f.t.Errorf("/metrics does not contain the line %q; broker log:\n%s", want, f.node.Log)
	}
}

func (f *fixture) wantError(err error, text string) {
	f.t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		f.t.Fatalf("got error %v, want %q", err, text)
	}
}

// admin makes an admin request that must succeed, and returns the response body.
func (f *fixture) admin(method, path string) string {
	f.t.Helper()
	body, err := f.tryAdmin(method, path, "")
	must(f.t, err)
	return body
}

func (f *fixture) tryAdmin(method, path, payload string) (string, error) {
	req, err := http.NewRequest(method, "http://"+f.node.Admin+path, strings.NewReader(payload))
	must(f.t, err)
	req.Header.Set("Content-Type", "application/json")
	res, err := (&http.Client{Timeout: timeout, Transport: harness.Operator().Transport}).Do(req)
	must(f.t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if res.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: %s %s", method, path, res.Status, body)
	}
	return string(body), err
}

func (f *fixture) dial(listener string) net.Conn {
	conn, err := net.DialTimeout("tcp", f.node.Listeners[listener], timeout)
	must(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (f *fixture) tryLogin(user, password string) error {
	_, err := f.login(f.t, f.dial(f.name), user, password)
	return err
}

func (f *fixture) loginTLS(config *tls.Config, user, password string) (client, error) {
	return f.login(f.t, tls.Client(f.dial(f.name+"_tls"), config), user, password)
}

// as returns a new client connection that is logged in as the given user.
func (f *fixture) as(user string) client {
	f.t.Helper()
	c, err := f.login(f.t, f.dial(f.name), user, f.passwords[user])
	must(f.t, err)
	return c
}

// startTLS starts the broker with mutual TLS and returns a client configuration with a certificate that logs in the user.
func (f *fixture) startTLS(user string) *tls.Config {
	if f.name == "admin" {
		return f.startTLSWith("", user)
	}
	return f.startTLSWith("identity: certificate", user)
}

// startTLSWith is like startTLS, but takes the settings of the TLS listener, and the certificate's common names. The
// same self-signed certificate is used as the CA, the server certificate and the client certificate.
func (f *fixture) startTLSWith(settings string, commonNames ...string) *tls.Config {
	public, private, err := ed25519.GenerateKey(nil)
	must(f.t, err)
	template := &x509.Certificate{DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour)}
	for _, name := range commonNames {
		template.Subject.ExtraNames = append(template.Subject.ExtraNames, pkix.AttributeTypeAndValue{Type: []int{2, 5, 4, 3}, Value: name})
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	must(f.t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	must(f.t, err)
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	f.yaml += fmt.Sprintf("\ntls: {cert_file: %[1]q, client_ca_file: %[1]q, key_file: %[2]q}", f.write("cert", string(certPEM)),
		f.write("key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))))
	f.yaml += fmt.Sprintf("\nlisteners: {%s_tls: {%s}}", f.name, settings)
	f.start("--"+f.name+"-tls-listen", "127.0.0.1:0")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certPEM)
	return &tls.Config{
		ServerName: "localhost", RootCAs: roots, Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: private}},
	}
}
