package durability

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// beyondRetention exceeds the four days for which an SQS queue keeps messages.
const beyondRetention = 5 * 24 * time.Hour

// TestWrongClocksLoseNothing shifts the wall clocks of real processes.
func TestWrongClocksLoseNothing(t *testing.T) {
	tier.Integration(t)
	useShiftableBroker(t)
	for name, run := range map[string]func(*clockRun){
		"primary is briefly ahead": briefErrorOfPrimary, "promoted standby is ahead": promoteOutlier,
		"all nodes are ahead": promoteWithAllAhead, "standalone node starts ahead": startStandaloneAhead,
		"reset with shards": resetShards, "reset of a large store": resetLargeStore, "credentials": logInAtOutlier,
		"handover right after a correction": handOverAfterCorrection,
		"PostgreSQL":                        func(r *clockRun) { useDatabase(r, "--cluster-database-url", postgrestest.Start(r.t).URL()) },
		"MySQL":                             func(r *clockRun) { useDatabase(r, "--cluster-database-url", mysqltest.Start(r.t).URL()) },
	} {
		t.Run(name, func(t *testing.T) {
			r := &clockRun{t: t}
			r.shift(0, "a0", "b0", "w0", "a1", "b1", "w1", "standalone")
			run(r)
		})
	}
}

