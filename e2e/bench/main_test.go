package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli"
	"github.com/leasemq/broker/internal/testing/blockdev"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestMain lets the test binary stand in for the broker binary.
func TestMain(m *testing.M) {
	blockdev.Main()
	hasCommand := len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") // A broker command such as "serve", not a test flag.
	if hasCommand || filepath.Base(os.Args[0]) == "broker" {
		cli.Main(broker.Standard()...)
	}
	os.Setenv("GORACE", os.Getenv("GORACE")+" atexit_sleep_ms=0") // Otherwise the race detector delays each broker's exit by 1s.
	os.Exit(m.Run())
}

// testBroker is the broker that the tests start. The test binary can act as one, but it is slow under the race detector.
var testBroker = cmp.Or(os.Getenv("LEASEMQ_BROKER"), os.Args[0])

// bench runs a command line and checks its exit code. It returns the JSON result and the printed text.
func bench(t *testing.T, wantCode int, line string, extra ...string) (res result, output string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "result.json")
	args := append(append(strings.Fields(line), "--out", file), extra...)
	if strings.Contains(line, "--spawn") {
		args = append(args, "--broker", testBroker)
	}
	var out bytes.Buffer
	if code := run(t.Context(), args, &out, &out); code != wantCode {
		t.Fatalf("%s: exit code %d, want %d: %s", line, code, wantCode, &out)
	}
	if text, err := os.ReadFile(file); err == nil {
		if err := json.Unmarshal(text, &res); err != nil {
			t.Fatal(err)
		}
	}
	return res, out.String()
}

func wantText(t *testing.T, output string, fragments ...string) {
	t.Helper()
	for _, want := range fragments {
		if !strings.Contains(output, want) {
			t.Errorf("output lacks %q:\n%s", want, output)
		}
	}
}

func TestDriversDeliverEveryMessage(t *testing.T) {
	tier.Integration(t)
	for line, copies := range map[string]int64{
		"core --sync interval":                                                1,
		"core --memory --fifo --batch 3 --window 4":                           1,
		"sqs --spawn --memory --secure":                                       1,
		"stomp --spawn --memory --secure":                                     1,
		"mqtt --spawn --memory --secure":                                      1,
		"openwire --spawn --memory --secure --prefetch 10":                    1,
		"openwire --spawn --memory --persistent=false --reply":                1,
		"openwire --spawn --memory --topics --queues 2":                       2,
		"openwire --spawn --memory --topics --queues 2 --selectors":           1,
		"amqp --spawn --memory --secure --prefetch 10":                        1,
		"amqp --spawn --memory --persistent=false --reply":                    1,
		"sqs --spawn --memory --json --fifo":                                  1,
		"mqtt --spawn --memory --subtopics 7 --clean-subscribers 2":           1,
		"mqtt --spawn --memory --filters 20":                                  0,
		"core --memory --consumers 0":                                         0,
		"sqs --spawn --memory --rate 5000":                                    1,
		"sqs --spawn --batch 10 --fifo --groups 2 --backlog":                  1,
		`sqs --spawn --memory --access-key a --secret-key b"/+`:               1,
		"stomp --spawn --memory --size 65536 --window 10":                     1,
		"stomp --spawn --memory --topics --queues 2 --consumers 6 --ahead 5":  3,
		"mqtt --spawn --memory --qos 0 --persistent=false":                    1,
		"mqtt --spawn --memory --mqtt-version 3.1.1 --topics 2":               2,
		"mqtt --spawn --memory --qos 2 --broker-arg=--mqtt-receive-maximum=2": 1,
		"mqtt --spawn --memory --share --topics 1":                            1,
	} {
		t.Run(line, func(t *testing.T) {
			res, output := bench(t, exitOK, line+" --count 333")
			if want := (check{Sent: 333, Received: 333 * copies}); res.Check != want || res.Messages != 333*max(copies, 1) {
				t.Errorf("the result has Messages = %d and Check = %v; want Check = %v and a matching Messages count",
					res.Messages, res.Check, want)
			}
			wantText(t, output, "P99.9", "333 sent", " 0 lost")
		})
	}
}

func TestTransactionsDeliverEveryMessage(t *testing.T) {
	tier.Integration(t)
	res, output := bench(t, exitOK, "openwire --spawn --memory --transaction 7 --window 1 --warmup 0s --duration 200ms")
	if c := res.Check; c.Sent == 0 || c.Sent%7 != 0 || c.Received != c.Sent {
		t.Errorf("want whole transactions to be sent and received: %s", output)
	}
}

