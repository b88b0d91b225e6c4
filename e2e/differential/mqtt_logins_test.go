package differential

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
)

const (
	refused = "refused"
	nobody  = "" // admitted, but without any permission

	// loginUsers was written by mosquitto_passwd. The password is "secret".
	loginUsers = "b:$7$101$ZkTpjJMJgsf9BbKO$7NM44viIhzx4hbeOAISuck9FMGp6cZRoFS5PSpwyBCXkOtzozGqPSAUh/2HsLU3HDL/1cd8G7X1Ql7+ZO1AfIw==\n"
	// loginACL gives each identity its own topic, so that a successful publish shows who the client is.
	loginACL = "topic write anonymous\nuser a\ntopic write a\nuser b\ntopic write b\n"
)

// A login is one client, and whom both brokers must take it for.
type login struct {
	commonNames    []string
	user, password string
	want           string
}

// TestMosquittoLogins checks that the translations in docs/migrate/mosquitto.md admit the same clients, as the same users.
// Every listener requires a client certificate.
func TestMosquittoLogins(t *testing.T) {
	a, ab := []string{"a"}, []string{"a", "b"}
	for name, c := range map[string]struct {
		mosquitto string // directives, separated by semicolons
		leasemq   string // settings of the listener
		hasUsers  bool
		emptied   string // a file that is empty at startup, or after a reload
		logins    []login
	}{
		"certificate and password": {
			mosquitto: "allow_anonymous false", leasemq: "identity: password, allow_anonymous: false", hasUsers: true,
			logins: []login{{a, "", "", refused}, {a, "b", "secret", "b"}, {a, "b", "wrong", refused}, {nil, "b", "secret", "b"}},
		},
		"anonymous with a certificate": {
			mosquitto: "allow_anonymous true", leasemq: "identity: password, allow_anonymous: true",
			logins: []login{{a, "", "", "anonymous"}},
		},
		"certificate as the user": {
			mosquitto: "allow_anonymous false; use_identity_as_username true",
			leasemq:   "identity: certificate, allow_anonymous: false", hasUsers: true,
			logins: []login{
				{nil, "", "", refused}, {nil, "b", "secret", refused}, {ab, "", "", "a"}, {a, "b", "secret", "a"}, {a, "b", "wrong", "a"},
			},
		},
		"only certificates": {
			mosquitto: "allow_anonymous false; use_identity_as_username true", leasemq: "identity: certificate",
			logins: []login{{a, "", "", "a"}, {nil, "", "", refused}},
		},
		"no way to log in": {
			mosquitto: "allow_anonymous false", leasemq: "identity: password, allow_anonymous: false",
			logins: []login{{a, "", "", refused}, {a, "b", "secret", refused}},
		},
		"empty users file": {
			mosquitto: "allow_anonymous false", leasemq: "identity: password", hasUsers: true, emptied: "users",
			logins: []login{{a, "b", "secret", refused}, {a, "", "", refused}},
		},
		"empty ACL": {
			mosquitto: "allow_anonymous false", leasemq: "identity: password", hasUsers: true, emptied: "acl",
			logins: []login{{a, "b", "secret", nobody}},
		},
	} {
		for _, broker := range []string{"Mosquitto", "LeaseMQ"} {
			t.Run(name+"/"+broker, func(t *testing.T) {
				f := newLoginFiles(t)
				start := func() (address string, pid int) {
					if broker == "Mosquitto" {
						return f.startMosquitto(c.mosquitto, c.hasUsers)
					}
					return f.startLeaseMQ(c.leasemq, c.hasUsers)
				}
				check := func(address string) {
					for _, l := range c.logins {
						if got := f.identify(address, l); got != l.want {
							t.Errorf("%+v: got %q", l, got)
						}
					}
				}
				address, pid := start()
				if c.emptied != "" {
					if got := f.identify(address, c.logins[0]); got != "b" {
						t.Fatalf("before the file is emptied: got %q", got)
					}
					f.write(c.emptied, "")
					process, err := os.FindProcess(pid)
					f.must(err)
					f.must(process.Signal(syscall.SIGHUP))
					_ = harness.Eventually(20*time.Second, func() (bool, error) { // check reports a timeout
						return f.identify(address, c.logins[0]) != "b", nil
					})
					check(address)
					address, _ = start()
				}
				check(address)
			})
		}
	}
}

