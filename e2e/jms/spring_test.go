package jms

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/dirlock"
)

const springKills = 20

// TestSpringApplicationSurvivesFailovers kills the primary repeatedly while testdata/SpringApplication.java sends and
// receives. Every acknowledged send must be stored exactly once.
//
// The Java client hides duplicates from the application, so the test counts stored messages without that client. It
// drains the queue "ledger", which has no consumer, over STOMP. For the queue "orders", it reads the number of messages
// that the broker has ever stored there.
func TestSpringApplicationSurvivesFailovers(t *testing.T) {
	conformanceOnly(t)
	for _, libraries := range []string{"spring5", "spring7"} { // with ActiveMQ's clients 5.18 and 6
		t.Run(libraries, func(t *testing.T) { testSpringFailovers(t, libraries) })
	}
	t.Run("mysql", func(t *testing.T) { testSpringFailovers(t, "spring7", databaseFlag, mysqltest.Start(t).URL()) })
}

func testSpringFailovers(t *testing.T, libraries string, brokerArgs ...string) {
	program := compile(t, libraries, "Qpid.java", "SpringApplication.java")
	brokers := startCluster(t, brokerArgs...)
	awaitPrimary(t, brokers)
	url := fmt.Sprintf("failover:(tcp://%s,tcp://%s)?randomize=false", brokers[0].Listeners["openwire"], brokers[1].Listeners["openwire"])
	app := startSpring(t, program, url)
	app.verify(t, app.killPrimaries(t, brokers, springKills))
}

// TestSpringApplicationOnSharedDirectory is like TestSpringApplicationSurvivesFailovers for two brokers with storage.shared.
func TestSpringApplicationOnSharedDirectory(t *testing.T) {
	conformanceOnly(t)
	const kills = 10
	dir, users, free := t.TempDir(), writeClusterUser(t), clustertest.FreeAddresses(t, 2)
	if err := dirlock.CheckFileSystem(dir); err != nil {
		t.Skipf("set TMPDIR to a local file system: %v", err)
	}
	program := compile(t, "spring7", "Qpid.java", "SpringApplication.java")
	primary, standby := newSharedMember(t, dir, users, free[0]), newSharedMember(t, dir, users, free[1])
	primary.start(t)
	primary.AwaitListeners(primary.ports)
	app := startSpring(t, program, fmt.Sprintf("failover:(tcp://%s,tcp://%s)?randomize=false", free[0], free[1]))
	random := harness.NewRand(t)
	for range kills {
		standby.start(t)
		await(t, "a standby", func() bool { return strings.Contains(standby.Log.String(), "role=standby") })
		app.awaitProgress(t, 200+random.IntN(400))
		primary.Kill()
		primary, standby = standby, primary
		primary.AwaitListeners(primary.ports)
	}
	app.verify(t, primary.Node)
}

// newSharedMember prepares a broker on a shared directory, with the given password file and OpenWire address.
func newSharedMember(t *testing.T, dir, users, address string, args ...string) *member {
	ports := filepath.Join(t.TempDir(), "ports.json")
	return &member{ports: ports, args: append([]string{
		"--data", dir, "--set", "storage.shared=true", "--ports-file", ports, "--users-file", users, "--frontends", "openwire,stomp",
		"--openwire-listen", address, "--stomp-listen=:0", "--stomp-ws-listen=:0", "--admin-listen=:0",
	}, args...)}
}

// killPrimaries kills and restarts the primary repeatedly while the application makes progress. It returns the last primary.
func (a *springApplication) killPrimaries(t *testing.T, brokers []*member, kills int) *harness.Node {
	t.Helper()
	random, primary := harness.NewRand(t), awaitPrimary(t, brokers)
	for kill := 1; kill <= kills; kill++ {
		a.awaitProgress(t, 200+random.IntN(400))
		primary.Kill()
		primary.start(t)
		primary.AwaitListeners(primary.ports)
		primary = awaitPrimary(t, brokers)
		t.Logf("kill %d: %d sent, %d received", kill, a.count("sent"), a.count("received"))
	}
	return primary.Node
}

// springApplication is a running testdata/SpringApplication.java.
type springApplication struct {
	stdin io.Writer
	err   error // the result of the process; valid after the event "exited"

	mu     sync.Mutex
	counts map[string]int            // number of events of each kind
	bodies map[string]map[string]int // for "sent" and "received", the number of events for each message body
}

func startSpring(t *testing.T, program javaProgram, url string) *springApplication {
	t.Helper()
	cmd := program.command(t.Context(), "SpringApplication", url, clusterUser, clusterPassword)
	log := new(harness.LogBuffer)
	cmd.Stderr = log
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	app := &springApplication{stdin: stdin, counts: map[string]int{}, bodies: map[string]map[string]int{"sent": {}, "received": {}}}
	var reader sync.WaitGroup
	reader.Go(func() {
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			event, body, _ := strings.Cut(lines.Text(), " ")
			// The failover transport retries without limit, so no send may fail.
			if app.record(event, body) == 1 && event == "failed" {
				t.Errorf("a send failed: %s", body)
			}
		}
		app.err = cmd.Wait()
		app.record("exited", "")
	})
	t.Cleanup(func() {
		reader.Wait() // The end of the test's context kills the process.
		if text := log.String(); t.Failed() {
			t.Logf("events: %v; end of the application's log:\n%s", app.counts, text[max(0, len(text)-8000):])
		}
	})
	return app
}

