package node_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
	broker "github.com/leasemq/broker/internal/node"
	"github.com/leasemq/broker/storage"
)

// clusterOf is two brokers and a witness in this process.
type clusterOf struct {
	t      *testing.T
	dir    string
	gossip []string
	log    []string
	nodes  []*broker.Node
	asks   int // whom await asks
	// Where the log is, if not in the nodes.
	nats, natsUser, natsSystem string
}

func startCluster(t *testing.T) *clusterOf {
	t.Helper()
	return startClusterIn(t, t.TempDir())
}

// startClusterIn starts nodes whose data are in dir, which may be there already.
func startClusterIn(t *testing.T, dir string) *clusterOf {
	t.Helper()
	c := &clusterOf{asks: 2, t: t, dir: dir, nodes: make([]*broker.Node, 3)}
	addr := clustertest.FreeAddresses(t, 6)
	c.gossip, c.log = addr[:3], addr[3:]
	for i := range c.nodes {
		c.start(i)
	}
	t.Cleanup(func() {
		for i := range c.nodes {
			c.stop(i)
		}
	})
	return c
}

func (c *clusterOf) start(i int) {
	c.t.Helper()
	name := string(rune('a' + i))
	node, err := broker.Run(context.Background(), broker.Data(filepath.Join(c.dir, name)), broker.WithLogger(slog.New(slog.DiscardHandler)),
		broker.Edit(func(s *configs.Config) {
			s.Cluster.Node, s.Cluster.Witness = name, i == 2
			s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = c.log[i], c.gossip[i], c.gossip
			s.Cluster.NATS, s.Cluster.NATSUserFile, s.Cluster.NATSSystemUserFile = c.nats, c.natsUser, c.natsSystem
			s.Cluster.LogSize, s.Cluster.TrimAfter = configs.MinLogSize, configs.MinTrimAfter
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	c.nodes[i] = node
}

func (c *clusterOf) stop(i int) {
	if c.nodes[i] == nil {
		return
	}
	if err := c.nodes[i].Close(); err != nil {
		c.t.Errorf("node %d: %v", i, err)
	}
	c.nodes[i] = nil
}

// primary waits for a node that leads.
func (c *clusterOf) primary() int {
	c.t.Helper()
	for range 1200 {
		for i, n := range c.nodes {
			if n != nil && n.Client() != nil {
				return i
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
	c.t.Fatal("there is no primary")
	return -1
}

// sqs is a client of one node, which tries again for long.
func (c *clusterOf) sqs(i int) *sqs.Client {
	return sqs.New(sqs.Options{
		Region: "us-east-1", BaseEndpoint: aws.String("http://" + c.nodes[i].Addr("sqs")),
		Credentials: credentials.NewStaticCredentialsProvider("x", "x", ""), RetryMaxAttempts: 30,
	})
}

// send sends a message by way of a node, and returns the URL of its queue.
func (c *clusterOf) send(i int, body string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	client := c.sqs(i)
	q, err := client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: aws.String("q")})
	if err == nil {
		_, err = client.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: q.QueueUrl, MessageBody: aws.String(body)})
	}
	if err != nil {
		c.t.Fatalf("send by node %d: %v", i, err)
	}
	return *q.QueueUrl
}

// receives checks what is in the queue, by way of a node, and deletes it.
func (c *clusterOf) receives(i int, want ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	client, url := c.sqs(i), aws.String("http://"+c.nodes[i].Addr("sqs")+"/000000000000/q")
	var got []string
	for len(got) < len(want) {
		res, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 1, WaitTimeSeconds: 5})
		if err != nil {
			c.t.Fatalf("receive by node %d: %v", i, err)
		}
		for _, m := range res.Messages {
			got = append(got, *m.Body)
			if _, err := client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: m.ReceiptHandle}); err != nil {
				c.t.Fatalf("delete by node %d: %v", i, err)
			}
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Errorf("node %d gives %q, want %q", i, got, want)
	}
}

