package cluster

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// clientFailoverTimeout bounds a client's whole workload, including the failover.
const clientFailoverTimeout = 90 * time.Second

// awaitStable waits until the cluster has a primary and a standby, and no change of log leader is pending.
//
// The log leader is the Raft leader of the replication log. If the primary's node becomes the log leader, the cluster
// transfers the Raft leadership to another node. awaitStable waits for that transfer.
func (tc *testCluster) awaitStable() (primary, standby *member) {
	tc.t.Helper()
	tc.awaitStandby()
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		primary, standby = tc.awaitPrimary("")
		if tc.logLeader() != primary {
			return true, nil
		}
		time.Sleep(pollInterval)
		return false, nil
	})
	if err != nil {
		tc.t.Fatalf("timed out waiting for a node other than the primary to become the replication log's leader: %v", err)
	}
	return primary, standby
}

// TestStompJSSurvivesFailover kills the primary while @stomp/stompjs clients are connected. The library must reconnect
// by itself. Sends confirmed by a RECEIPT must survive, and acknowledged messages must not be redelivered.
func TestStompJSSurvivesFailover(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@stomp/stompjs")
	harness.NeedPackage(t, "ws")
	tc := startCluster(t)
	primary, standby := tc.awaitStable()
	ctx, cancel := context.WithTimeout(t.Context(), clientFailoverTimeout)
	defer cancel()
	ws := func(m *member) string { return "ws://" + m.process.WS + "/ws" }
	cmd := exec.CommandContext(ctx, node, filepath.Join("testdata", "js", "stompjs_failover.mjs"), ws(standby), ws(primary))
	var failures strings.Builder
	cmd.Stderr, cmd.WaitDelay = &failures, time.Second
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	killed := false
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		killed = killed || lines.Text() == "KILL"
		if lines.Text() == "KILL" {
			primary.kill()
			tc.logEvent("killed the primary, " + primary.name)
			continue
		}
		t.Log(lines.Text())
	}
	if err := cmd.Wait(); err != nil || !killed {
		t.Errorf("stompjs script did not complete a failover (primary killed: %v): %v\n%s", killed, err, &failures)
	}
}

// TestPahoSurvivesFailover kills the primary while MQTT clients exchange QoS 2 messages on persistent sessions. The
// clients use autopaho, the Paho library that reconnects by itself. Each topic's messages must arrive exactly once, in
// order.
func TestPahoSurvivesFailover(t *testing.T) {
	t.Parallel()
	tc := startCluster(t)
	primary, standby := tc.awaitStable()
	ctx, cancel := context.WithTimeout(t.Context(), clientFailoverTimeout)
	defer cancel()
	// The test runs two pairs of clients, each with a publisher and a subscriber. The first pair knows the addresses of
	// both brokers. The second pair knows only the standby's address.
	both, one := []string{primary.process.MQTT, standby.process.MQTT}, []string{standby.process.MQTT}
	var got harness.Collector
	var topics []string
	var publishers []*autopaho.ConnectionManager
	for i, known := range [][]string{both, one} {
		sub := harness.DialPaho(ctx, t, fmt.Sprint("sub", i), known, got.Add)
		filter := fmt.Sprintf("t%d/+", i)
		if _, err := sub.Subscribe(ctx, &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: filter, QoS: 2}}}); err != nil {
			t.Fatalf("subscribe: %v", err)
		}
		publishers = append(publishers, harness.DialPaho(ctx, t, fmt.Sprint("pub", i), known, func(string, string) {}))
	}
	const messages = 300
	for i := range messages {
		for p, pub := range publishers {
			// Each publisher sends to both subscribers. The topic names end in "-qos2" because Collector.Check treats
			// duplicates as errors only on topics whose names end in "2".
			for to := range publishers {
				topic := fmt.Sprintf("t%d/%d-qos2", to, p)
				if i == 0 {
					topics = append(topics, topic)
				}
				if err := pub.PublishViaQueue(ctx, &autopaho.QueuePublish{Publish: &paho.Publish{
					Topic: topic, QoS: 2, Payload: []byte(strconv.Itoa(i)),
				}}); err != nil {
					t.Fatalf("publish: %v", err)
				}
			}
		}
		if i == messages/2 {
			primary.kill()
			tc.logEvent("killed the primary, " + primary.name)
		}
		time.Sleep(5 * time.Millisecond)
	}
	got.Check(t, topics, messages)
	all := got.Await(t, topics, messages)
	for _, topic := range topics {
		if n := len(all[topic]); n != messages {
			t.Errorf("%s: received %d messages, want %d", topic, n, messages)
		}
	}
}