func useShiftableBroker(t *testing.T) {
	r, dir, replace := clockRun{t: t}, t.TempDir(), map[string]string{}
	for _, name := range []string{"skew.go", "skew_amd64.s"} {
		replace["../../cmd/broker/"+name] = "testdata/skew/" + name
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	r.ok(errors.Join(err, os.WriteFile(dir+"/overlay.json", overlay, 0o600)))
	r.exec("go", "build", "-overlay", dir+"/overlay.json", "-ldflags=-s -w -checklinkname=0", "-o", dir+"/broker", "../../cmd/broker")
	t.Setenv(harness.BrokerVariable, dir+"/broker")
	t.Setenv("CLOCK_DIR", dir)
}

func briefErrorOfPrimary(r *clockRun) {
	s := harness.StartShards(r.t, 1).Shards[0]
	old := s.Primary()
	r.send(old.Node, "q")
	r.shift(beyondRetention, old.Name)
	r.awaitProblem(s.Standby(), "the clock of "+old.Name+" is 120h")
	r.shift(0, old.Name)
	r.send(old.Node, "q")
	backup, data := filepath.Join(r.t.TempDir(), "backup.tar"), r.t.TempDir()
	harness.CLI(r.t, old.Node, "backup", "download", backup)
	harness.CLI(r.t, old.Node, "cluster", "handover")
	r.drain(s.Primary(old).Node, "q", 20)
	r.checkExpires(s.Primary().Node)
	r.exec(os.Getenv(harness.BrokerVariable), "restore", backup, "--data", data)
	r.drain(harness.StartNode(r.t, "--data", data), "q", 20)
}

func promoteOutlier(r *clockRun) {
	s := harness.StartShards(r.t, 1).Shards[0]
	old, standby := s.Primary(), s.Standby()
	r.send(old.Node, "q")
	r.send(old.Node, "q.fifo")
	c, fifo := r.open(old.Node, "q.fifo")
	_, err := c.Receive(fifo, 10, 20)
	r.ok(err)
	standby.Stop()
	r.shift(beyondRetention, standby.Name)
	standby.Start()
	r.awaitProblem(old, "the clock of "+standby.Name+" is 120h")
	old.Kill()
	n := s.Primary(old).Node
	r.send(n, "q")
	r.drain(n, "q", 20)
	r.send(n, "q.fifo")
	got := harness.DialSQS(r.t, n).Attributes(r.t, fifo)
	if got["ApproximateNumberOfMessages"] != "0" || got["ApproximateNumberOfMessagesNotVisible"] != "10" {
		r.t.Errorf("want 10 hidden messages and no duplicates, got %v", got)
	}
	r.checkExpires(n)
}

func promoteWithAllAhead(r *clockRun) {
	s := harness.StartShards(r.t, 1).Shards[0]
	r.send(s.Primary().Node, "q")
	s.Kill()
	r.shift(beyondRetention, "a0", "b0", "w0")
	s.Start()
	s.AwaitHealthy()
	r.send(s.Primary().Node, "q")
	r.shift(0, "a0", "b0", "w0")
	r.awaitProblem(s.Standby(), "broker clock reset")
	r.checkExpires(s.Primary().Node)
	harness.CLI(r.t, s.Standby().Node, "clock", "reset", "--yes")
	s.AwaitHealthy()
	old := s.Primary()
	harness.CLI(r.t, old.Node, "cluster", "verify")
	old.Kill()
	r.send(s.Primary(old).Node, "q")
	r.drain(s.Primary().Node, "q", 30)
}

// handOverAfterCorrection promotes a standby whose latest readings of the other clocks were taken while those were wrong.
func handOverAfterCorrection(r *clockRun) {
	s := harness.StartShards(r.t, 1).Shards[0]
	for range 3 { // the standby may happen to read the clocks again in time
		old, standby := s.Primary(), s.Standby()
		r.shift(beyondRetention, "a0", "b0", "w0")
		_, err := standby.Status()
		r.ok(err)
		r.shift(0, "a0", "b0", "w0")
		harness.CLI(r.t, old.Node, "cluster", "handover")
		r.send(s.Primary(old).Node, "q")
		r.drain(s.Primary().Node, "q", 10)
		s.AwaitHealthy()
	}
}

func startStandaloneAhead(r *clockRun) {
	data := r.t.TempDir()
	n := harness.StartNode(r.t, "--data", data)
	r.send(n, "q")
	r.resumesSession(n)
	n.Stop()
	r.shift(365*24*time.Hour, "standalone")
	n = harness.StartNode(r.t, "--data", data)
	r.send(n, "q")
	for _, pattern := range []string{"expiry suspended.*messages=10 ", "session expiry postponed.*sessions=1 "} {
		if harness.Eventually(time.Minute, func() (bool, error) { return regexp.MatchString(pattern, n.Log.String()) }) != nil {
			r.t.Fatalf("the log lacks %q:\n%s", pattern, n.Log.String())
		}
	}
	n.Kill()
	r.shift(0, "standalone")
	n = harness.StartNode(r.t, "--data", data)
	r.checkExpires(n)
	harness.CLI(r.t, n, "clock", "reset", "--yes")
	harness.CLI(r.t, n, "clock", "status")
	r.send(n, "q")
	r.drain(n, "q", 30)
	if !r.resumesSession(n) {
		r.t.Error("the MQTT session has expired")
	}
	if code := n.Stop(); code != 0 {
		r.t.Errorf("the broker exited with %d:\n%s", code, n.Log.String())
	}
}

// startAhead restarts a shard with all its clocks ahead, sends ten messages to each queue, and corrects the clocks.
func (r *clockRun) startAhead(c *harness.Cluster, s *harness.Shard, queues ...string) {
	s.Kill()
	for _, m := range s.Members {
		r.shift(beyondRetention, m.Name)
	}
	s.Start()
	c.AwaitActive(c.Shards...)
	r.awaitTime(s.Primary().Node, beyondRetention, beyondRetention)
	for _, queue := range queues {
		r.send(s.Primary().Node, queue)
	}
	for _, m := range s.Members {
		r.shift(0, m.Name)
	}
	r.awaitTime(s.Primary().Node, beyondRetention, 0)
}

// awaitTime waits until the broker time and the agreed wall clock are ahead of the true time by about the given amounts.
func (r *clockRun) awaitTime(n *harness.Node, broker, wall time.Duration) {
	r.t.Helper()
	var st adminapi.Clock
	err := harness.Eventually(time.Minute, func() (bool, error) {
		out, _ := exec.Command(os.Getenv(harness.BrokerVariable), "clock", "status", "-o", "json", "--admin", n.Admin).Output() // fails if they differ
		return json.Unmarshal(out, &st) == nil && st.Agreed && max((time.Until(st.Time)-broker).Abs(), (time.Until(st.Wall)-wall).Abs()) < time.Hour, nil
	})
	if err != nil {
		r.t.Fatalf("got %+v, want the broker time %v and the agreed wall clock %v ahead", st, broker, wall)
	}
}

func resetShards(r *clockRun) {
	c, queues := harness.StartShards(r.t, 2), []string{"a", "b", "c", "d", "e", "f"}
	for _, s := range c.Shards {
		for _, queue := range queues {
			r.send(s.Primary().Node, queue)
		}
		r.startAhead(c, s, queues...)
		harness.CLI(r.t, s.Primary().Node, "clock", "reset", "--yes")
		s.AwaitHealthy()
		c.AwaitActive(c.Shards...)
	}
	for _, queue := range queues {
		r.drain(c.Shards[0].Primary().Node, queue, 40)
	}
}

// useDatabase resets the time while one of two brokers is down, which needs the vote of the database.
func useDatabase(r *clockRun, args ...string) {
	c := harness.StartShards(r.t, 1, args...)
	s := c.Shards[0]
	r.send(s.Primary().Node, "q")
	r.startAhead(c, s, "q")
	s.Kill()
	alone := s.Members[0]
	alone.Start()
	r.awaitTime(alone.Node, beyondRetention, 0)
	harness.CLI(r.t, alone.Node, "clock", "reset", "--yes")
	r.drain(alone.Node, "q", 20)
}

// resetLargeStore makes a reset rewrite more bytes than the replication log holds.
func resetLargeStore(r *clockRun) {
	const messages, batch = 24_000, 100
	c := harness.StartShards(r.t, 1, "--cluster-log-size", "64MiB")
	s := c.Shards[0]
	r.send(s.Primary().Node, "q")
	r.startAhead(c, s)
	sender := harness.DialSTOMP(r.t, s.Primary().STOMP)
	body := strings.Repeat("x", 4096)
	frames := bytes.Repeat(harness.EncodeSTOMP("SEND", body, "destination", "/queue/large"), batch-1)
	for range messages / batch {
		r.ok(sender.Write(frames))
		sender.Must(r.t, "SEND", body, "destination", "/queue/large")
	}
	began := time.Now()
	harness.CLI(r.t, s.Primary().Node, "clock", "reset", "--yes")
	r.t.Logf("the reset took %v", time.Since(began))
	s.AwaitHealthy()
	harness.CLI(r.t, s.Primary().Node, "cluster", "verify")
	receiver := harness.DialSTOMP(r.t, s.Primary().STOMP)
	receiver.Subscribe(r.t, "large", "auto")
	for range messages {
		if sent, _ := strconv.ParseInt(receiver.Next(r.t).Headers["timestamp"], 10, 64); time.Since(time.UnixMilli(sent)).Abs() > time.Hour {
			r.t.Fatalf("a message was sent at %v", time.UnixMilli(sent))
		}
	}
}

type clockRun struct{ t *testing.T }

func (r *clockRun) ok(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *clockRun) exec(name string, args ...string) {
	r.t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		r.t.Fatalf("%s %q: %v\n%s", name, args, err, out)
	}
}

