package clients

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func mqttEndpoints() endpoints {
	return endpoints{"MQTT", func(n *harness.Node) string { return n.MQTT }, func(n *harness.Node) string { return n.MQTTWS }, "/mqtt", "/mqtt"}
}

// TestMQTTClientPython drives the broker with paho-mqtt in each version of MQTT.
func TestMQTTClientPython(t *testing.T) {
	tier.Integration(t)
	t.Parallel() // This test spends most of its time waiting.
	python := harness.Program(t, "LEASEMQ_PYTHON_MQTT", "/usr/bin/python3")
	harness.NeedModule(t, python, "paho.mqtt.client")
	for _, version := range []string{"3.1", "3.1.1", "5"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			runAcrossRestart(t, mqttEndpoints(), python, filepath.Join("testdata", "python", "mqtt_client.py"), version)
		})
	}
}

// TestMQTTClientMQTTJS runs MQTT.js over TCP and WebSocket.
func TestMQTTClientMQTTJS(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "mqtt")
	for _, kind := range []string{"tcp", "ws"} {
		for _, version := range []string{"4", "5"} {
			t.Run(kind+version, func(t *testing.T) {
				t.Parallel()
				runAcrossRestart(t, mqttEndpoints(), node, filepath.Join("testdata", "js", "mqttjs.mjs"), kind, version)
			})
		}
	}
}

// mosquitto runs mosquitto_pub and mosquitto_sub against a broker.
type mosquitto struct {
	t        *testing.T
	n        *harness.Node
	version  string
	pub, sub string
}

func (m *mosquitto) args(args []string) []string {
	_, port, _ := net.SplitHostPort(m.n.MQTT)
	return append([]string{"-h", "127.0.0.1", "-p", port, "-V", m.version}, args...)
}

// publish publishes and waits for the acknowledgement.
func (m *mosquitto) publish(args ...string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Minute)
	defer cancel()
	if out, err := exec.CommandContext(ctx, m.pub, m.args(args)...).CombinedOutput(); err != nil {
		m.t.Errorf("mosquitto_pub %q: %v\n%s", args, err, out)
	}
}

// subscribe starts mosquitto_sub and returns two functions:
//   - waitSubscribed blocks until mosquitto_sub has subscribed.
//   - waitOutput blocks until mosquitto_sub exits, and returns the messages that it printed.
func (m *mosquitto) subscribe(args ...string) (waitSubscribed func(), waitOutput func() string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Minute)
	// The -d flag makes mosquitto_sub log protocol events, including the completed subscription. Running it under
	// stdbuf makes it flush each line, so that waitSubscribed sees that event immediately.
	cmd := exec.CommandContext(ctx, "stdbuf", append([]string{"-oL", m.sub}, m.args(append([]string{"-d"}, args...))...)...)
	out := new(harness.LogBuffer)
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	waitSubscribed = func() {
		m.t.Helper()
		err := harness.Eventually(time.Minute, func() (bool, error) { return strings.Contains(out.String(), "Subscribed (mid"), nil })
		if err != nil {
			m.t.Fatalf("mosquitto_sub %q has not subscribed: %v\n%s", args, err, out)
		}
	}
	return waitSubscribed, func() string {
		m.t.Helper()
		defer cancel()
		if err := <-done; err != nil {
			m.t.Errorf("mosquitto_sub %q: %v\n%s", args, err, out)
		}
		var got []string
		for line := range strings.Lines(out.String()) {
			if text, ok := strings.CutPrefix(line, "> "); ok {
				got = append(got, strings.TrimSpace(text))
			}
		}
		return strings.Join(got, ", ")
	}
}

// TestMQTTClientMosquitto runs mosquitto_pub and mosquitto_sub.
func TestMQTTClientMosquitto(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	pub, sub := harness.Program(t, "LEASEMQ_MOSQUITTO_PUB", "mosquitto_pub"), harness.Program(t, "LEASEMQ_MOSQUITTO_SUB", "mosquitto_sub")
	n := harness.StartNode(t, "--memory")
	for _, version := range []string{"mqttv31", "mqttv311", "mqttv5"} {
		t.Run(version, func(t *testing.T) {
			m := &mosquitto{t: t, n: n, version: version, pub: pub, sub: sub}
			topic := "mosquitto/" + version
			for qos := range 3 {
				q := strconv.Itoa(qos)
				waitSubscribed, waitOutput := m.subscribe("-t", topic+"/+", "-q", q, "-C", "2", "-F", "> %t %q %r %p")
				waitSubscribed()
				m.publish("-t", topic+"/a", "-q", q, "-m", "hello")
				m.publish("-t", topic+"/b", "-q", q, "-m", "Zürich")
				if got, want := waitOutput(), fmt.Sprintf("%[1]s/a %[2]s 0 hello, %[1]s/b %[2]s 0 Zürich", topic, q); got != want {
					t.Errorf("QoS %d: got %q, want %q", qos, got, want)
				}
			}
			m.publish("-t", topic, "-q", "1", "-r", "-m", "kept")
			if _, waitOutput := m.subscribe("-t", topic+"/#", "-q", "1", "-C", "1", "-F", "> %t %r %p"); waitOutput() != topic+" 1 kept" {
				t.Error("the retained message was not delivered")
			}
			// Test a persistent session: subscribe, disconnect, publish, and then reconnect to get the missed messages.
			// The -c flag disables clean session, and -x sets the MQTT 5 session expiry.
			kept := []string{"-i", "m-" + version, "-c", "-t", topic + "/s", "-q", "2"}
			if version == "mqttv5" {
				kept = append(kept, "-x", "3600")
			}
			_, waitOutput := m.subscribe(append(kept, "-E")...)
			waitOutput()
			m.publish("-t", topic+"/s", "-q", "1", "-m", "1")
			m.publish("-t", topic+"/s", "-q", "2", "-m", "2")
			_, waitOutput = m.subscribe(append(kept, "-C", "2", "-F", "> %q %p")...)
			if got := waitOutput(); got != "1 1, 2 2" {
				t.Errorf("unexpected messages after resuming the session: %q", got)
			}
		})
	}
	n.RequireAlive()
}

// TestMQTTClientMosquittoRequestResponse sends a request with mosquitto_rr and responds with mosquitto_pub.
func TestMQTTClientMosquittoRequestResponse(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	m := &mosquitto{
		t: t, n: harness.StartNode(t, "--memory"), version: "mqttv5",
		pub: harness.Program(t, "LEASEMQ_MOSQUITTO_PUB", "mosquitto_pub"), sub: harness.Program(t, "LEASEMQ_MOSQUITTO_SUB", "mosquitto_sub"),
	}
	rr := harness.Program(t, "LEASEMQ_MOSQUITTO_RR", "mosquitto_rr")
	waitSubscribed, waitOutput := m.subscribe("-t", "ask", "-q", "1", "-C", "1", "-F", "> %R %D %p")
	waitSubscribed()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, rr, m.args([]string{"-t", "ask", "-e", "answer", "-q", "1", "-m", "question", "-D", "publish", "correlation-data", "c1"})...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if got := waitOutput(); got != "answer c1 question" {
		t.Errorf("the responder received %q, want response topic \"answer\", correlation data \"c1\" and body \"question\"", got)
	}
	m.publish("-t", "answer", "-q", "1", "-m", "42", "-D", "publish", "correlation-data", "c1")
	if err := cmd.Wait(); err != nil || strings.TrimSpace(out.String()) != "42" {
		t.Errorf("mosquitto_rr returned error %v and output %q, want the response 42", err, out.String())
	}
}