// loginFiles is a directory with the files that both brokers use. The server's certificate is also the CA.
type loginFiles struct {
	t   *testing.T
	dir string
	key *ecdsa.PrivateKey // of all certificates
	ca  *x509.Certificate
}

func newLoginFiles(t *testing.T) *loginFiles {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	f := &loginFiles{t: t, dir: t.TempDir(), key: key}
	f.must(err)
	f.ca = &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "CA"}, NotAfter: time.Now().Add(time.Hour),
		NotBefore: time.Now().Add(-time.Hour), DNSNames: []string{"localhost"}, IsCA: true, BasicConstraintsValid: true,
	}
	der := f.sign(f.ca)
	f.ca, err = x509.ParseCertificate(der)
	f.must(err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	f.must(err)
	f.write("cert", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	f.write("key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	f.write("users", loginUsers)
	f.write("acl", loginACL)
	return f
}

func (f *loginFiles) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *loginFiles) sign(template *x509.Certificate) []byte {
	der, err := x509.CreateCertificate(rand.Reader, template, f.ca, f.key.Public(), f.key)
	f.must(err)
	return der
}

func (f *loginFiles) write(name, text string) (path string) {
	path = filepath.Join(f.dir, name)
	f.must(os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (f *loginFiles) startMosquitto(directives string, hasUsers bool) (address string, pid int) {
	// Without the user directive, a Mosquitto that runs as root would become a user who cannot read the files.
	directives += "; user root; certfile DIR/cert; keyfile DIR/key; cafile DIR/cert; require_certificate true; acl_file DIR/acl"
	if hasUsers {
		directives += "; password_file DIR/users"
	}
	program := harness.Program(f.t, "LEASEMQ_MOSQUITTO", servers.DebianMosquitto)
	lines := strings.Split(strings.ReplaceAll(directives, "DIR", f.dir), "; ")
	server, err := servers.Mosquitto(f.t.Context(), f.t.TempDir(), program, lines...)
	address = serveUntilCleanup(f.t, "mqtt", server, err)
	return address, server.PIDs[0]
}

func (f *loginFiles) startLeaseMQ(settings string, hasUsers bool) (address string, pid int) {
	config := "tls: {cert_file: DIR/cert, key_file: DIR/key}\nacl_file: DIR/acl\n" +
		"listeners: {mqtt_tls: {client_ca_file: DIR/cert, " + settings + "}}\n"
	if hasUsers {
		config += "users_file: DIR/users\n"
	}
	file := f.write("broker.yaml", strings.ReplaceAll(config, "DIR", f.dir))
	n := harness.StartNode(f.t, "--memory", "--config", file, "--mqtt-tls-listen", "127.0.0.1:0")
	return n.Listeners["mqtt_tls"], n.Cmd.Process.Pid
}

// identify connects as a client, and returns the topics to which it can publish.
func (f *loginFiles) identify(address string, l login) string {
	subject := pkix.Name{Organization: []string{"devices"}}
	for _, name := range l.commonNames {
		subject.ExtraNames = append(subject.ExtraNames, pkix.AttributeTypeAndValue{Type: []int{2, 5, 4, 3}, Value: name})
	}
	der := f.sign(&x509.Certificate{SerialNumber: big.NewInt(2), Subject: subject, NotBefore: f.ca.NotBefore, NotAfter: f.ca.NotAfter})
	config := &tls.Config{
		ServerName: "localhost", RootCAs: x509.NewCertPool(),
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: f.key}},
	}
	config.RootCAs.AddCert(f.ca)
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: harness.MQTTTimeout}, "tcp", address, config)
	f.must(err)
	defer conn.Close()

	c := &mqttClient{t: f.t, conn: conn, level: 5}
	c.exchange(fmt.Sprintf("CONNECT clean id=c user=%s pass=%s", l.user, l.password))
	var topics []string
	for _, topic := range []string{"anonymous", "a", "b"} {
		c.received = nil
		c.exchange("PUBLISH " + topic + " x qos=1 id=1")
		if c.closed {
			return refused
		}
		if !strings.Contains(c.received[0], "0x87") {
			topics = append(topics, topic)
		}
	}
	return strings.Join(topics, " ")
}
