package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/golang-jwt/jwt/v5"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const (
	rootToken = "token-of-the-operator"

	// loginTimeout ends a login at a node that cannot reach the primary.
	loginTimeout = 5 * time.Second
)

// credentialKind is a way to log in, with the command that revokes it.
type credentialKind struct {
	name  string
	admin bool // it is for the admin API, which every node serves itself
	// issue creates a credential with the given name, and returns a function that uses it on a node.
	issue  func(a *authority, name string) func(*harness.Node) error
	revoke string // a command, in which NAME stands for the name; empty for an admin token
}

var credentialKinds = []credentialKind{
	{"password", false, (*authority).issuePassword, "user rm NAME --yes"},
	{"old-password", false, (*authority).issuePassword, "user set NAME --generate --yes"},
	{"access-key", false, (*authority).issueAccessKey, "user key rm NAME --yes"},
	{"certificate", false, (*authority).issueCertificate, "user disable NAME --yes"},
	{"jwt", false, (*authority).issueJWT, "user disable NAME --yes"},
	{"admin-password", true, (*authority).issueAdminPassword, "user rm NAME --yes"},
	{"admin-role", true, (*authority).issueAdminPassword, "user set NAME --role none --yes"},
	{"console-session", true, (*authority).issueSession, "user disable NAME --yes"},
	{"admin-token", true, (*authority).issueToken, ""},
}

// authority issues and revokes the credentials of one deployment, whose nodes share its configuration file.
type authority struct {
	t     *testing.T
	dir   string
	key   ed25519.PrivateKey // signs certificates and JWTs
	ca    *x509.Certificate
	nodes func() []*harness.Node // those that are running; commands go to the first

	tokens []string // names of the admin tokens, each of which is also the secret
}

// newAuthority writes a configuration with the given admin tokens.
func newAuthority(t *testing.T, tokens ...string) *authority {
	public, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	a := &authority{t: t, dir: t.TempDir(), key: key, tokens: tokens}
	a.ca = &x509.Certificate{Subject: pkix.Name{CommonName: "ca"}, IsCA: true, BasicConstraintsValid: true}
	a.write("ca.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.sign(a.ca)})))
	der, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	a.write("key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	a.write("jwks.json", fmt.Sprintf(`{"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": %q}]}`,
		base64.RawURLEncoding.EncodeToString(public)))
	a.writeConfig()
	return a
}

func (a *authority) write(name, content string) {
	must(a.t, os.WriteFile(filepath.Join(a.dir, name), []byte(content), 0o600))
}

func (a *authority) writeConfig() {
	var tokens []string
	for _, name := range a.tokens {
		tokens = append(tokens, fmt.Sprintf("{name: %s, role: admin, secret: %[1]s}", name))
	}
	a.write("broker.yaml", fmt.Sprintf(`tls: {cert_file: %s/ca.pem, key_file: %[1]s/key.pem}
listeners: {stomp_tls: {client_ca_file: %[1]s/ca.pem, identity: certificate}}
stomp: {tls_listen: ":0"}
jwt: {jwks_file: %[1]s/jwks.json, issuer: test, audience: test}
admin: {tokens: [%s]}
`, a.dir, strings.Join(tokens, ", ")))
}

func (a *authority) configFlag() string { return "--config=" + filepath.Join(a.dir, "broker.yaml") }

func (a *authority) sign(c *x509.Certificate) []byte {
	c.NotAfter = time.Now().Add(24 * 365 * time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, c, a.ca, a.key.Public(), a.key)
	must(a.t, err)
	return der
}

// run runs a command against a node, and returns its standard output and standard error.
func (a *authority) run(n *harness.Node, command string) (out, warnings string) {
	a.t.Helper()
	retry(a.t, command, func() error {
		cmd := exec.CommandContext(a.t.Context(), os.Getenv(harness.BrokerVariable), strings.Fields(command)...)
		cmd.Env = []string{"BROKER_ADMIN=" + n.Admin, "BROKER_ADMIN_TOKEN=" + rootToken}
		var stderr strings.Builder
		cmd.Stderr = &stderr
		stdout, err := cmd.Output()
		out, warnings = strings.TrimSpace(string(stdout)), stderr.String()
		if err != nil {
			return fmt.Errorf("%w: %s", err, warnings)
		}
		return nil
	})
	return out, warnings
}

// generate runs a command that prints a secret.
func (a *authority) generate(command string) string {
	a.t.Helper()
	secret, _ := a.run(a.nodes()[0], command+" --yes")
	return secret
}

func (a *authority) setTokens(names []string) {
	a.tokens = names
	a.writeConfig()
	for _, n := range a.nodes() {
		a.run(n, "reload")
	}
}

