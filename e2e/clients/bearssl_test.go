package clients

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestBearSSLWithSmallBuffer uses a receive buffer of 1 KiB, as firmware for the ESP8266 does.
func TestBearSSLWithSmallBuffer(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	device := newBearSSL(t)
	shard := harness.StartShardsWith(t, 1, func(m *harness.Member) {
		if !m.Witness {
			m.Args = append(m.Args, "--tls-cert", device.serverPEM, "--tls-key", device.serverPEM,
				"--mqtt-tls-listen=127.0.0.1:0", "--mqtt-ws-tls-listen=127.0.0.1:0", "--admin-tls-listen=127.0.0.1:0")
		}
	}).Shards[0]
	const retained = 20
	body := strings.Repeat("x", 100)
	publisher := harness.DialMQTT(t, shard.Primary().MQTT, harness.MQTTSession{ID: "publisher", CleanStart: true})
	for i := range retained {
		publisher.MustPublish(t, harness.Publication{Topic: fmt.Sprint("cfg/", i), Body: body, QoS: 1, Retain: true})
	}
	receive := func(t *testing.T, conn net.Conn) {
		client, err := harness.ConnectMQTT(conn, harness.MQTTSession{ID: t.Name(), CleanStart: true})
		if err != nil {
			t.Fatal(err)
		}
		client.Subscribe(t, "cfg/#", 0)
		topics := map[string]bool{}
		for len(topics) < retained {
			m := client.Next(t)
			if string(m.Payload) != body {
				t.Fatalf("%s has the payload %q", m.Topic, m.Payload)
			}
			topics[m.Topic] = true
		}
		t.Logf("got %d of %d retained messages", len(topics), retained)
	}
	for role, node := range map[string]*harness.Member{"primary": shard.Primary(), "standby": shard.Standby()} {
		t.Run(role+"/MQTT", func(t *testing.T) { receive(t, device.dial(t, node.Listeners["mqtt_tls"])) })
		t.Run(role+"/WebSocket", func(t *testing.T) {
			client := httpOver(device.dial(t, node.Listeners["mqtt_ws_tls"]))
			options := &websocket.DialOptions{HTTPClient: client, Subprotocols: []string{"mqtt"}}
			ws, _, err := websocket.Dial(t.Context(), "ws://localhost/mqtt", options)
			if err != nil {
				t.Fatal(err)
			}
			receive(t, websocket.NetConn(t.Context(), ws, websocket.MessageBinary))
		})
		t.Run(role+"/HTTP", func(t *testing.T) {
			response, err := httpOver(device.dial(t, node.Listeners["admin_tls"])).Get("http://localhost/metrics")
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()
			if n, err := io.Copy(io.Discard, response.Body); err != nil || n < 4<<10 {
				t.Errorf("got %d bytes of metrics and the error %v", n, err)
			}
		})
	}
}

func httpOver(conn net.Conn) *http.Client {
	dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	return &http.Client{Transport: &http.Transport{DialContext: dial}, Timeout: time.Minute}
}

// bearSSL runs testdata/c/bearssl.c.
type bearSSL struct {
	program   string
	serverPEM string // file with the server's key, and a chain that is several times larger than the client's buffer
	modulus   string
}

func newBearSSL(t *testing.T) bearSSL {
	dir, compiler := t.TempDir(), harness.Program(t, "CC", "cc")
	b := bearSSL{program: filepath.Join(dir, "bearssl"), serverPEM: filepath.Join(dir, "server.pem")}
	out, err := exec.Command(compiler, "-o", b.program, "testdata/c/bearssl.c", "-lbearssl").CombinedOutput()
	if err != nil {
		tier.Missing(t, "cannot build the client, which needs libbearssl-dev: %v\n%s", err, out)
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	b.modulus = key.N.Text(16)
	template := &x509.Certificate{DNSNames: []string{"localhost"}, NotAfter: time.Now().AddDate(1, 0, 0)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	text := bytes.Repeat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 8)
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})...)
	if err := errors.Join(err, os.WriteFile(b.serverPEM, text, 0o600)); err != nil {
		t.Fatal(err)
	}
	return b
}

// dial returns the plaintext side of a TLS connection.
func (b bearSSL) dial(t *testing.T, address string) net.Conn {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	socket, err := conn.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	ours, theirs := net.Pipe()
	cmd := exec.CommandContext(t.Context(), b.program, b.modulus)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = theirs, theirs, t.Output()
	cmd.ExtraFiles = []*os.File{socket}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = ours.Close()
		_ = cmd.Wait() // the end of the test has killed it
	})
	return ours
}