func (r *clockRun) shift(by time.Duration, nodes ...string) {
	for _, name := range nodes {
		f, err := os.OpenFile(filepath.Join(os.Getenv("CLOCK_DIR"), name), os.O_WRONLY|os.O_CREATE, 0o600) // it is mapped, so do not truncate it
		r.ok(err)
		r.ok(errors.Join(binary.Write(f, binary.LittleEndian, int64(by.Seconds())), f.Close()))
	}
}

// awaitProblem waits until the status reports only the given problem.
func (r *clockRun) awaitProblem(m *harness.Member, text string) {
	r.t.Helper()
	var problems []string
	err := harness.Eventually(time.Minute, func() (bool, error) {
		st, _ := m.Status()
		problems = st.Problems
		return len(problems) == 1 && strings.Contains(problems[0], text), nil
	})
	if err != nil {
		r.t.Fatalf("got the problems %q, want %q", problems, text)
	}
}

func (r *clockRun) open(n *harness.Node, queue string) (c *harness.SQSClient, url string) {
	attributes := map[string]string{"VisibilityTimeout": "300"}
	if strings.HasSuffix(queue, ".fifo") {
		attributes["FifoQueue"], attributes["ContentBasedDeduplication"] = "true", "true"
	}
	c = harness.DialSQS(r.t, n)
	return c, c.CreateQueue(r.t, queue, attributes)
}

// send sends the same ten messages in every call.
func (r *clockRun) send(n *harness.Node, queue string) {
	r.t.Helper()
	c, url := r.open(n, queue)
	for i := range 10 {
		_, err := c.Send(harness.SQSSend{QueueUrl: url, MessageBody: strconv.Itoa(i), MessageGroupId: "g"})
		r.ok(err)
	}
}

// drain receives the given number of messages, and checks that their timestamps are true.
func (r *clockRun) drain(n *harness.Node, queue string, missing int) {
	r.t.Helper()
	for c, url := r.open(n, queue); missing > 0; {
		got, err := c.Receive(url, 10, 10)
		if len(got) == 0 {
			r.t.Fatalf("%d messages are missing (error %v)", missing, err)
		}
		missing -= len(got)
		for _, m := range got {
			if sent, _ := strconv.ParseInt(m.Attributes["SentTimestamp"], 10, 64); time.Since(time.UnixMilli(sent)).Abs() > time.Hour {
				r.t.Fatalf("a message was sent at %v", time.UnixMilli(sent))
			}
		}
	}
}

// checkExpires checks that a message with an absolute expiry time is delivered.
func (r *clockRun) checkExpires(n *harness.Node) {
	r.t.Helper()
	c := harness.DialSTOMP(r.t, n.STOMP)
	c.Must(r.t, "SEND", "x", "destination", "/queue/expiring", "expires", fmt.Sprint(time.Now().Add(time.Hour).UnixMilli()))
	c.Subscribe(r.t, "expiring", "auto")
	c.Next(r.t)
}

// resumesSession connects an MQTT 5 client with a session expiry of one day, and reports whether its session was present.
func (r *clockRun) resumesSession(n *harness.Node) bool {
	conn, err := net.Dial("tcp", n.MQTT)
	r.ok(err)
	defer conn.Close()
	c := paho.NewClient(paho.ClientConfig{Conn: conn})
	ack, err := c.Connect(r.t.Context(), &paho.Connect{ClientID: "device", Properties: &paho.ConnectProperties{SessionExpiryInterval: new(uint32(86_400))}})
	r.ok(err)
	r.ok(c.Disconnect(&paho.Disconnect{}))
	r.ok(harness.Eventually(time.Minute, func() (bool, error) {
		return strings.Contains(harness.CLI(r.t, n, "session", "ls", "-o", "json"), "expires_at"), nil
	}))
	return ack.SessionPresent
}
