// Package harness starts broker processes and provides protocol clients for the end-to-end tests.
package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"
)

// BrokerVariable is the environment variable that holds the path of the binary under test.
const BrokerVariable = "LEASEMQ_BROKER"

// Timeouts are generous because they only guard against hangs.
const (
	StartTimeout = 2 * time.Minute
	StopTimeout  = time.Minute
	MQTTTimeout  = time.Minute
	STOMPTimeout = time.Minute
)

// Main runs a package's tests and returns the exit code. It builds the broker unless LEASEMQ_BROKER names a
// binary. With -short it runs nothing.
func Main(m *testing.M) int {
	flag.Parse()
	if testing.Short() {
		fmt.Println("skipping end-to-end tests in short mode")
		return 0
	}
	if os.Getenv(BrokerVariable) != "" {
		return m.Run()
	}
	dir, err := os.MkdirTemp("", "leasemq-e2e-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	binary := filepath.Join(dir, "broker")
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", binary,
		"github.com/leasemq/broker/cmd/broker")
	if os.Getenv("LEASEMQ_TIER") != "" {
		// Test a static binary, as in a release. A plain "go test" shares the tests' compiled packages instead.
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
	}
	if out, err := build.CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "go build: %v\n%s", err, out)
		return 1
	}
	os.Setenv(BrokerVariable, binary)
	return m.Run()
}

// Node is a broker process.
type Node struct {
	T      testing.TB
	Cmd    *exec.Cmd
	SQS    string // address of the SQS listener
	STOMP  string // address of the STOMP listener
	WS     string // address of the listener for STOMP over WebSocket
	MQTT   string // address of the MQTT listener
	MQTTWS string // address of the listener for MQTT over WebSocket
	Admin  string // address of the admin listener
	Log    *LogBuffer
	Exited chan struct{}
	Err    error // result of Cmd.Wait; valid once Exited is closed

	OpenWire  string            // address of the OpenWire listener; empty unless the node serves OpenWire
	AMQP      string            // address of the AMQP listener; empty unless the node serves AMQP
	Listeners map[string]string // addresses of all listeners, by name
}

// StartNode starts a broker on free loopback ports and waits for its listeners. Test cleanup kills it.
func StartNode(t *testing.T, args ...string) *Node {
	t.Helper()
	ports := filepath.Join(t.TempDir(), "ports.json")
	n := spawn(t, append([]string{
		"--frontends", "sqs,stomp,mqtt", "--sqs-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0",
		"--stomp-listen", "127.0.0.1:0", "--stomp-ws-listen", "127.0.0.1:0",
		"--mqtt-listen", "127.0.0.1:0", "--mqtt-ws-listen", "127.0.0.1:0",
		"--log-level", "warn", "--ports-file", ports,
	}, args...)...)
	n.AwaitListeners(ports)
	if n.SQS == "" || n.STOMP == "" || n.WS == "" || n.MQTT == "" || n.MQTTWS == "" || n.Admin == "" {
		t.Fatalf("the broker did not list every listener address in its --ports-file: "+
			"SQS=%q STOMP=%q WS=%q MQTT=%q MQTTWS=%q Admin=%q", n.SQS, n.STOMP, n.WS, n.MQTT, n.MQTTWS, n.Admin)
	}
	return n
}

// WithAllProtocols adds the arguments that make [StartNode] serve OpenWire and AMQP as well, on free ports.
func WithAllProtocols(args ...string) []string {
	return append([]string{
		"--frontends", "sqs,stomp,mqtt,openwire,amqp", "--openwire-listen", "127.0.0.1:0",
		"--amqp-listen", "127.0.0.1:0",
	}, args...)
}

// spawn starts a node and does not wait for it.
func spawn(t *testing.T, args ...string) *Node {
	t.Helper()
	return SpawnWithPrefix(t, nil, args...)
}

// SpawnWithPrefix starts a broker without waiting for it. The optional prefix is a wrapper command, such as "ip netns
// exec NAME". The wrapper must replace itself with the broker (exec) rather than start a child process.
func SpawnWithPrefix(t *testing.T, prefix []string, args ...string) *Node {
	t.Helper()
	return SpawnCommand(t, slices.Concat(prefix, []string{os.Getenv(BrokerVariable), "serve"}, args))
}

// SpawnCommand starts a broker from a complete command line, without waiting for it.
func SpawnCommand(t testing.TB, command []string) *Node {
	t.Helper()
	return SpawnWith(t, (*exec.Cmd).Start, command)
}