// TestAWSSDKSurvivesFailover kills the primary while aws-sdk-go-v2 clients run with their default retries.
//   - A client of the standby must see no errors.
//   - A client of the primary sees errors and switches to the other node.
//   - FIFO messages must be stored once and arrive in order, and must not return after an acknowledged delete.
func TestAWSSDKSurvivesFailover(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := startCluster(t)
	primary, standby := tc.awaitStable()
	ctx, cancel := context.WithTimeout(t.Context(), clientFailoverTimeout)
	defer cancel()
	first := &retryingSDK{t: t, ctx: ctx, clients: []*sqs.Client{defaultSDK(standby)}}
	queue, err := first.clients[0].CreateQueue(ctx, &sqs.CreateQueueInput{
		QueueName: aws.String("orders.fifo"), Attributes: map[string]string{"FifoQueue": "true", "VisibilityTimeout": "30"},
	})
	if err != nil {
		t.Fatal(err)
	}
	first.queue = queue.QueueUrl
	second := &retryingSDK{t: t, ctx: ctx, queue: first.queue, clients: []*sqs.Client{defaultSDK(primary), defaultSDK(standby)}}

	const messages, groups = 150, 4
	var load sync.WaitGroup
	half := make(chan struct{}, groups)
	for g := range groups {
		load.Go(func() {
			for i := range messages {
				[]*retryingSDK{first, second}[g%2].send(fmt.Sprint("g", g), i)
				if i == messages/2 {
					half <- struct{}{}
				}
			}
		})
	}
	taken := consumedGroups{bodies: map[string][]string{}, gone: map[string]bool{}}
	for c := range 2 {
		load.Go(func() {
			for taken.count() < groups*messages && ctx.Err() == nil {
				[]*retryingSDK{first, second}[c].receiveAndDelete(&taken)
			}
		})
	}
	for range groups {
		select {
		case <-half:
		case <-ctx.Done():
			t.Fatal("timed out before half of the messages were sent")
		}
	}
	primary.kill()
	tc.logEvent("killed the primary, " + primary.name)
	load.Wait()
	taken.check(t, groups, messages)
	if taken.count() != groups*messages {
		t.Errorf("deleted %d messages, want %d", taken.count(), groups*messages)
	}
	if first.failed > 0 {
		t.Errorf("%d calls through the standby failed despite retries", first.failed)
	}
	t.Logf("%d calls to the primary failed", second.failed)
}

// defaultSDK returns an AWS SDK client for m with default retry settings.
func defaultSDK(m *member) *sqs.Client {
	return sqs.New(sqs.Options{
		BaseEndpoint: aws.String("http://" + m.sqs), Region: "us-east-1",
		Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	})
}

// retryingSDK acts like an application that knows several broker addresses. When an SQS call fails, it retries the call
// on the next address.
type retryingSDK struct {
	t       *testing.T
	ctx     context.Context
	queue   *string
	clients []*sqs.Client

	mu      sync.Mutex
	current int
	failed  int
}

