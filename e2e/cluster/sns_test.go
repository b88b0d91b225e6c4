package cluster

import (
	"cmp"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// snsArgs returns the arguments of a broker that may call endpoints on loopback, with additional configuration.
func snsArgs(t *testing.T, yaml string) []string {
	path := filepath.Join(t.TempDir(), "broker.yaml")
	must(t, os.WriteFile(path, []byte("sns: {allowed_endpoints: [127.0.0.1]}\n"+yaml), 0o600))
	return []string{"--config", path}
}

// subscribeQueue creates a queue and subscribes it to a topic.
func subscribeQueue(t *testing.T, c *harness.SQSClient, topic, queue string, attributes ...string) {
	t.Helper()
	var kind map[string]string
	if strings.HasSuffix(queue, ".fifo") {
		kind = map[string]string{"FifoQueue": "true"}
	}
	c.CreateQueue(t, queue, kind)
	_, err := c.SNS().Subscribe(topic, queue, attributes...)
	must(t, err)
}

// takeAll removes the messages of a queue, and returns them in order. A raw message has only the field Message.
func takeAll(t *testing.T, c *harness.SQSClient, queue string) (all []harness.SNSMessage) {
	t.Helper()
	for url := "http://localhost/000000000000/" + queue; ; {
		got, err := c.Receive(url, 10, 0)
		must(t, err)
		if len(got) == 0 {
			return all
		}
		var entries []map[string]string
		for i, m := range got {
			envelope := harness.SNSMessage{Message: m.Body}
			_ = json.Unmarshal([]byte(m.Body), &envelope)
			all, entries = append(all, envelope), append(entries, map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.ReceiptHandle})
		}
		must(t, c.Call("DeleteMessageBatch", map[string]any{"QueueUrl": url, "Entries": entries}, nil))
	}
}

// An snsPublisher publishes the messages "GROUP-0", "GROUP-1" and so on. It repeats each until it is acknowledged.
type snsPublisher struct {
	topic, group string
	acknowledged atomic.Int64
	sequences    []string // of the acknowledged messages
}

// run returns after an acknowledgement once stop is set.
func (p *snsPublisher) run(t *testing.T, addrs []string, stop *atomic.Bool) {
	for attempt := 0; t.Context().Err() == nil; attempt++ {
		c, err := harness.NewSQSClient(addrs[attempt%len(addrs)], statusTimeout)
		for err == nil {
			text, params := fmt.Sprint(p.group, "-", p.acknowledged.Load()), []string(nil)
			if strings.HasSuffix(p.topic, ".fifo") {
				params = []string{"MessageGroupId", p.group, "MessageDeduplicationId", text}
			}
			var out harness.XML
			if out, err = c.SNS().Publish(p.topic, text, params...); err == nil {
				p.sequences = append(p.sequences, out.Text("SequenceNumber"))
				p.acknowledged.Add(1)
				if stop.Load() {
					_ = c.Conn.Close()
					return
				}
			}
		}
		if c != nil {
			_ = c.Conn.Close()
		}
		time.Sleep(pollInterval)
	}
}

// check checks a queue's messages, and returns those of the publisher. A FIFO topic must deliver each exactly once.
func (p *snsPublisher) check(t *testing.T, queue string, all []harness.SNSMessage) (got []string) {
	t.Helper()
	var want []string
	for i := range p.sequences {
		want = append(want, fmt.Sprint(p.group, "-", i))
	}
	for _, m := range all {
		if number, ok := strings.CutPrefix(m.Message, p.group+"-"); ok {
			if i, _ := strconv.Atoi(number); m.Type != "" && i < len(want) && m.SequenceNumber != p.sequences[i] {
				t.Errorf("%s: %s has the sequence number %q, but was acknowledged with %q", queue, m.Message, m.SequenceNumber, p.sequences[i])
			}
			got = append(got, m.Message)
		}
	}
	have := slices.Clone(got)
	slices.Sort(got)
	if !strings.HasSuffix(queue, ".fifo") {
		slices.Sort(want)
		have = got
		if !strings.HasSuffix(p.topic, ".fifo") {
			have = slices.Compact(slices.Clone(got))
		}
	}
	if !slices.Equal(have, want) || !slices.IsSorted(p.sequences) {
		t.Errorf("%s: got the messages %v, want %v; sequence numbers: %v", queue, have, want, p.sequences)
	}
	return got
}

