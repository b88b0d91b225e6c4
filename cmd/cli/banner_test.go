package cli

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// The banner and the log must show every listener, including those with TLS.
func TestBannerListsAllListeners(t *testing.T) {
	cert, key := writeCertificate(t)
	ctx, stop := context.WithCancel(t.Context())
	out := &stopAt{word: "msg=ready", stop: stop}
	code := run(ctx, []string{
		"serve", "--memory", "--frontends", "sqs,stomp", "--sqs-listen", ":0", "--admin-listen", ":0",
		"--stomp-listen", ":0", "--stomp-ws-listen", ":0", "--stomp-tls-listen", ":0", "--stomp-ws-tls-listen", ":0",
		"--tls-cert", cert, "--tls-key", key,
	}, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: out}, broker.Standard()...)
	if code != 0 {
		t.Fatalf("broker exited with code %d, want 0; output: %s", code, out.text.String())
	}
	const at = `127\.0\.0\.1:\d+`
	for _, want := range []string{
		`(?m)^  STOMP  ` + at + `  ws://` + at + `/ws  tls ` + at + `  wss://` + at + `/ws$`,
		`msg=ready .*admin=` + at + ` sqs=` + at + ` stomp=` + at + ` stomp_tls=` + at + ` stomp_ws=` + at + ` stomp_ws_tls=` + at,
	} {
		if !regexp.MustCompile(want).MatchString(out.text.String()) {
			t.Errorf("the startup output does not match %s:\n%s", want, out.text.String())
		}
	}
}

func TestBannerNamesThePublicHostOfTLSListeners(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "leasemq")
	ctx, stop := context.WithCancel(t.Context())
	out := &stopAt{word: "msg=ready", stop: stop}
	std := command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: out}
	run(ctx, []string{"init", dir, "--host", "mq.example.org"}, std, broker.Standard()...)
	out.text.Reset()
	run(ctx, []string{
		"serve", "--config", filepath.Join(dir, "broker.yaml"), "--frontends", "sqs,amqp",
		"--sqs-listen", ":0", "--admin-listen", ":0", "--amqp-listen", ":0",
		"--sqs-tls-listen", "0.0.0.0:0", "--admin-tls-listen", "0.0.0.0:0", "--amqp-tls-listen", "0.0.0.0:0",
	}, std, broker.Standard()...)
	for _, want := range []string{
		"--endpoint-url http://127.0.0.1:", "--endpoint-url https://mq.example.org:", "tls mq.example.org:", "  https://mq.example.org:",
	} {
		if !strings.Contains(out.text.String(), want) {
			t.Errorf("the banner lacks %q:\n%s", want, out.text.String())
		}
	}
}

func TestBannerOfAClusterNodeOffersNoCredentials(t *testing.T) {
	addrs := clustertest.FreeAddresses(t, 4)
	ctx, stop := context.WithCancel(t.Context())
	out := &stopAt{word: "msg=ready", stop: stop}
	run(ctx, []string{
		"serve", "--data", t.TempDir(), "--frontends", "sqs", "--sqs-listen", ":0", "--admin-listen", ":0",
		"--node", "a", "--gossip-listen", addrs[0], "--join", strings.Join(addrs[:3], ","),
		"--cluster-relay-listen", ":0", "--cluster-listen", addrs[3],
	}, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: out}, broker.Standard()...)
	if want := "AWS_ACCESS_KEY_ID=... "; !strings.Contains(out.text.String(), want) {
		t.Errorf("the banner lacks %q:\n%s", want, out.text.String())
	}
}

func TestPortInUseNamesTheFlag(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for _, flag := range []string{"--sqs-listen", "--mqtt-ws-listen", "--admin-listen", "--metrics-listen"} {
		var out strings.Builder
		run(t.Context(), []string{
			"--memory", "--frontends", "sqs,mqtt", "--sqs-listen", ":0", "--admin-listen", ":0", "--mqtt-listen", ":0",
			"--mqtt-ws-listen", ":0", flag, taken.Addr().String(),
		}, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: &out}, broker.Standard()...)
		if !strings.Contains(out.String(), "choose another with "+flag) {
			t.Errorf("the error does not name %s: %s", flag, &out)
		}
	}
}

// stopAt is an io.Writer that saves all text. It calls its stop function when a write contains the given word.
type stopAt struct {
	text strings.Builder
	word string
	stop func()
}

func (s *stopAt) Write(p []byte) (int, error) {
	s.text.Write(p)
	if strings.Contains(string(p), s.word) {
		s.stop()
	}
	return len(p), nil
}

func writeCertificate(t *testing.T) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	public, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert, key = filepath.Join(t.TempDir(), "cert.pem"), filepath.Join(t.TempDir(), "key.pem")
	for name, block := range map[string]*pem.Block{cert: {Type: "CERTIFICATE", Bytes: public}, key: {Type: "PRIVATE KEY", Bytes: secret}} {
		if err := os.WriteFile(name, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return cert, key
}
