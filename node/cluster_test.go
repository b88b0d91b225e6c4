package node_test

import (
	"bytes"
	"cmp"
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
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/natsserver"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/storage"
)

// testCluster runs three nodes in this process: two brokers and a witness, which only stores a replica of the log.
type testCluster struct {
	t         *testing.T
	dir       string
	gossip    []string
	log       []string
	nodes     []*broker.Node
	perNode   []broker.Option
	lease     time.Duration // duration of the primary lease; zero selects the default
	trimAfter time.Duration // cluster.trim_after; zero selects a second
	polled    int           // index of the node that testCluster.await asks for the cluster status
	retried   sync.Map      // for each body whose send took several attempts, the ID of the acknowledged message
}

func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("waits for real-time timeouts")
	}
}

func startCluster(t *testing.T) *testCluster {
	t.Helper()
	return startClusterIn(t, t.TempDir())
}

// startClusterIn starts the nodes in subdirectories of dir, which may already hold data. If perNode is
// given, it has one extra option for each node.
func startClusterIn(t *testing.T, dir string, perNode ...broker.Option) *testCluster {
	t.Helper()
	return startNodes(t, &testCluster{dir: dir, perNode: perNode})
}

// startSteadyCluster starts a cluster with a long primary lease, so that a busy machine does not cause a failover.
func startSteadyCluster(t *testing.T, perNode ...broker.Option) *testCluster {
	t.Helper()
	return startNodes(t, &testCluster{dir: t.TempDir(), perNode: perNode, lease: 8 * time.Second})
}

func startNodes(t *testing.T, c *testCluster) *testCluster {
	t.Helper()
	skipIfShort(t)
	c.t, c.polled, c.nodes = t, 2, make([]*broker.Node, 3)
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

func (c *testCluster) start(i int) {
	c.t.Helper()
	node, err := c.run(i, filepath.Join(c.dir, string(rune('a'+i))), c.gossip[i], c.log[i])
	if err != nil {
		c.t.Fatal(err)
	}
	c.nodes[i] = node
}

var clustering = broker.WithClustering(natsserver.Start)

// run starts a node with the name and role of node i, on the given directory and addresses.
func (c *testCluster) run(i int, dir, gossip, log string) (*broker.Node, error) {
	name := string(rune('a' + i))
	extra := broker.WithFrontends()
	if c.perNode != nil {
		extra = c.perNode[i]
	}
	return broker.Run(context.Background(), broker.WithLogger(slog.New(slog.DiscardHandler)), extra, broker.Data(dir), clustering,
		broker.Edit(func(s *configs.Config) {
			s.Node.Name, s.Cluster.Witness = name, i == 2
			s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = log, gossip, c.gossip
			s.Cluster.LogSize, s.Cluster.TrimAfter = 64<<20, cmp.Or(c.trimAfter, time.Second)
			s.Cluster.Lease = cmp.Or(c.lease, s.Cluster.Lease)
		}))
}

func (c *testCluster) stop(i int) {
	if c.nodes[i] == nil {
		return
	}
	if err := c.nodes[i].Close(); err != nil {
		c.t.Errorf("close node %d: %v", i, err)
	}
	c.nodes[i] = nil
}

// primary waits for a primary and returns its index.
func (c *testCluster) primary() int {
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

// sqs returns a client for node i that retries long enough to outlast a failover.
func (c *testCluster) sqs(i int) *sqs.Client {
	return sqs.New(sqs.Options{
		Region: "us-east-1", BaseEndpoint: aws.String("http://" + c.nodes[i].Addr("sqs")),
		Credentials: credentials.NewStaticCredentialsProvider("x", "x", ""), RetryMaxAttempts: 30,
	})
}

// send sends a message through node i and returns the queue's URL.
func (c *testCluster) send(i int, body string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	client := c.sqs(i)
	q, err := client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: aws.String("q")})
	var sent *sqs.SendMessageOutput
	if err == nil {
		sent, err = client.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: q.QueueUrl, MessageBody: aws.String(body)})
	}
	if err != nil {
		c.t.Fatalf("send through node %d: %v", i, err)
	}
	if attempts, _ := retry.GetAttemptResults(sent.ResultMetadata); len(attempts.Results) > 1 {
		c.t.Logf("sending %.20q took %d attempts", body, len(attempts.Results))
		c.retried.Store(body, *sent.MessageId)
	}
	return *q.QueueUrl
}