// TestClusterHandsOver stops the primary in order, twice, and starts it again: what
// was sent by any node is received by any other.
func TestClusterHandsOver(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	second := 1 - first
	c.send(second, "one")
	c.send(first, "two")
	began, other := time.Now(), c.nodes[second]
	led := make(chan time.Duration, 1)
	go func() {
		for other.Client() == nil && time.Since(began) < time.Minute {
			time.Sleep(time.Millisecond)
		}
		led <- time.Since(began)
	}()
	c.stop(first)
	t.Logf("handed over after %v, stopped after %v", <-led, time.Since(began))
	if got := c.primary(); got != second {
		t.Fatalf("node %d leads, want %d", got, second)
	}
	c.receives(second, "one")
	c.start(first)
	c.send(first, "three")
	c.receives(first, "two")
	c.stop(second)
	if got := c.primary(); got != first {
		t.Fatalf("node %d leads, want %d", got, first)
	}
	c.receives(first, "three")
	c.start(second)
	if status, body := get(t, "http://"+c.nodes[2].Addr("admin")+"/readyz"); status != 200 {
		t.Errorf("witness: /readyz answers %d %s", status, body)
	}
}

// await waits until a node says so of the cluster.
func (c *clusterOf) await(what string, is func(admin.ClusterStatus) bool) {
	c.t.Helper()
	var st admin.ClusterStatus
	for range 600 {
		_, body := get(c.t, "http://"+c.nodes[c.asks].Addr("admin")+"/api/v1/cluster")
		if err := json.Unmarshal([]byte(body), &st); err != nil {
			c.t.Fatal(err)
		}
		if len(st.Nodes) == len(c.nodes) && is(st) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	c.t.Fatalf("want %s, there is %+v", what, st)
}

// TestLeaderOfTheLogMayStop restarts the node that leads the log: the primary goes on. On a
// machine that is busy it may lose its lease all the same, but not each time.
func TestLeaderOfTheLogMayStop(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	primary := c.primary()
	c.send(primary, "one")
	// The log is kept from where a broker says that it is, also while that is away.
	var forgot atomic.Int32
	deaf, err := c.nodes[primary].HearReports(func(r cluster.Report) {
		if r.Ends && r.Node != "c" && r.Durable == 0 {
			forgot.Add(1)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = deaf() }()
	kept, brokers := 0, 0
	for tries := 0; tries < 6 && (kept < 2 || brokers == 0); tries++ {
		c.awaitStandby()
		var before, after admin.ClusterStatus
		leader := 0
		c.await("a leader of the log that is not the primary", func(st admin.ClusterStatus) bool {
			before = st
			leader = slices.IndexFunc(st.Nodes, func(n admin.ClusterNode) bool { return n.Node == st.Log.Leader })
			return leader >= 0 && st.Log.Leader != st.Primary
		})
		time.Sleep(time.Second) // the other servers of the log are up to date
		if leader < 2 {
			brokers++
		}
		c.stop(leader)
		c.send(c.primary(), "more")
		c.start(leader)
		c.await("an epoch", func(st admin.ClusterStatus) bool {
			after = st
			return st.Epoch > 0
		})
		if after.Epoch == before.Epoch {
			kept++
		}
	}
	if kept == 0 {
		t.Error("each time that the leader of the log stopped the lease was lost")
	}
	if forgot.Load() > 0 {
		t.Error("a broker that stopped said that it has nothing")
	}
}

// TestOutrunStandbyCopiesTheState has a standby come back when the log has been
// trimmed beyond what it has, and the primary stop then.
func TestOutrunStandbyCopiesTheState(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	second := 1 - first
	c.send(first, "one")
	c.stop(second)
	c.send(first, "two")
	c.await("a log that is trimmed", func(st admin.ClusterStatus) bool { return st.Log.First > 1 })
	c.start(second)
	c.send(second, "three")
	c.awaitStandby()
	res, err := http.Post("http://"+c.nodes[2].Addr("admin")+"/api/v1/cluster/verify", "application/json", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	var v admin.ClusterVerify
	if err := json.NewDecoder(res.Body).Decode(&v); err != nil || !v.Equal || len(v.Nodes) != 2 {
		t.Errorf("states are %+v, %v", v, err)
	}
	c.stop(first)
	c.receives(second, "one", "two", "three")
}

// restartWithoutLog stops all nodes, removes the log, and starts them.
func (c *clusterOf) restartWithoutLog(also ...string) {
	c.t.Helper()
	for i := range c.nodes {
		also = append(also, logOf(i))
	}
	c.restartWithout(also...)
}

// logOf is the directory in which a node keeps its copy of the log.
func logOf(i int) string { return filepath.Join(string(rune('a'+i)), "log") }

// restartWithout stops all nodes that run, removes directories, and starts all.
func (c *clusterOf) restartWithout(dirs ...string) {
	c.t.Helper()
	for i := range c.nodes {
		c.stop(i)
	}
	for _, dir := range dirs {
		if err := os.RemoveAll(filepath.Join(c.dir, dir)); err != nil {
			c.t.Fatal(err)
		}
	}
	for i := range c.nodes {
		c.start(i)
	}
}

// awaitStandby waits until one broker leads, and the other has what it has.
func (c *clusterOf) awaitStandby() {
	c.t.Helper()
	c.await("a primary, and a standby that has the state", func(st admin.ClusterStatus) bool {
		a, b := st.Nodes[0], st.Nodes[1]
		return min(a.Applied, b.Applied) > 0 && max(a.Lag, b.Lag) == 0 &&
			(a.Role == "primary" && b.Role == "standby" || a.Role == "standby" && b.Role == "primary")
	})
}

// TestNoStateIsNoBeginning takes the log away, and the state of one broker: it does
// not begin anew beside the other.
func TestNoStateIsNoBeginning(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	c.send(first, "one")
	c.restartWithoutLog(filepath.Join(string(rune('a'+1-first)), "store"))
	c.await("two brokers that have stopped", func(st admin.ClusterStatus) bool {
		return strings.Contains(st.Nodes[1-first].Warning, "the log is empty, and node") && strings.Contains(st.Nodes[first].Warning, "diverged")
	})
}

// reseed asks a node to begin the log with its state, and returns the status of HTTP.
func (c *clusterOf) reseed(i int, confirm string) int {
	c.t.Helper()
	url := "http://" + c.nodes[i].Addr("admin") + "/api/v1/cluster/reseed"
	res, err := http.Post(url, "application/json", strings.NewReader(`{"confirm":"`+confirm+`"}`))
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	if b, err := io.ReadAll(res.Body); err != nil || len(b) > 0 {
		c.t.Logf("reseed of node %d: %s %v", i, b, err)
	}
	return res.StatusCode
}

// TestReseedGoesOnWithTheState takes the log away: nobody serves until somebody says
// whose state is to be kept.
func TestReseedGoesOnWithTheState(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	c.awaitStandby()
	c.restartWithoutLog()
	c.await("two states that have stopped", func(st admin.ClusterStatus) bool {
		return strings.Contains(st.Nodes[0].Warning, "diverged") && strings.Contains(st.Nodes[1].Warning, "diverged")
	})
	// One of the two has the newer state, and only that may go on.
	answers := []int{c.reseed(0, "b"), c.reseed(1, "a")}
	if !slices.Contains(answers, http.StatusBadRequest) || slices.Contains(answers, http.StatusNoContent) {
		t.Errorf("nodes that are reseeded in the name of the other answer %d", answers)
	}
	// What the servers of the log did not answer in time is asked again.
	kept := 0
	for tries := 0; c.reseed(kept, string(rune('a'+kept))) != http.StatusNoContent; tries++ {
		if kept = 1 - kept; tries == 20 {
			t.Fatal("no node goes on")
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.await("a standby of the new log", func(st admin.ClusterStatus) bool {
		return st.Nodes[kept].Role == "primary" && st.Nodes[1-kept].Role == "standby" && st.Generation >= 2
	})
	c.stop(kept)
	c.receives(1-kept, "one")
}

// TestALogThatCannotBeginSaysWhoIsAbsent takes the log from two nodes, and starts them
// without the third.
func TestALogThatCannotBeginSaysWhoIsAbsent(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	for i := range c.nodes {
		c.stop(i)
	}
	for i := range c.nodes[1:] {
		if err := os.RemoveAll(filepath.Join(c.dir, logOf(1+i))); err != nil {
			t.Fatal(err)
		}
		c.start(1 + i)
	}
	c.asks = 1
	c.await("a broker that waits", func(st admin.ClusterStatus) bool {
		return strings.Contains(st.Nodes[1].Warning, "waits for the log; of the nodes that keep it are not reached: a")
	})
	if code := c.reseed(1, "b"); code != http.StatusConflict {
		t.Errorf("a reseed is answered with %d", code)
	}
}

// TestOlderStateDoesNotGoOn takes the log from the broker that has all, and from the witness:
// what is left is the log of a broker that was away, and fits to its state.
func TestOlderStateDoesNotGoOn(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	newest := c.primary()
	older := 1 - newest
	c.send(newest, "one")
	c.awaitStandby()
	c.stop(older)
	c.send(newest, "two")
	c.restartWithout(logOf(newest), logOf(2))
	c.await("two brokers that have stopped", func(st admin.ClusterStatus) bool {
		return strings.Contains(st.Nodes[older].Warning, "diverged") && strings.Contains(st.Nodes[newest].Warning, "diverged")
	})
	if code := c.reseed(older, string(rune('a'+older))); code == http.StatusNoContent {
		t.Error("the older state goes on")
	}
	for tries := 0; c.reseed(newest, string(rune('a'+newest))) != http.StatusNoContent; tries++ {
		if tries == 20 {
			t.Fatal("the newest state does not go on")
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.awaitStandby()
	c.receives(older, "one", "two")
}

// TestAReseedGoesOnAfterACrash has a node end when its state is of the next generation of
// the log, and the log is not: that of the generation before takes all the room.
func TestAReseedGoesOnAfterACrash(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	c.send(first, "one")
	c.awaitStandby()
	c.stop(1 - first)
	c.stop(first)
	db, _, err := storage.Open(storage.Options{
		Dir: filepath.Join(c.dir, string(rune('a'+first)), "store"), Replicated: true, Profile: storage.DefaultProfile(), Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.Reseed(db, 2); err != nil {
		t.Error(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	c.restartWithoutLog()
	c.await("a standby of the new log", func(st admin.ClusterStatus) bool {
		return st.Nodes[first].Role == "primary" && st.Nodes[1-first].Role == "standby" && st.Generation == 2
	})
	c.receives(1-first, "one")
}

// TestLogIsToFitTheDisk has a node warn of a log that is larger than any disk here.
func TestLogIsToFitTheDisk(t *testing.T) {
	for size, want := range map[int64]bool{configs.MinLogSize: false, configs.MaxLogSize: true} {
		var told bytes.Buffer
		addr := clustertest.FreeAddresses(t, 2)
		node, err := broker.Run(t.Context(), broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.NewTextHandler(&told, nil))),
			broker.Edit(func(s *configs.Config) {
				s.Cluster.Node, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = "a", addr[0], addr[1], addr[1:]
				s.Cluster.LogSize = size
			}))
		if err != nil {
			t.Fatal(err)
		}
		if err := node.Close(); err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		if got := strings.Contains(told.String(), "no room for the log"); got != want {
			t.Errorf("a log of %d MiB: warned %v, want %v\n%s", size>>20, got, want, &told)
		}
	}
}

func TestClusterDataIsNotTakenForAnother(t *testing.T) {
	quiet := broker.WithLogger(slog.New(slog.DiscardHandler))
	alone := t.TempDir()
	node, err := broker.Run(t.Context(), broker.Data(alone), quiet)
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	addr := clustertest.FreeAddresses(t, 2)
	in := func(name string) broker.Option {
		return broker.Edit(func(s *configs.Config) {
			s.Cluster.Node, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = name, addr[0], addr[1], addr[1:]
		})
	}
	_ = refused(t, broker.Data(alone), in("a"), quiet)
	member := t.TempDir()
	if node, err = broker.Run(t.Context(), broker.Data(member), in("a"), quiet); err != nil {
		t.Fatal(err)
	}
	if err := refused(t, broker.Data(member), in("a"), quiet); !errors.Is(err, storage.ErrLocked) {
		t.Errorf("a directory that a node has: %v", err)
	}
	// It waits for others, and ends all the same.
	if err := node.Close(); err != nil && !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	_ = refused(t, broker.Data(member), quiet)
	_ = refused(t, broker.Data(member), in("b"), quiet)
}

// TestTheRelayIsWhereTheNodeIsReached has clients come to one address and nodes to another,
// as on a machine whose clients are its own.
func TestTheRelayIsWhereTheNodeIsReached(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs more addresses of loopback")
	}
	t.Parallel()
	const elsewhere = "127.0.0.3"
	addr := clustertest.FreeAddresses(t, 3)
	at := func(i int) string {
		_, port, err := net.SplitHostPort(addr[i])
		if err != nil {
			t.Fatal(err)
		}
		return net.JoinHostPort(elsewhere, port)
	}
	relay := at(2)
	node, err := broker.Run(context.Background(), broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.DiscardHandler)),
		broker.Edit(func(s *configs.Config) {
			s.Cluster.Node, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = "a", at(0), at(1), []string{at(1)}
			s.Cluster.RelayListen = relay[len(elsewhere):]
		}))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", relay)
	if err != nil {
		t.Errorf("standbys do not reach the relay: %v", err)
	} else if err := conn.Close(); err != nil {
		t.Error(err)
	}
	if err := node.Close(); err != nil {
		t.Error(err)
	}
}