// call retries f until it succeeds or the context ends.
func (s *retryingSDK) call(what string, f func(c *sqs.Client) error) {
	for s.ctx.Err() == nil {
		s.mu.Lock()
		at := s.current
		s.mu.Unlock()
		err := f(s.clients[at%len(s.clients)])
		if err == nil {
			return
		}
		if s.ctx.Err() == nil {
			s.t.Logf("%s: %v", what, err)
		}
		s.mu.Lock()
		s.failed++
		if s.current == at {
			s.current++ // switch to the next endpoint, unless a concurrent call has already done so
		}
		s.mu.Unlock()
	}
}

func (s *retryingSDK) send(group string, i int) {
	s.call("send", func(c *sqs.Client) error {
		_, err := c.SendMessage(s.ctx, &sqs.SendMessageInput{
			QueueUrl: s.queue, MessageBody: aws.String(strconv.Itoa(i)), MessageGroupId: &group,
			MessageDeduplicationId: aws.String(group + "-" + strconv.Itoa(i)),
		})
		return err
	})
}

// receiveAndDelete receives one batch and deletes its messages.
func (s *retryingSDK) receiveAndDelete(taken *consumedGroups) {
	var got []types.Message
	s.call("receive", func(c *sqs.Client) error {
		out, err := c.ReceiveMessage(s.ctx, &sqs.ReceiveMessageInput{
			QueueUrl: s.queue, MaxNumberOfMessages: 10, WaitTimeSeconds: 1, VisibilityTimeout: 5,
			MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameMessageGroupId},
		})
		if err == nil {
			got = out.Messages
		}
		return err
	})
	// Record the messages before deleting any. A delete can take effect long before this client learns of it, and the
	// other client then gets the group's next message.
	for _, m := range got {
		taken.received(s.t, m)
	}
	for _, m := range got {
		expired := false
		s.call("delete", func(c *sqs.Client) error {
			_, err := c.DeleteMessage(s.ctx, &sqs.DeleteMessageInput{QueueUrl: s.queue, ReceiptHandle: m.ReceiptHandle})
			if expired = err != nil && strings.Contains(err.Error(), "has expired"); expired {
				return nil
			}
			return err
		})
		if expired {
			return // the retries outlasted the visibility timeout, so the rest of the batch is delivered again
		}
		taken.deleted(m)
	}
}

// consumedGroups records which messages were received and deleted.
type consumedGroups struct {
	mu     sync.Mutex
	bodies map[string][]string // by message group, in the order of first delivery
	gone   map[string]bool     // by message ID; true once a delete has been acknowledged
	total  int                 // number of deleted messages
}

// received records a delivery. A message may be delivered again until its deletion has been acknowledged.
func (o *consumedGroups) received(t *testing.T, m types.Message) {
	o.mu.Lock()
	defer o.mu.Unlock()
	group := m.Attributes[string(types.MessageSystemAttributeNameMessageGroupId)]
	if gone, seen := o.gone[*m.MessageId]; gone {
		t.Errorf("group %s: message %s was delivered after it had been deleted", group, *m.Body)
	} else if !seen {
		o.gone[*m.MessageId], o.bodies[group] = false, append(o.bodies[group], *m.Body)
	}
}

func (o *consumedGroups) deleted(m types.Message) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.gone[*m.MessageId] {
		o.gone[*m.MessageId] = true
		o.total++
	}
}

func (o *consumedGroups) count() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.total
}

// check verifies that each message group was consumed in order, with no gaps or duplicates. The bodies in a group count
// up from 0.
func (o *consumedGroups) check(t *testing.T, groups, messages int) {
	t.Helper()
	for g := range groups {
		bodies := o.bodies[fmt.Sprint("g", g)]
		if len(bodies) != messages {
			t.Errorf("group %d: received %d messages, want %d", g, len(bodies), messages)
		}
		for i, body := range bodies {
			if body != strconv.Itoa(i) {
				t.Errorf("group %d: got message %s, want %d", g, body, i)
				break
			}
		}
	}
}