// SpawnWith is like [SpawnCommand], but calls start to start the process.
func SpawnWith(t testing.TB, start func(*exec.Cmd) error, command []string) *Node {
	t.Helper()
	n := &Node{T: t, Log: new(LogBuffer), Exited: make(chan struct{})}
	n.Cmd = exec.Command(command[0], command[1:]...)
	n.Cmd.Stdout = n.Log
	n.Cmd.Stderr = n.Log
	if err := start(n.Cmd); err != nil {
		t.Fatalf("start the broker: %v", err)
	}
	go func() { n.Err = n.Cmd.Wait(); close(n.Exited) }()
	t.Cleanup(n.Kill)
	return n
}

// DumpStacks ends a running process with SIGQUIT, which makes it print the stacks of its goroutines to n.Log.
func (n *Node) DumpStacks() {
	_ = n.Cmd.Process.Signal(syscall.SIGQUIT) // fails if the process has exited
	select {
	case <-n.Exited:
	case <-time.After(5 * time.Second): // the process may be suspended
	}
}

// AwaitListeners waits for the broker to write the given file, which lists the addresses of its listeners. It stores
// those addresses in n.
func (n *Node) AwaitListeners(ports string) {
	n.T.Helper()
	var listeners map[string]string
	err := Eventually(StartTimeout, func() (bool, error) {
		select {
		case <-n.Exited:
			return false, fmt.Errorf("the broker exited: %v\n%s", n.Err, n.Log)
		default:
		}
		b, err := os.ReadFile(ports)
		if err != nil {
			return false, nil
		}
		return true, json.Unmarshal(b, &listeners)
	})
	if err != nil {
		n.T.Fatalf("the broker did not come up: %v\n%s", err, n.Log)
	}
	n.SQS = listeners["sqs"]
	n.STOMP = listeners["stomp"]
	n.WS = listeners["stomp_ws"]
	n.Admin = listeners["admin"]
	n.MQTT = listeners["mqtt"]
	n.MQTTWS = listeners["mqtt_ws"]
	n.OpenWire = listeners["openwire"]
	n.AMQP = listeners["amqp"]
	n.Listeners = listeners
}

// URL returns the SQS endpoint.
func (n *Node) URL() string { return "http://" + n.SQS }

// PID returns the process ID.
func (n *Node) PID() int { return n.Cmd.Process.Pid }

// RequireAlive fails the test if the process has exited.
func (n *Node) RequireAlive() {
	n.T.Helper()
	select {
	case <-n.Exited:
		n.T.Fatalf("the broker exited: %v\n%s", n.Err, n.Log)
	default:
	}
}

// Kill sends SIGKILL and waits for the process to exit.
func (n *Node) Kill() {
	_ = n.Cmd.Process.Kill()
	<-n.Exited
}

// Stop sends SIGTERM, waits for the process and returns its exit code.
func (n *Node) Stop() int {
	n.T.Helper()
	if err := n.Cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		n.T.Fatalf("signal the broker: %v", err)
	}
	select {
	case <-n.Exited:
	case <-time.After(StopTimeout):
		n.T.Fatalf("the broker is still running %v after SIGTERM\n%s", StopTimeout, n.Log)
	}
	return n.Cmd.ProcessState.ExitCode()
}

// LogBuffer captures process output. It is safe for concurrent use.
type LogBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

// Write appends p to the buffer.
func (l *LogBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// String returns the output captured so far.
func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// Eventually polls f until it returns true or an error, or the timeout expires.
func Eventually(timeout time.Duration, f func() (bool, error)) error {
	deadline := time.NewTimer(timeout)
	defer deadline.Stop()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for {
		if ok, err := f(); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-deadline.C:
			return fmt.Errorf("condition not met within %v: %w", timeout, context.DeadlineExceeded)
		}
	}
}

// NewRand returns a random generator and logs its seed. LEASEMQ_SEED overrides the seed.
func NewRand(t *testing.T) *rand.Rand {
	t.Helper()
	seed := rand.Uint64()
	if s := os.Getenv("LEASEMQ_SEED"); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatalf("invalid LEASEMQ_SEED: %v", err)
		}
	}
	t.Logf("LEASEMQ_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// RandomText returns n printable bytes that compress badly.
func RandomText(r *rand.Rand, n int) string {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte('!' + r.IntN(94))
	}
	return string(b)
}

// CLI runs a broker subcommand against n's admin API and returns its output. An error fails the test.
func CLI(t *testing.T, n *Node, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Getenv(BrokerVariable), append(args, "--admin", "http://"+n.Admin)...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("broker %q: %v\n%s", args, err, out)
	}
	return string(out)
}

// Waiters returns the number of receivers waiting on queue, as reported by the admin API.
func Waiters(t *testing.T, n *Node, queue string) (int, error) {
	var q struct{ Stats struct{ Waiters int } }
	status, body, err := Get(t, "http://"+n.Admin+"/api/v1/queues/"+queue)
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("status %d: %s", status, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &q)
	}
	return q.Stats.Waiters, err
}