// record adds an event and returns the number of events of its kind.
func (a *springApplication) record(event, body string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	if bodies := a.bodies[event]; bodies != nil {
		bodies[body]++
	}
	a.counts[event]++
	return a.counts[event]
}

func (a *springApplication) count(event string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.counts[event]
}

// advance stops the senders on the first call, and the application on the second call.
func (a *springApplication) advance(t *testing.T) {
	t.Helper()
	_, err := io.WriteString(a.stdin, "\n")
	must(t, err)
}

// awaitProgress waits until the application has sent n more messages, and has also received more messages.
func (a *springApplication) awaitProgress(t *testing.T, n int) {
	t.Helper()
	sent, received := a.count("sent")+n, a.count("received")+n/4
	await(t, "the application to send and receive", func() bool { return a.count("sent") >= sent && a.count("received") >= received })
}

// stop stops the senders, and then the application once it has consumed all orders.
func (a *springApplication) stop(t *testing.T, n *harness.Node) {
	t.Helper()
	a.awaitProgress(t, 200)
	a.advance(t)
	await(t, "the senders to stop", func() bool { return a.count("stopped") > 0 })
	await(t, "the listeners to empty the queue", func() bool { return queueStats(t, n, "orders").Messages == 0 })
	a.advance(t)
	await(t, "the application to exit", func() bool { return a.count("exited") > 0 })
	must(t, a.err)
}

// verify stops the application, and checks that each acknowledged send was stored exactly once.
func (a *springApplication) verify(t *testing.T, n *harness.Node) {
	t.Helper()
	a.stop(t, n)
	sent, received := a.bodies["sent"], a.bodies["received"]
	ledger, deadLetters := drain(t, n, "ledger"), drain(t, n, "ActiveMQ.DLQ")
	var orders int
	var lost, duplicated, unprocessed []string
	for body := range sent {
		copies := ledger[body]
		if strings.HasPrefix(body, "orders-") {
			orders++
			copies = min(received[body], 1) // A redelivery is legitimate if a kill loses the acknowledgement.
		}
		if copies == 0 {
			lost = append(lost, body)
		} else if copies > 1 {
			duplicated = append(duplicated, body)
		}
	}
	// The client dead-letters a redelivery of a message that it has already processed. No other message belongs there.
	for body := range deadLetters {
		if received[body] == 0 {
			unprocessed = append(unprocessed, body)
		}
	}
	for problem, bodies := range map[string][]string{
		"were lost": lost, "were stored more than once": duplicated, "were dead-lettered without reaching a listener": unprocessed,
	} {
		if len(bodies) > 0 {
			t.Errorf("%d messages %s, including %q", len(bodies), problem, bodies[:min(len(bodies), 10)])
		}
	}
	for queue, want := range map[string]int{"orders": orders, "ledger": len(sent) - orders} {
		if got := queueStats(t, n, queue).Enqueued; got != want {
			t.Errorf("queue %s stored %d messages for %d acknowledged sends", queue, got, want)
		}
	}
	t.Logf("%d orders, %d redelivered to a listener, %d suppressed redeliveries in ActiveMQ.DLQ; %d ledger messages",
		orders, a.count("received")-len(received), len(deadLetters), len(ledger))
}

type storedCounts struct {
	Messages int // currently in the queue
	Enqueued int // stored since the queue was created
}

// queueStats returns the message counts of a queue. They are zero if the queue does not exist.
func queueStats(t *testing.T, n *harness.Node, queue string) storedCounts {
	t.Helper()
	var q struct{ Stats storedCounts }
	status, body, err := harness.Get(t, "http://"+n.Admin+"/api/v1/queues/"+queue)
	must(t, err)
	if status == http.StatusNotFound {
		return storedCounts{}
	}
	if status != http.StatusOK || json.Unmarshal(body, &q) != nil {
		t.Fatalf("get queue %s: status %d: %s", queue, status, body)
	}
	return q.Stats
}

// drain receives all messages of a queue over STOMP, and returns the number of copies of each body.
func drain(t *testing.T, n *harness.Node, queue string) map[string]int {
	t.Helper()
	stored := queueStats(t, n, queue).Messages
	client := harness.DialSTOMP(t, n.STOMP, "login", clusterUser, "passcode", clusterPassword)
	client.Subscribe(t, queue, "auto")
	copies := map[string]int{}
	for range stored {
		copies[client.Next(t).Body]++
	}
	return copies
}
