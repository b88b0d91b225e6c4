package node_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
)

// connectMQTT sends an MQTT 5 CONNECT for a persistent session and returns the CONNACK's reason code and Session
// Present flag.
func connectMQTT(t *testing.T, c net.Conn, id, user, password string) (reason byte, resumed bool) {
	t.Helper()
	text := func(s string) string { return string([]byte{byte(len(s) >> 8), byte(len(s))}) + s }
	flags, login := byte(0), ""
	if user != "" {
		flags, login = 0xC0, text(user)+text(password)
	}
	body := text("MQTT") + string([]byte{5, flags, 0, 60, 5, 0x11, 0, 0, 0, 60}) + text(id) + login
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	response := make([]byte, 4)
	_, err := c.Write([]byte(string([]byte{0x10, byte(len(body))}) + body))
	if err == nil {
		_, err = io.ReadFull(c, response)
	}
	if err != nil {
		t.Fatalf("connect as %s: %v", id, err)
	}
	return response[3], response[2] == 1
}

// With identity: certificate, an MQTT client logs in as the user in the certificate's common name, and its session belongs
// to that user. This applies to both TCP and WebSocket connections.
func TestMQTTClientCertificateLogin(t *testing.T) {
	a, clients := newAuthority(t, "ours"), newAuthority(t, "clients")
	files := tlsFiles(t, a, 1)
	files.ClientCAFile = filepath.Join(filepath.Dir(files.CertFile), "clients.pem")
	users := filepath.Join(t.TempDir(), "users")
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	for name, b := range map[string][]byte{files.ClientCAFile: clients.pem(), users: []byte("worker:" + string(hash) + "\n")} {
		if err := os.WriteFile(name, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	n, err := broker.Run(t.Context(), broker.Edit(func(c *configs.Config) { c.TLS = files }),
		broker.Set("users_file", users), broker.Set("mqtt.tls_listen", ":0"), broker.Set("mqtt.ws_tls_listen", ":0"),
		broker.Set("listeners", "{mqtt_tls: {identity: certificate, client_cert: optional}, mqtt_ws_tls: {identity: certificate}}"))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	config := func(name string) *tls.Config {
		pair, err := tls.X509KeyPair(clients.issueTo(t, name, 2))
		if err != nil {
			t.Fatal(err)
		}
		return &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{pair}}
	}
	dial := func(config *tls.Config) net.Conn {
		c, err := tls.Dial("tcp", n.Addr("mqtt_tls"), config)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	tcp := func(name string) net.Conn { return dial(config(name)) }
	noCertificate := &tls.Config{RootCAs: pool}
	web := func(name string) net.Conn {
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: config(name)}}
		c, _, err := websocket.Dial(t.Context(), "wss://"+n.Addr("mqtt_ws_tls")+"/mqtt", &websocket.DialOptions{HTTPClient: client, Subprotocols: []string{"mqtt"}})
		if err != nil {
			t.Fatal(err)
		}
		return websocket.NetConn(t.Context(), c, websocket.MessageBinary)
	}
	for _, step := range []struct {
		what, id, user, password string
		conn                     net.Conn
		want                     byte
		resumed                  bool
	}{
		{"a certificate", "lamp", "", "", tcp("lamp"), 0, false},
		{"another certificate with the same client ID", "lamp", "", "", tcp("door"), 0, false},
		{"a third certificate over WebSocket", "lamp", "", "", web("gate"), 0, false},
		{"the owner resumes over WebSocket", "lamp", "", "", web("lamp"), 0, true},
		{"a certificate without a name", "nameless", "", "", tcp(""), 0x86, false},
		{"a password login", "work", "worker", "secret", dial(noCertificate), 0, false},
		{"a certificate with the user's client ID", "work", "", "", tcp("lamp"), 0, false},
		{"a certificate with the user's client ID and password", "work", "worker", "secret", web("door"), 0, false},
		{"a user with a wrong password", "work", "worker", "guess", dial(noCertificate), 0x86, false},
		{"a certificate with the user's name resumes the session", "work", "", "", tcp("worker"), 0, true},
	} {
		if got, resumed := connectMQTT(t, step.conn, step.id, step.user, step.password); got != step.want || resumed != step.resumed {
			t.Errorf("%s: reason code 0x%02X and session present %t, want 0x%02X and %t", step.what, got, resumed, step.want, step.resumed)
		}
	}
}