// revoke revokes a credential, and returns the command's warnings.
func (a *authority) revoke(kind credentialKind, name string) string {
	if kind.revoke == "" {
		a.setTokens(slices.DeleteFunc(a.tokens, func(token string) bool { return token == name }))
		return ""
	}
	_, warnings := a.run(a.nodes()[0], strings.ReplaceAll(kind.revoke, "NAME", name))
	return warnings
}

func (a *authority) issuePassword(name string) func(*harness.Node) error {
	password := a.generate("user add --generate " + name)
	return func(n *harness.Node) error { return logInWithSTOMP(n.STOMP, nil, "login", name, "passcode", password) }
}

func (a *authority) issueAccessKey(name string) func(*harness.Node) error {
	secret := a.generate("user key add " + name)
	return func(n *harness.Node) error { return useAccessKey(a.t, n, name, secret) }
}

func (a *authority) issueCertificate(name string) func(*harness.Node) error {
	cert := tls.Certificate{Certificate: [][]byte{a.sign(&x509.Certificate{Subject: pkix.Name{CommonName: name}})}, PrivateKey: a.key}
	config := &tls.Config{Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true}
	return func(n *harness.Node) error { return logInWithSTOMP(n.Listeners["stomp_tls"], config) }
}

func (a *authority) issueJWT(name string) func(*harness.Node) error {
	claims := jwt.MapClaims{"sub": name, "iss": "test", "aud": "test", "exp": time.Now().Add(time.Hour).Unix()}
	token := jwt.NewWithClaims(jwt.SigningMethodEdDSA, claims)
	token.Header["kid"] = "k"
	signed, err := token.SignedString(a.key)
	must(a.t, err)
	return func(n *harness.Node) error { return logInWithSTOMP(n.STOMP, nil, "login", name, "passcode", signed) }
}

func (a *authority) issueAdminPassword(name string) func(*harness.Node) error {
	password := a.generate("user add --generate --role admin " + name)
	return func(n *harness.Node) error { return administer(name+":"+password+"@"+n.Admin, nil) }
}

// issueSession logs in to each node once, because a session is valid on one node, and until it restarts.
func (a *authority) issueSession(name string) func(*harness.Node) error {
	login := fmt.Sprintf(`{"user": %q, "password": %q}`, name, a.generate("user add --generate --role admin "+name))
	sessions := map[*harness.Node]http.Header{}
	return func(n *harness.Node) error {
		if sessions[n] == nil {
			response, body, err := postToAdmin(n.Admin, "/login", login, nil)
			if err != nil {
				return err
			}
			var identity adminapi.Identity
			must(a.t, json.Unmarshal(body, &identity))
			cookie, _, _ := strings.Cut(response.Get("Set-Cookie"), ";")
			sessions[n] = http.Header{"Cookie": {cookie}, "X-Csrf-Token": {identity.CSRFToken}}
		}
		return administer(n.Admin, sessions[n])
	}
}

func (a *authority) issueToken(name string) func(*harness.Node) error {
	a.setTokens(append(a.tokens, name))
	return func(n *harness.Node) error { return administer(":"+name+"@"+n.Admin, nil) }
}

// logInWithSTOMP uses TLS if config is not nil.
func logInWithSTOMP(address string, config *tls.Config, headers ...string) error {
	conn, err := net.DialTimeout("tcp", address, loginTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer time.AfterFunc(loginTimeout, func() { _ = conn.Close() }).Stop()
	if config != nil {
		_, err = harness.ConnectSTOMP(tls.Client(conn, config), headers...)
	} else {
		_, err = harness.ConnectSTOMP(conn, headers...)
	}
	return err
}

func useAccessKey(t *testing.T, n *harness.Node, id, secret string) error {
	ctx, cancel := context.WithTimeout(t.Context(), loginTimeout)
	defer cancel()
	_, err := sqs.New(sqs.Options{
		Region: "us-east-1", BaseEndpoint: new("http://" + n.SQS), RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider(id, secret, ""),
	}).ListQueues(ctx, nil)
	return err
}

// administer makes a harmless request that needs the admin role, and that the node serves itself. The host may start with
// credentials.
func administer(host string, header http.Header) error {
	_, _, err := postToAdmin(host, "/reload/preview", "", header)
	return err
}

// postToAdmin returns the header and body of a response with status 200.
func postToAdmin(host, path, body string, header http.Header) (http.Header, []byte, error) {
	request, err := http.NewRequest(http.MethodPost, "http://"+host+"/api/v1"+path, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	maps.Copy(request.Header, header)
	request.Header.Set("Content-Type", "application/json")
	request.Close = true
	response, err := (&http.Client{Timeout: clusterTimeout}).Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, content)
	}
	return response.Header, content, err
}