// Publishers use both brokers, so half of the requests pass through the standby.
func TestSNSFanOutSurvivesKills(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	kills, err := strconv.Atoi(cmp.Or(os.Getenv("LEASEMQ_KILLS"), strconv.Itoa(defaultFailovers)))
	must(t, err)
	r, tc := harness.NewRand(t), startCluster(t)
	tc.awaitStandby()
	queues := map[string][]string{"news": {"n-envelope", "n-raw", "n-raw2"}, "orders.fifo": {"o-envelope.fifo", "o-raw.fifo", "o-raw"}}
	c := harness.DialSQS(t, tc.a.process)
	for topic, names := range queues {
		must(t, c.SNS().CreateTopic(topic))
		for _, name := range names {
			subscribeQueue(t, c, topic, name, "RawMessageDelivery", fmt.Sprint(strings.Contains(name, "raw")))
		}
	}
	for round := range kills {
		var publishers []*snsPublisher
		var running sync.WaitGroup
		var stop atomic.Bool
		t.Cleanup(running.Wait)
		for i := range 8 {
			p := &snsPublisher{topic: []string{"news", "orders.fifo"}[i/4], group: fmt.Sprint("r", round, "g", i)}
			publishers = append(publishers, p)
			running.Go(func() { p.run(t, []string{tc.a.sqs, tc.b.sqs, tc.a.sqs}[i%2:][:2], &stop) })
		}
		primary, standby := tc.awaitPrimary("")
		last, count := oneOf(r, publishers), 5+r.Int64N(30)
		must(t, harness.Eventually(clusterTimeout, func() (bool, error) { return last.acknowledged.Load() >= count, nil }))
		primary.kill()
		stop.Store(true)
		tc.awaitPrimary(primary.name)
		running.Wait()
		primary.start()
		c = harness.DialSQS(t, standby.process)
		first := map[*snsPublisher][]string{}
		for topic, names := range queues {
			for _, name := range names {
				all := takeAll(t, c, name)
				for _, p := range publishers {
					if p.topic != topic {
						continue
					}
					// An unacknowledged publish must have reached all queues or none.
					if got := p.check(t, name, all); name == names[0] {
						first[p] = got
					} else if !slices.Equal(got, first[p]) {
						t.Errorf("%s has %v, but %s has %v", name, got, names[0], first[p])
					}
				}
			}
		}
		if t.Failed() {
			return
		}
		tc.awaitStandby()
	}
	tc.verifyReplicas(tc.a)
}

// certificate fetches a message's signing certificate from the given node.
func certificate(t *testing.T, n *harness.Node, m harness.SNSMessage) string {
	t.Helper()
	status, body, err := harness.Get(t, n.URL()+m.SigningCertURL[strings.LastIndex(m.SigningCertURL, "/"):])
	if status != http.StatusOK || err != nil {
		t.Fatalf("fetch %s from %s: status %d, error %v", m.SigningCertURL, n.URL(), status, err)
	}
	return string(body)
}