// expectMessages receives and deletes messages through node i and compares their bodies with want.
//
// A lease that expires on a busy machine can lose the response to a receive. That message is delivered again after later
// ones, so the order is checked only if no message was received twice. The response to a send can be lost too, so copies
// from unacknowledged attempts are ignored.
func (c *testCluster) expectMessages(i int, want ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	client, url := c.sqs(i), aws.String("http://"+c.nodes[i].Addr("sqs")+"/000000000000/q")
	var got []string
	redelivered := false
	for len(got) < len(want) {
		res, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
			QueueUrl: url, MaxNumberOfMessages: 1, WaitTimeSeconds: 5, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
		})
		if err != nil {
			c.t.Fatalf("receive through node %d: %v", i, err)
		}
		for _, m := range res.Messages {
			if id, ok := c.retried.Load(*m.Body); !ok || id == *m.MessageId {
				got = append(got, *m.Body)
			}
			if count, _ := strconv.Atoi(m.Attributes["ApproximateReceiveCount"]); count > 1 {
				c.t.Logf("message %q was received %d times", *m.Body, count)
				redelivered = true
			}
			if _, err := client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: m.ReceiptHandle}); err != nil {
				c.t.Fatalf("delete through node %d: %v", i, err)
			}
		}
	}
	if redelivered {
		got, want = slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Errorf("node %d delivered %q, want %q", i, got, want)
	}
}

// The primary shuts down cleanly and the standby takes over. The test then repeats this in the other direction.
// Messages sent through either node must survive.
func TestClusterHandsOver(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	withACL := func(rules string) broker.Option {
		file := filepath.Join(t.TempDir(), "acl")
		if err := os.WriteFile(file, []byte(rules), 0o600); err != nil {
			t.Fatal(err)
		}
		return broker.Set("acl_file", file)
	}
	c := startSteadyCluster(t, withACL("queue all *\n"), withACL("# comment\nqueue all *\n"), withACL(""))
	first := c.primary()
	second := 1 - first
	c.send(second, "one")
	c.send(first, "two")
	// A client connects to the standby, which relays the connection to the primary. Every node's cluster status must
	// count that client, so ask the witness, which is not involved in the connection. Then check that the standby's
	// admin API can disconnect the client.
	relayed := stompAs(t, c.nodes[second], "", "relayed")
	awaitAdmin(t, c.nodes[2], "/api/v1/cluster", 200, `"stomp":1`)
	deleteAdmin(t, c.nodes[second], "connections?remote="+relayed.LocalAddr().String(), 200)
	relayed.exchange("", "disconnected by an operator").awaitClose()
	expectConfigMismatch(c, second)
	start, other := time.Now(), c.nodes[second]
	led := make(chan time.Duration, 1)
	go func() {
		for other.Client() == nil && time.Since(start) < time.Minute {
			time.Sleep(time.Millisecond)
		}
		led <- time.Since(start)
	}()
	c.stop(first)
	t.Logf("handed over after %v, stopped after %v", <-led, time.Since(start))
	if got := c.primary(); got != second {
		t.Fatalf("primary is node %d, want %d", got, second)
	}
	c.expectMessages(second, "one")
	c.start(first)
	c.send(first, "three")
	c.expectMessages(first, "two")
	c.stop(second)
	if got := c.primary(); got != first {
		t.Fatalf("primary is node %d, want %d", got, first)
	}
	c.expectMessages(first, "three")
	c.start(second)
	awaitAdmin(t, c.nodes[2], "/readyz", 200, "")
}