func TestReportsServerUsage(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("requires /proc")
	}
	res, output := bench(t, exitOK, "stomp --spawn --count 10000 -o json")
	if res.Cost.ServerCPU <= 0 || res.ServerMemory.RSS < 1<<20 || !json.Valid([]byte(output)) {
		t.Errorf("want valid JSON with the server's CPU time and memory use, got: %s", output)
	}
	for _, protocol := range []string{"stomp", "mqtt"} {
		t.Run("idle "+protocol, func(t *testing.T) {
			t.Parallel()
			// The run lasts long enough that the broker would drop a connection that sent no heartbeats.
			res, output := bench(t, exitOK, protocol+" --spawn --memory --idle 200 --subscribed --heart-beat 2s --warmup 0s --duration 5s")
			if res.Idle.PerConnection <= 0 {
				t.Errorf("the result does not report the memory per connection: %s", output)
			}
		})
	}
}

func TestRejectsInvalidFlags(t *testing.T) {
	for line, want := range map[string]string{
		"core --producers 0":               "producers 0",
		"core --queues 0":                  "queues or topics 0",
		"core --size 1":                    "--size 1",
		"core --sync often":                `"often"`,
		"core --duration 0":                "must be positive",
		"sqs --batch 11":                   "--batch 11",
		"sqs --target ftp://x:1":           "http://HOST:PORT",
		"sqs --access-key a":               "set together",
		"sqs --backlog":                    "requires --count",
		"stomp --target localhost":         "a host and a port",
		"stomp --window 0":                 "--window 0",
		"stomp --memory":                   "requires --spawn",
		"stomp --subscribed":               "requires --idle",
		"stomp --spawn --cluster --secure": "cannot be used with --cluster",
		"openwire --prefetch 0":            "--prefetch 0",
		"mqtt --qos 3":                     "--qos 3",
		"mqtt --subscribers 5":             "evenly",
		"mqtt --spawn --idle 1 --rate 1":   "cannot be used with --idle",
	} {
		_, output := bench(t, exitUsage, line)
		wantText(t, output, want)
	}
}

func TestReportsUnavailableServer(t *testing.T) {
	bench(t, exitCannotConnect, "sqs --target http://127.0.0.1:1")
	bench(t, exitCannotConnect, "stomp --target 127.0.0.1:1")
	bench(t, exitCannotConnect, "mqtt --target 127.0.0.1:1")
	_, output := bench(t, exitError, "sqs --spawn --broker-arg=--no-such-flag")
	wantText(t, output, "did not start", "no-such-flag")
}

// A fake SQS server either loses a message or rejects a send. The benchmark must fail in both cases.
//
// The test also covers TLS and request signing: the server accepts only HTTPS requests that use the access key from the
// environment.
func TestFaultySQSServerFailsTheRun(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "ann")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	for response, want := range map[string]string{
		`{"Messages":[{"Body":"foreign"}]}`: "1 sent, 0 received, 1 lost",
		`{"Failed":[{"Code":"Throttled"}]}`: "Throttled",
	} {
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !strings.Contains(r.Header.Get("Authorization"), "Credential=ann/") {
				w.WriteHeader(http.StatusForbidden)
			}
			io.WriteString(w, response)
		}))
		t.Cleanup(server.Close)
		ca := filepath.Join(t.TempDir(), "ca.pem")
		if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
			t.Fatal(err)
		}
		line := "sqs --senders 1 --receivers 1 --queues 1 --count 1 --drain 500ms --target " + server.URL
		_, output := bench(t, exitError, line, "--tls-ca", ca)
		wantText(t, output, want)
		_, output = bench(t, exitError, line, "--tls-ca", ca, "--access-key", "bob")
		wantText(t, output, "CreateQueue: status 403")
	}
}

func TestFaultyPushServerFailsTheRun(t *testing.T) {
	const connected, connack = "CONNECTED\nversion:1.2\n\n\x00", "\x20\x03\x00\x00\x00"
	for _, tt := range []struct{ line, response, want string }{
		{"stomp", "ERROR\nmessage:access denied\n\n\x00", "access denied"},
		{"stomp --consumers 0", connected + "RECEIPT\nreceipt-id:999\n\n\x00", "no such batch is pending"},
		{"stomp --warmup 0s --idle 1 --pid " + strconv.Itoa(os.Getpid()), connected, "connection failed"},
		{"mqtt", "\x20\x03\x00\x87\x00", "code 0x87"},
		{"mqtt", "\x20\xff\xff\xff\x7f", "too large"},
		{"mqtt", connack + "\x90\x04\x00\x01\x00\x00", "did not grant QoS 1"},
		{"mqtt --subscribers 0", connack + "\x40\x03\x00\x01\x97", "code 0x97"},
	} {
		ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		go func() {
			for {
				conn, err := ln.AcceptTCP()
				if err != nil {
					return
				}
				go func() {
					defer conn.Close()
					io.WriteString(conn, tt.response)
					conn.CloseWrite()
					io.Copy(io.Discard, conn)
				}()
			}
		}()
		_, output := bench(t, exitError, tt.line, "--target", ln.Addr().String())
		wantText(t, output, tt.want)
	}
}