func TestSNSStateSurvivesFailoverAndRestore(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	args := snsArgs(t, "")
	tc := startCluster(t, args...)
	tc.awaitStandby()
	primary, standby := tc.awaitPrimary("")
	c := harness.DialSQS(t, standby.process)
	must(t, cmp.Or(c.SNS().CreateTopic("news"), c.SNS().CreateTopic("orders.fifo")))
	subscribeQueue(t, c, "orders.fifo", "orders.fifo")
	subscribeQueue(t, c, "news", "filtered", "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"a":[1]}`)
	c.CreateQueue(t, "dead", nil)
	failing := harness.StartSNSEndpoint(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	failing.Subscribe(t, c.SNS(), "news", "RedrivePolicy", `{"deadLetterTargetArn":"`+harness.QueueARN+`dead"}`,
		"DeliveryPolicy", `{"healthyRetryPolicy":{"numRetries":3,"numNoDelayRetries":2,"minDelayTarget":5,"maxDelayTarget":5}}`)
	order := func() string {
		out, err := c.SNS().Publish("orders.fifo", "order", "MessageGroupId", "g", "MessageDeduplicationId", "1")
		must(t, err)
		return out.Text("MessageId") + " " + out.Text("SequenceNumber")
	}
	_, err := c.SNS().Publish("news", "retried")
	must(t, err)
	var sent harness.SNSMessage
	for range 3 {
		sent = failing.Next(t, "Notification")
	}
	retry(t, "wait for the third failure", func() error {
		if _, body, err := harness.Get(t, "http://"+primary.admin+"/metrics"); !strings.Contains(string(body), `outcome="retried"} 3`) {
			return fmt.Errorf("not counted yet; error: %w", err)
		}
		return nil
	})
	first, signer := order(), certificate(t, standby.process, sent)
	primary.kill()
	tc.awaitPrimary(primary.name)

	c = harness.DialSQS(t, standby.process)
	if again := failing.Next(t, "Notification"); again != sent {
		t.Errorf("the retry is %+v, want %+v", again, sent)
	}
	must(t, harness.Eventually(clusterTimeout, func() (bool, error) { return len(takeAll(t, c, "dead")) > 0, nil }))
	if n := len(failing.Received); n > 0 {
		t.Errorf("the endpoint got %d attempts, want 4", 4+n)
	}
	check := func(n *harness.Node) {
		t.Helper()
		c = harness.DialSQS(t, n)
		if again := order(); again != first || len(takeAll(t, c, "orders.fifo")) != 1 {
			t.Errorf("the duplicate of %s was not recognized: got %s", first, again)
		}
		for _, text := range []string{`{"a":1}`, `{"a":2}`} {
			_, err := c.SNS().Publish("news", text)
			must(t, err)
		}
		if got := takeAll(t, c, "filtered"); len(got) != 1 || certificate(t, n, got[0]) != signer {
			t.Errorf("got %+v, want one message that is signed with the original key", got)
		}
		failing.Next(t, "Notification")
	}
	backup, restored := filepath.Join(t.TempDir(), "backup.tar"), filepath.Join(t.TempDir(), "data")
	harness.CLI(t, standby.process, "backup", "download", backup)
	check(standby.process)
	standby.kill()
	for len(failing.Received) > 0 {
		<-failing.Received
	}
	_, err = runBroker(t, "restore", backup, "--data", restored)
	must(t, err)
	check(harness.StartNode(t, append(args, "--data", restored)...))
}

// listeningPorts returns the TCP ports on which a process listens on Linux, and nil on other systems.
func listeningPorts(pid int) (ports []uint64) {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	process, _ := fs.Proc(pid)
	files, _ := process.FileDescriptorTargets()
	//lint:ignore SA1019 reading /proc is fast enough for a test
	v4, _ := fs.NetTCP()
	//lint:ignore SA1019 reading /proc is fast enough for a test
	v6, _ := fs.NetTCP6()
	for _, s := range append(v4, v6...) {
		if s.RemPort == 0 && slices.Contains(files, fmt.Sprintf("socket:[%d]", s.Inode)) {
			ports = append(ports, s.LocalPort)
		}
	}
	return ports
}

func TestSNSCallsNoPortOfTheCluster(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t, append(snsArgs(t, ""), "--metrics-listen", "127.0.0.1:0")...)
	tc.awaitStandby()
	primary, standby := tc.awaitPrimary("")
	c, ports := harness.DialSQS(t, primary.process).SNS(), listeningPorts(primary.process.PID())
	must(t, c.CreateTopic("news"))
	if ports == nil {
		t.Skip("the test needs /proc")
	}
	for _, port := range ports {
		if _, err := c.Subscribe("news", fmt.Sprint("http://127.0.0.1:", port)); err == nil || !strings.Contains(err.Error(), "a port of the broker") {
			t.Errorf("subscribe port %d: got error %v, want a refusal", port, err)
		}
	}
	// The primary does not know every address of the other nodes, so they refuse its requests themselves.
	for _, url := range []string{"http://" + standby.admin + "/api/v1/cluster/handover", "http://" + standby.sqs + "/?Action=CreateQueue&QueueName=q"} {
		_, err := c.Subscribe("news", url)
		must(t, err)
	}
	var status []byte
	if harness.Eventually(clusterTimeout, func() (_ bool, err error) {
		_, status, err = harness.Get(t, "http://"+primary.admin+"/api/v1/plugins/sns/topics")
		return strings.Count(string(status), "status 403") == 2, err
	}) != nil {
		t.Errorf("the standby did not refuse both requests: %s", status)
	}
}

// The policy spreads every queue over both shards, but must leave the internal queues of SNS on shard 0.
func TestSNSThroughAnotherShard(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	cluster := harness.StartShards(t, 2, snsArgs(t, `policies: [{match: ">", shards: all, dedup_scope: group}]`)...)
	node := cluster.Shards[1].Standby()
	c := harness.DialSQS(t, node.Node)
	must(t, cmp.Or(c.SNS().CreateTopic("news"), c.SNS().CreateTopic("orders.fifo")))
	runOn(t, node, "queue", "create", "home.fifo", "--shards", "0")
	runOn(t, node, "queue", "create", "remote", "--shards", "1")
	c.CreateQueue(t, "spread.fifo", map[string]string{"FifoQueue": "true"})
	subscribeQueue(t, c, "news", "spread")
	runOn(t, node, "sns", "create", "managed")
	runOn(t, cluster.Shards[0].Standby(), "sns", "subscribe", "managed", "spread")
	runOn(t, node, "sns", "unsubscribe", "managed", "spread")
	runOn(t, node, "sns", "rm", "managed", "--yes")
	for queue, want := range map[string]string{"home.fifo": "<nil>", "later": "<nil>", "remote": "no partition on shard 0", "spread.fifo": "partitioned FIFO queue"} {
		_, err := c.SNS().Subscribe("orders.fifo", queue)
		requireContains(t, fmt.Sprint(err), want)
	}
	endpoint := harness.StartSNSEndpoint(t, nil)
	endpoint.Subscribe(t, c.SNS(), "news")
	order := func(id string) error {
		_, err := c.SNS().Publish("orders.fifo", "order", "MessageGroupId", "g", "MessageDeduplicationId", id)
		return err
	}
	_, err := c.SNS().Publish("news", "hello")
	must(t, cmp.Or(err, order("1"), order("1")))
	certificate(t, node.Node, endpoint.Next(t, "Notification"))
	for _, queue := range []string{"spread", "home.fifo"} {
		if got, err := c.Receive("http://localhost/000000000000/"+queue, 10, 20); len(got) != 1 {
			t.Errorf("%s: got %v and error %v, want one message", queue, got, err)
		}
	}
	topics, err := harness.SNSClient{Conn: c.Conn, Host: "sns.eu-west-1.amazonaws.com"}.Call("ListTopics")
	must(t, err)
	requireContains(t, string(topics), "arn:aws:sns:eu-west-1:000000000000:news")
	// A queue that is placed out of reach after it has subscribed fails the publish, instead of losing the copy.
	runOn(t, node, "queue", "create", "later", "--shards", "1")
	requireContains(t, fmt.Sprint(order("2")), "no partition on shard 0")
}

// TestPostgresKeepsAReplacedSNSSigningKey follows "Verify signatures" in docs/build/sns.md.
func TestPostgresKeepsAReplacedSNSSigningKey(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	p := postgres().startPair(t, snsArgs(t, "")...)
	primary, standby := p.awaitPrimary("")
	c := harness.DialSQS(t, primary.process)
	must(t, c.SNS().CreateTopic("news"))
	endpoint := harness.StartSNSEndpoint(t, nil)
	endpoint.Subscribe(t, c.SNS(), "news")
	publish := func(m *member, text string) (got harness.SNSMessage) {
		_, err := harness.DialSQS(t, m.process).SNS().Publish("news", text)
		must(t, err)
		for got.Message != text { // a crash can repeat a delivery
			got = endpoint.Next(t, "Notification")
		}
		return got
	}
	before := publish(primary, "before")
	old := certificate(t, primary.process, before)

	const route = "/api/v1/plugins/sns/signing-key"
	if standby.adminRequest(http.MethodPost, route, clusterTimeout, nil) == nil {
		t.Error("the standby claims to have replaced the key")
	}
	must(t, primary.adminRequest(http.MethodPost, route, clusterTimeout, nil))
	replaced := certificate(t, primary.process, publish(primary, "after"))
	if publicKey(t, replaced).Equal(publicKey(t, old)) {
		t.Error("the key has not changed")
	}
	oldPath := before.SigningCertURL[strings.LastIndex(before.SigningCertURL, "/"):]
	if status, _, err := harness.Get(t, primary.process.URL()+oldPath); status != http.StatusNotFound {
		t.Errorf("fetching the old certificate returned status %d and error %v", status, err)
	}

	p.wipe()
	primary, _ = p.awaitPrimary("")
	if certificate(t, primary.process, publish(primary, "restored")) != replaced {
		t.Error("empty brokers do not use the new key")
	}
}

func publicKey(t *testing.T, certificate string) *rsa.PublicKey {
	block, _ := pem.Decode([]byte(certificate))
	parsed, err := x509.ParseCertificate(block.Bytes)
	must(t, err)
	return parsed.PublicKey.(*rsa.PublicKey)
}