// expectConfigMismatch changes the ACL and policies of node i only. The cluster status must report that its
// files differ, without treating the difference as a failure.
func expectConfigMismatch(c *testCluster, i int) {
	c.await("matching access settings", func(st status.Cluster) bool { return len(st.Problems) == 0 })
	config := c.nodes[i].Config()
	noError(c.t, config.Set("policies", "[{match: unused, delay: 1s}]"))
	if err := errors.Join(os.WriteFile(config.ACLFile, []byte("queue all q*\n"), 0o600), c.nodes[i].Reload(config)); err != nil {
		c.t.Fatal(err)
	}
	c.await("a mismatch", func(st status.Cluster) bool {
		warnings := strings.Join(st.Warnings, "\n")
		differ := config.Node.Name + ": this node's files differ from the cluster in "
		return len(st.Problems) == 0 && st.FailuresTolerated == 1 && strings.Count(warnings, "files differ") == 2 &&
			strings.Contains(warnings, differ+"permission") && strings.Contains(warnings, differ+"policy")
	})
}

// await polls the cluster status until it meets the condition.
func (c *testCluster) await(what string, is func(status.Cluster) bool) {
	c.t.Helper()
	var st status.Cluster
	for range 600 {
		_, body := callAdmin(c.t, c.nodes[c.polled], "GET", "/api/v1/cluster", "")
		if err := json.Unmarshal([]byte(body), &st); err != nil {
			c.t.Fatal(err)
		}
		if len(st.Nodes) == len(c.nodes) && is(st) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	c.t.Fatalf("timed out waiting for %s; status %+v", what, st)
}

// The test restarts the node that is the Raft leader of the replication log. The primary must keep its primary lease.
//
// On a busy machine, the lease may expire anyway. The test therefore fails only if the lease is lost on every attempt.
func TestPrimarySurvivesLogLeaderRestart(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	primary := c.primary()
	c.send(primary, "one")
	// Each broker reports the last log record that it has stored durably. The primary uses these reports to decide how
	// much of the log to trim.
	//
	// A broker that is shutting down must keep reporting the position of its last durable record. Count the reports in
	// which a stopping broker wrongly gives position 0.
	var zeroReports atomic.Int32
	unsubscribe, err := (*internal.Node)(c.nodes[primary]).Replica().SubscribeReports(func(r cluster.Report) {
		if r.Stopping && r.Node != "c" && r.Durable == 0 {
			zeroReports.Add(1)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unsubscribe() }()
	kept, brokers := 0, 0
	for tries := 0; tries < 6 && (kept < 2 || brokers == 0); tries++ {
		c.awaitStandby()
		var before, after status.Cluster
		leader := 0
		c.await("a log leader other than the primary", func(st status.Cluster) bool {
			before = st
			leader = slices.IndexFunc(st.Nodes, func(n status.Node) bool { return n.Node == st.Log.Leader })
			return leader >= 0 && st.Log.Leader != st.Primary
		})
		time.Sleep(time.Second) // let the other replicas of the log catch up
		if leader < 2 {
			brokers++
		}
		c.stop(leader)
		c.send(c.primary(), "more")
		c.start(leader)
		c.await("an epoch", func(st status.Cluster) bool {
			after = st
			return st.Epoch > 0
		})
		if after.Epoch == before.Epoch {
			kept++
		}
	}
	if kept == 0 {
		t.Error("the primary lost its lease on every restart of the log leader")
	}
	if zeroReports.Load() > 0 {
		t.Error("while stopping, a broker reported 0 as the position of its last stored log record")
	}
}

// While the standby is offline, the primary trims log records that the standby has not applied. After restarting, the
// standby must catch up from a snapshot. No message may be missing when it later becomes the primary.
func TestLaggingStandbyFetchesSnapshot(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	second := 1 - first
	c.send(first, "one")
	c.stop(second)
	c.send(first, "two")
	c.await("the log to be trimmed", func(st status.Cluster) bool { return st.Log.First > 1 })
	c.start(second)
	c.send(second, "three")
	c.awaitStandby()
	res, err := http.Post("http://"+c.nodes[2].Addr("admin")+"/api/v1/cluster/verify", "application/json", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	var v adminapi.ClusterVerify
	if err := json.NewDecoder(res.Body).Decode(&v); err != nil || !v.Equal || len(v.Nodes) != 2 {
		t.Errorf("verify = %+v, %v; want two equal stores", v, err)
	}
	if c.quarantinedStores(second) != 0 {
		t.Error("a store that was merely behind was quarantined")
	}
	c.stop(first)
	c.expectMessages(second, "one", "two", "three")
}

// restartWithoutLog stops all nodes, deletes their log directories and any other given directories, and starts the
// nodes again.
func (c *testCluster) restartWithoutLog(also ...string) {
	c.t.Helper()
	for i := range c.nodes {
		also = append(also, logDir(i))
	}
	c.restartWithout(also...)
}

// logDir returns node i's log directory, relative to the cluster's directory.
func logDir(i int) string { return filepath.Join(string(rune('a'+i)), "log") }

// restartWithout stops all nodes, removes the directories, and starts all nodes.
func (c *testCluster) restartWithout(dirs ...string) {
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

// awaitStandby waits for a primary and a standby that has caught up.
func (c *testCluster) awaitStandby() {
	c.t.Helper()
	c.await("a primary and a caught-up standby", func(st status.Cluster) bool {
		a, b := st.Nodes[0], st.Nodes[1]
		return min(a.Applied, b.Applied) > 0 && max(a.Lag, b.Lag) == 0 &&
			(a.Role == "primary" && b.Role == "standby" || a.Role == "standby" && b.Role == "primary")
	})
}

// The replication log is lost, and one broker also loses its store. That broker now sees no sign of an existing
// cluster. It must not become the primary with an empty store, because the other broker still has data.
func TestEmptyBrokerDoesNotBootstrapOverData(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	c.send(first, "one")
	c.restartWithoutLog(filepath.Join(string(rune('a'+1-first)), "store"))
	c.await("both brokers to halt", func(st status.Cluster) bool {
		return strings.Contains(st.Nodes[1-first].Warning, "the log is empty, but node") && strings.Contains(st.Nodes[first].Warning, "diverged")
	})
}

// reseed asks node i to start a new replication log from its own store. It returns the HTTP status.
func (c *testCluster) reseed(i int, confirm string) int {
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

// When every copy of the replication log is lost, no node may serve clients. Service resumes once an operator reseeds
// the cluster, which starts a new log from the chosen broker's store.
func TestReseedRecoversFromLogLoss(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	c.awaitStandby()
	c.restartWithoutLog()
	c.await("both brokers to halt", func(st status.Cluster) bool {
		return strings.Contains(st.Nodes[0].Warning, "diverged") && strings.Contains(st.Nodes[1].Warning, "diverged")
	})
	awaitAdmin(t, c.nodes[2], "/api/v1/cluster", 200, `"store":"diverged"`)
	awaitAdmin(t, c.nodes[0], "/metrics", 200, "\nbroker_cluster_store_diverged 1")
	awaitAdmin(t, c.nodes[0], "/readyz", 503, "diverged")
	// The "confirm" field of a reseed request must name the node that receives the request.
	statuses := []int{c.reseed(0, "b"), c.reseed(1, "a")}
	if !slices.Contains(statuses, http.StatusBadRequest) || slices.Contains(statuses, http.StatusNoContent) {
		t.Errorf("reseed requests that named the wrong node in the confirm field returned statuses %d, want at least one 400 and no 204", statuses)
	}
	// Only the broker with the newer store accepts a reseed. The test does not know which broker that is, so it
	// alternates between the two. It makes many attempts, because a reseed can also fail when a request to the log times
	// out.
	kept := 0
	for tries := 0; c.reseed(kept, string(rune('a'+kept))) != http.StatusNoContent; tries++ {
		kept = 1 - kept
		if tries == 120 {
			t.Fatal("no node accepted the reseed")
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.await("a standby on the new log", func(st status.Cluster) bool {
		return st.Nodes[kept].Role == "primary" && st.Nodes[1-kept].Role == "standby" && st.Generation >= 2
	})
	for i, n := range c.nodes[:2] {
		if _, body := get(t, "http://"+n.Addr("admin")+"/metrics"); strings.Contains(body, "\nbroker_cluster_epoch 0\n") {
			t.Errorf("node %d exports epoch 0 after the reseed, want a positive epoch", i)
		}
	}
	c.stop(kept)
	c.expectMessages(1-kept, "one")
}

// Nodes b and c lose their copies of the log and restart while node a is down. The cluster status must say that node a
// is unreachable, and a reseed must be refused.
func TestStatusNamesMissingLogMembers(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	for i := range c.nodes {
		c.stop(i)
	}
	for i := range c.nodes[1:] {
		if err := os.RemoveAll(filepath.Join(c.dir, logDir(1+i))); err != nil {
			t.Fatal(err)
		}
		c.start(1 + i)
	}
	c.polled = 1
	c.await("a broker to report the missing member", func(st status.Cluster) bool {
		return strings.Contains(st.Nodes[1].Warning, "waiting for the log; unreachable log members: a")
	})
	if code := c.reseed(1, "b"); code != http.StatusConflict {
		t.Errorf("reseed status = %d, want 409", code)
	}
}

// onLogOpened makes a node call f when it has opened the replication log. Only that goroutine waits for f.
func onLogOpened(f func()) broker.Option {
	watch := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.MessageKey && a.Value.String() == "log is open" {
			f()
		}
		return a
	}
	return broker.WithLogger(slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: watch})))
}

// This test makes an outdated broker look up to date:
//  1. The broker is offline during a write, so both its store and its copy of the log lack that write.
//  2. The other two nodes lose their copies of the log. The only remaining log now matches the outdated store.
//
// The outdated broker must not become the primary. An attempt to reseed the cluster from its store must fail.
func TestStaleBrokerCannotLeadOrReseed(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	newest := c.primary()
	older := 1 - newest
	c.send(newest, "one")
	c.awaitStandby()
	c.stop(older)
	c.send(newest, "two")

	// Let the newest broker open the log more than a lease after the other, as it can during an election.
	olderOpened, markOpened := context.WithCancel(t.Context())
	defer markOpened()
	c.perNode = slices.Repeat([]broker.Option{broker.WithFrontends()}, 3)
	c.perNode[older] = onLogOpened(markOpened)
	c.perNode[newest] = onLogOpened(sync.OnceFunc(func() {
		<-olderOpened.Done()
		time.Sleep(cluster.DefaultLease + time.Second)
	}))
	c.restartWithout(logDir(newest), logDir(2))
	c.await("both brokers to halt", func(st status.Cluster) bool {
		if st.Nodes[older].Role == "primary" {
			t.Fatal("the outdated broker became the primary")
		}
		return strings.Contains(st.Nodes[older].Warning, "diverged") && strings.Contains(st.Nodes[newest].Warning, "diverged")
	})
	if code := c.reseed(older, string(rune('a'+older))); code == http.StatusNoContent {
		t.Error("reseed from the stale store succeeded")
	}
	for tries := 0; c.reseed(newest, string(rune('a'+newest))) != http.StatusNoContent; tries++ {
		if tries == 120 {
			t.Fatal("reseed from the newest store failed")
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.awaitStandby()
	c.expectMessages(older, "one", "two")
}

// A reseed replaces the replication log in two steps. It first saves the new log's generation number in the store, and
// then creates that log. The test simulates a crash between these steps.
//
// After the restart, the old log still exists and may have reserved all the disk space that replication logs may use.
// That must not keep the node from creating the new log and finishing the reseed.
func TestReseedResumesAfterCrash(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	c.send(first, "one")
	c.awaitStandby()
	c.stop(1 - first)
	c.stop(first)
	c.interruptReseed(first)
	c.restartWithoutLog()
	c.await("a standby on the new log", func(st status.Cluster) bool {
		return st.Nodes[first].Role == "primary" && st.Nodes[1-first].Role == "standby" && st.Generation == 2
	})
	c.expectMessages(1-first, "one")
}

// interruptReseed simulates a crash during a reseed on stopped node i. It raises the generation in the node's store,
// but does not create the new log.
func (c *testCluster) interruptReseed(i int) {
	c.t.Helper()
	db, _, err := storage.Open(storage.Options{
		Dir: filepath.Join(c.dir, string(rune('a'+i)), "store"), Replicated: true, Profile: storage.DefaultProfile(), Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		c.t.Fatal(err)
	}
	if _, err := cluster.Reseed(db, 2); err != nil {
		c.t.Error(err)
	}
	if err := db.Close(); err != nil {
		c.t.Fatal(err)
	}
}

// After an interrupted reseed, the other broker accepts a message on the old log and then stops. The first broker must
// not take its silence as permission to finish the reseed. Only an operator may discard that message.
func TestInterruptedReseedWaitsForEveryBroker(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	first := c.primary()
	other := 1 - first
	c.send(first, "one")
	c.awaitStandby()
	c.stop(first)
	c.interruptReseed(first)
	c.send(c.primary(), "two")
	c.stop(other)
	c.start(first)
	c.await("the broker to wait for its peer", func(st status.Cluster) bool {
		return strings.Contains(st.Nodes[first].Warning, "a reseed was interrupted")
	})
	c.await("the broker to ask for confirmation of another reseed", func(status.Cluster) bool {
		return c.reseed(first, string(rune('a'+first))) == http.StatusBadRequest
	})
	c.start(other)
	c.awaitStandby()
	c.expectMessages(first, "one", "two")
}

// A node warns if the configured log size exceeds the free disk space. The test assumes that less than 1 TiB is free.
func TestOversizedLogWarns(t *testing.T) {
	for size, want := range map[int64]bool{64 << 20: false, 1 << 40: true} {
		var logged bytes.Buffer
		addr := clustertest.FreeAddresses(t, 2)
		node, err := broker.Run(t.Context(), clustering, broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.NewTextHandler(&logged, nil))),
			broker.Edit(func(s *configs.Config) {
				s.Node.Name, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = "a", addr[0], addr[1], addr[1:]
				s.Cluster.LogSize = size
			}))
		if err != nil {
			t.Fatal(err)
		}
		if err := node.Close(); err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		if got := strings.Contains(logged.String(), "not enough disk space for a full log"); got != want {
			t.Errorf("with a log size of %d MiB: disk space warning logged = %v, want %v\n%s", size>>20, got, want, &logged)
		}
	}
}

// A commit that waits for space in the log makes all others wait, so it must never need more than trimming can free.
func TestLargeCommitsFitTheSmallestLog(t *testing.T) {
	tier.Integration(t)
	roomy := broker.Edit(func(s *configs.Config) { s.Node.MemoryLimit = 4 << 30 })
	c := startNodes(t, &testCluster{dir: t.TempDir(), perNode: []broker.Option{roomy, roomy, roomy}, lease: 4 * time.Second, trimAfter: time.Hour})
	c.awaitStandby()
	primary := c.primary()
	client := c.nodes[primary].Client()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	publish := func(mebibytes int) error {
		_, err := client.Publish(ctx, "a", slices.Repeat([]core.Message{{Body: make([]byte, 1<<19)}}, 2*mebibytes), nil)
		return err
	}
	if _, _, err := client.Declare(ctx, "a", settings.QueueConfig{}); err != nil {
		t.Fatal(err)
	}
	if err := publish(62); !errors.Is(err, core.ErrTooLarge) {
		t.Fatalf("a publish of 62 MiB returned %v, want ErrTooLarge", err)
	}
	c.stop(1 - primary)
	for range 2 {
		if err := publish(15); err != nil {
			t.Fatal(err)
		}
	}
	// The log now keeps 30 MiB for the standby, which leaves too little for this commit.
	tx := client.Begin()
	for i := range 36 << 20 / core.MaxRecordValueBytes {
		if err := tx.PutRecord(fmt.Sprint("test/", i), make([]byte, core.MaxRecordValueBytes)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := tx.Commit(ctx); err != nil {
		t.Fatalf("commit 36 MiB while the standby is away: %v", err)
	}
}

func TestForeignDataDirectoryIsRejected(t *testing.T) {
	quiet := broker.WithLogger(slog.New(slog.DiscardHandler))
	standalone := t.TempDir()
	node, err := broker.Run(t.Context(), broker.Data(standalone), quiet)
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	addr := clustertest.FreeAddresses(t, 2)
	in := func(name string) broker.Option {
		return broker.Edit(func(s *configs.Config) {
			s.Node.Name, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = name, addr[0], addr[1], addr[1:]
		})
	}
	_ = startError(t, broker.Data(standalone), in("a"), clustering, quiet)
	member := t.TempDir()
	if node, err = broker.Run(t.Context(), broker.Data(member), in("a"), clustering, quiet); err != nil {
		t.Fatal(err)
	}
	if err := startError(t, broker.Data(member), in("a"), clustering, quiet); !errors.Is(err, storage.ErrLocked) {
		t.Errorf("Run in a locked directory = %v, want ErrLocked", err)
	}
	// The node must stop even though it is still waiting for peers.
	if err := node.Close(); err != nil && !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	_ = startError(t, broker.Data(member), quiet)
	_ = startError(t, broker.Data(member), in("b"), quiet)
}

// The relay listener accepts the client connections that standbys forward, so other nodes must be able to reach it.
//
// If the relay address has only a port, the node must use the host of its gossip address. The host of the client
// listeners is not suitable, because it may be a loopback address that other nodes cannot reach.
func TestRelayDefaultsToGossipHost(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("requires multiple loopback addresses")
	}
	t.Parallel()
	const elsewhere = "127.0.0.3"
	addr := clustertest.FreeAddresses(t, 5)
	at := func(i int) string {
		_, port, err := net.SplitHostPort(addr[i])
		if err != nil {
			t.Fatal(err)
		}
		return net.JoinHostPort(elsewhere, port)
	}
	relay := at(2)
	node, err := broker.Run(context.Background(), clustering, broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.DiscardHandler)),
		broker.Edit(func(s *configs.Config) {
			s.Node.Name, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = "a", at(0), at(1), []string{at(1)}
			s.Cluster.RelayListen = relay[len(elsewhere):]
		}))
	if err != nil {
		t.Fatal(err)
	}
	wantError(t, startError(t, broker.Data(t.TempDir()), broker.Edit(func(s *configs.Config) {
		s.Node.Name, s.Cluster.Listen, s.Cluster.GossipListen, s.Cluster.Join = "b", at(3), at(4), []string{at(1)}
		s.Cluster.RelayListen = relay
	})), "each need their own --cluster-relay-listen")
	conn, err := net.Dial("tcp", relay)
	if err != nil {
		t.Errorf("dial relay: %v", err)
	} else if err := conn.Close(); err != nil {
		t.Error(err)
	}
	if err := node.Close(); err != nil {
		t.Error(err)
	}
}

func TestEmbeddedClusterNodeNamesTheMissingImport(t *testing.T) {
	_, err := broker.Run(t.Context(), broker.Data(t.TempDir()), broker.Set("node.name", "a"), broker.Set("cluster.join", "127.0.0.1:1"))
	if err == nil || !strings.Contains(err.Error(), "broker.WithClustering(natsserver.Start)") {
		t.Errorf("the error does not say what to add: %v", err)
	}
}
