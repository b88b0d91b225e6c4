package sharding

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

// The queues of the workload.
const (
	workQueue = "work"
	deadQueue = "work-dead"
	fifoQueue = "ordered.fifo"
)

// Workload parameters, sized so that two cores can run twelve nodes.
const (
	visibility     = 3 * time.Second
	callTimeout    = 4 * time.Second
	stepPause      = 40 * time.Millisecond // pause between a client's steps
	connectionUses = 20                    // steps or messages after which a client moves to a random broker
	poisonInterval = 25                    // one in this many messages is deleted only from the dead-letter queue
	groupSends     = 20                    // messages in a FIFO message group
	maxBacklog     = 100                   // producers pause while their queue holds about this many messages
)

// load runs SQS and STOMP clients that move between all brokers, and records their operations.
type load struct {
	t        *testing.T
	recorder *history.Recorder
	brokers  atomic.Pointer[[]*harness.Member] // the brokers that clients connect to
	numbers  atomic.Uint64                     // source of message numbers
	stopped  atomic.Bool
	clients  sync.WaitGroup

	mu      sync.Mutex
	backlog map[string]int // approximate number of undeleted messages, by the queue that they were sent to
	counts  map[string]int // successful sends and deletes; the keys look like "SQS send work"
	nodes   map[string]int // successful sends and deletes, by the broker that the client was connected to
	shards  map[int]int    // SQS deliveries, by the shard that held the message
	errors  map[string]int // errors that brokers have sent, by text

	latest         map[string]int64 // time of the latest success, by the keys of counts
	longestPause   time.Duration    // between two successes with the same key
	pausedActivity string           // the key that had longestPause
}

// startLoad creates the queues and starts the clients. Call finish to stop the clients and check the history.
func startLoad(t *testing.T, r *rand.Rand, brokers []*harness.Member) *load {
	t.Helper()
	l := &load{
		t: t, recorder: history.NewRecorder(),
		backlog: map[string]int{}, counts: map[string]int{}, nodes: map[string]int{}, shards: map[int]int{}, errors: map[string]int{},
		latest: map[string]int64{},
	}
	l.use(brokers)
	c, seconds := harness.DialSQS(t, brokers[0].Node), strconv.Itoa(int(visibility/time.Second))
	c.CreateQueue(t, deadQueue, map[string]string{"VisibilityTimeout": seconds})
	c.CreateQueue(t, workQueue, map[string]string{
		"VisibilityTimeout": seconds,
		"RedrivePolicy":     fmt.Sprintf(`{"deadLetterTargetArn": %q, "maxReceiveCount": 2}`, c.Attributes(t, deadQueue)["QueueArn"]),
	})
	c.CreateQueue(t, fifoQueue, map[string]string{"VisibilityTimeout": seconds, "FifoQueue": "true", "DeduplicationScope": "messageGroup"})

	start := func(protocol string, count int, step func(*client)) {
		for range count {
			c := l.newClient(protocol, r.Uint64())
			l.clients.Go(func() {
				defer c.disconnect()
				for steps := 1; !l.stopped.Load(); steps++ {
					step(c)
					time.Sleep(stepPause)
					if steps%connectionUses == 0 {
						c.disconnect()
					}
				}
			})
		}
	}
	for _, queue := range []string{workQueue, fifoQueue} {
		start("SQS", 2, func(c *client) { c.sendSQS(queue) })
		start("STOMP", 1, func(c *client) { c.sendSTOMP(queue) })
	}
	for _, queue := range []string{workQueue, fifoQueue, deadQueue} {
		count := 3
		if queue == deadQueue {
			count = 1
		}
		start("SQS", count, func(c *client) { c.receiveSQS(queue, 1) })
		start("STOMP", count, func(c *client) { c.subscribe(queue) })
	}
	t.Cleanup(l.stop)
	return l
}

func (l *load) logf(format string, args ...any) {
	l.t.Helper()
	l.t.Logf("%.1f s: %s", time.Duration(l.recorder.Now()).Seconds(), fmt.Sprintf(format, args...))
}

// watchFailovers records an outage whenever the shard has a new primary, until the test ends. Only then may a standard
// queue forget a delivery. Polling also finds the failovers that an overloaded machine causes.
func (l *load) watchFailovers(s *harness.Shard) {
	recorder := l.recorder
	var mu sync.Mutex
	var epoch uint64
	var seen int64 // the last time at which the epoch was certainly current
	var pollers sync.WaitGroup
	for _, m := range s.Members[:2] {
		pollers.Go(func() {
			for ; l.t.Context().Err() == nil; time.Sleep(3 * pollInterval) {
				called := recorder.Now()
				status, err := m.Status()
				if err != nil || status.Role != "primary" {
					continue
				}
				mu.Lock()
				if epoch > 0 && status.Epoch > epoch {
					recorder.Add(history.Op{Kind: history.Fault, Outcome: history.OK, Node: fmt.Sprintf("epoch %d of %s", status.Epoch, m.Name), Call: seen})
					// A router can lose the response to a receive without its client noticing.
					for _, queue := range l.standardQueues() {
						recorder.Add(history.Op{Kind: history.Receive, Outcome: history.Unknown, Queue: queue, Call: seen})
					}
				}
				if status.Epoch >= epoch {
					epoch, seen = status.Epoch, called
				}
				mu.Unlock()
			}
		})
	}
	l.t.Cleanup(pollers.Wait)
}

// standardQueues returns the standard queues that clients have used.
func (l *load) standardQueues() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append(slices.DeleteFunc(slices.Collect(maps.Keys(l.backlog)), isFIFO), deadQueue)
}

func isFIFO(queue string) bool { return strings.HasSuffix(queue, ".fifo") }

// use sets the brokers that clients connect to from now on.
func (l *load) use(brokers []*harness.Member) { l.brokers.Store(&brokers) }

func (l *load) stop() {
	l.stopped.Store(true)
	l.clients.Wait()
}

// awaitProgress waits until each protocol has sent and deleted a few more messages in the standard and FIFO queues.
func (l *load) awaitProgress() {
	l.t.Helper()
	l.mu.Lock()
	before := maps.Clone(l.counts)
	l.mu.Unlock()
	await(l.t, "the clients to make progress", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, activity := range []string{"SQS send ", "SQS delete ", "STOMP send ", "STOMP delete "} {
			for _, key := range []string{activity + workQueue, activity + fifoQueue} {
				if l.counts[key] < before[key]+5 {
					return fmt.Errorf("%q is stuck; backlog %v, errors %v", key, l.backlog, l.errors)
				}
			}
		}
		return nil
	})
}

// awaitCoverage waits until every broker has served clients, and every given shard has delivered messages.
func (l *load) awaitCoverage(shards ...int) {
	l.t.Helper()
	await(l.t, "the load to reach every broker and shard", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if slices.ContainsFunc(*l.brokers.Load(), func(m *harness.Member) bool { return l.nodes[m.Name] == 0 }) ||
			slices.ContainsFunc(shards, func(shard int) bool { return l.shards[shard] == 0 }) {
			return fmt.Errorf("operations by broker %v, deliveries by shard %v", l.nodes, l.shards)
		}
		return nil
	})
}

// sendDelayed stores a few messages on a broker's own shard. Consumers cannot remove them for the next 20 seconds.
func (l *load) sendDelayed(m *harness.Member) {
	l.t.Helper()
	c := l.newClient("SQS", 0)
	defer c.disconnect()
	c.node, c.delaySeconds, c.sqs.NextAddress = m.Name, 20, func() string { return m.Addr("sqs") }
	sent := 0
	await(l.t, "delayed sends through "+m.Name, func() error {
		if c.sendSQS(workQueue) {
			sent++
		}
		if sent < 3 {
			return fmt.Errorf("%d have succeeded", sent)
		}
		return nil
	})
}

// finish stops the clients, deletes all remaining messages and checks the history. The arguments name further queues to empty.
func (l *load) finish(queues ...string) {
	l.t.Helper()
	l.stop()
	l.t.Logf("longest pause: %v, in %q", l.longestPause, l.pausedActivity)
	c := l.newClient("SQS", 0)
	defer c.disconnect()
	c.sqs.Timeout, c.draining = waitTimeout, true
	// The dead-letter queue comes last, because receiving from its source can add to it.
	for _, queue := range append(queues, fifoQueue, workQueue, deadQueue) {
		await(l.t, "queue "+queue+" to be empty", func() error {
			for c.receiveSQS(queue, 0) > 0 {
			}
			return c.checkEmpty(queue)
		})
	}
	l.t.Logf("operations: %v\nby broker: %v\nSQS deliveries by shard: %v\nerrors: %v", l.counts, l.nodes, l.shards, l.errors)
	if l.counts["SQS delete "+deadQueue]+l.counts["STOMP delete "+deadQueue] == 0 {
		l.t.Error("no message reached the dead-letter queue")
	}
	l.recorder.Verify(l.t)
}

// attributes returns the SQS attributes of a queue, or nil if the request fails.
func (c *client) attributes(queue string) map[string]string {
	var out struct{ Attributes map[string]string }
	c.sqs.CallOnce("GetQueueAttributes", map[string]any{"QueueUrl": queueURL(queue), "AttributeNames": []string{"All"}}, &out)
	return out.Attributes
}

// checkEmpty returns an error if a queue has messages that are waiting or in flight.
func (c *client) checkEmpty(queue string) error {
	a := c.attributes(queue)
	if a["ApproximateNumberOfMessages"] != "0" || a["ApproximateNumberOfMessagesNotVisible"] != "0" {
		return fmt.Errorf("queue %s has the attributes %v", queue, a)
	}
	return nil
}

// client is a producer or a consumer of one queue, which uses one protocol.
type client struct {
	load     *load
	protocol string
	r        *rand.Rand
	node     string // name of the broker that the client last connected to
	draining bool   // the client also deletes poison messages

	delaySeconds int               // delivery delay of SQS sends
	brokers      []*harness.Member // if set, the only brokers that the client connects to

	sqs   history.SQSClient
	stomp *stompConn // nil when disconnected

	// Each FIFO message group has only one producer, so the order of its messages is known.
	group     string
	groupLeft int
}

func (l *load) newClient(protocol string, seed uint64) *client {
	c := &client{load: l, protocol: protocol, r: rand.New(rand.NewPCG(seed, 0))}
	c.sqs = history.SQSClient{Timeout: callTimeout, NextAddress: func() string { return c.chooseBroker("sqs") }}
	return c
}

// chooseBroker returns the address of a listener on a random broker.
func (c *client) chooseBroker(listener string) string {
	brokers := c.brokers
	if brokers == nil {
		brokers = *c.load.brokers.Load()
	}
	m := brokers[c.r.IntN(len(brokers))]
	c.node = m.Name
	return m.Addr(listener)
}

func (c *client) disconnect() {
	c.sqs.Close()
	if c.stomp != nil {
		c.stomp.close()
		c.stomp = nil
	}
}

func (c *client) record(o history.Op) {
	l := c.load
	o.Node = c.protocol + " " + c.node
	l.recorder.Add(o)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch source := strings.Replace(o.Queue, deadQueue, workQueue, 1); {
	case o.Kind == history.Receive || o.Outcome == history.Failed:
		return
	case o.Kind == history.Delete:
		l.backlog[source] = max(0, l.backlog[source]-1)
	case o.Outcome == history.OK:
		l.backlog[source]++
	}
	if o.Outcome == history.OK {
		key := fmt.Sprint(c.protocol, " ", o.Kind, " ", o.Queue)
		l.counts[key]++
		l.nodes[c.node]++
		if o.Queue != deadQueue && o.Queue != storedQueue { // these have no steady traffic
			l.measurePauseLocked(key)
		}
	}
}

func (l *load) measurePauseLocked(key string) {
	now := l.recorder.Now()
	pause := time.Duration(now - l.latest[key]).Round(time.Millisecond)
	if l.latest[key] > 0 && pause > l.longestPause {
		l.longestPause = pause
		l.pausedActivity = key
	}
	l.latest[key] = now
}

// newSends returns n concurrent sends, or none if the queue's backlog is too long.
//
// A message's number is its ID. In the FIFO queue, it also replaces the broker's sequence number, which STOMP does not
// report and which repeats across shards.
func (c *client) newSends(queue string, n int) (sends []history.Op) {
	l := c.load
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.backlog[queue] > maxBacklog {
		return nil
	}
	call := l.recorder.Now()
	for range n {
		number := l.numbers.Add(1)
		o := history.Op{Kind: history.Send, Queue: queue, ID: strconv.FormatUint(number, 10), Call: call}
		if o.FIFO() {
			if c.groupLeft == 0 {
				c.group, c.groupLeft = "g"+o.ID, groupSends
			}
			c.groupLeft--
			o.Group, o.Sequence = c.group, number
		}
		sends = append(sends, o)
	}
	return sends
}

func bodyOf(send history.Op) string { return send.ID + "/" + send.Group }

// delivered completes and records a receive that has returned a message. It returns the operation that deletes the
// message, and reports whether the client must leave the message to be dead-lettered instead.
func (c *client) delivered(o history.Op, body string) (remove history.Op, poison bool) {
	o.Kind, o.Outcome = history.Receive, history.OK
	o.ID, o.Group, _ = strings.Cut(body, "/")
	number, _ := strconv.ParseUint(o.ID, 10, 64) // the checks report an ID that was never sent
	if o.FIFO() {
		o.Sequence = number
	}
	c.record(o)
	return history.Op{Kind: history.Delete, Queue: o.Queue, Group: o.Group, ID: o.ID, Receipt: o.Receipt},
		o.Queue == workQueue && number%poisonInterval == 0 && !c.draining
}

// batchSize returns the number of messages that a consumer may hold. The checks cannot handle batches from a FIFO queue.
func batchSize(queue string) int {
	if isFIFO(queue) {
		return 1
	}
	return 5
}

// sendSQS sends one message and reports whether it was acknowledged. It retries only on the FIFO queue, which must
// deduplicate the attempts.
func (c *client) sendSQS(queue string) (acknowledged bool) {
	for _, o := range c.newSends(queue, 1) {
		in, call := harness.SQSSend{QueueUrl: queueURL(queue), MessageBody: bodyOf(o), DelaySeconds: c.delaySeconds}, c.sqs.CallOnce
		if o.FIFO() {
			in.MessageGroupId, in.MessageDeduplicationId, call = o.Group, o.ID, c.sqs.CallWithRetry
		}
		var out harness.SQSSendResult
		o.Outcome, o.Rejection = call("SendMessage", in, &out)
		o.MessageID = out.MessageId
		c.record(o)
		acknowledged = o.Outcome == history.OK
	}
	return acknowledged
}

// receiveSQS receives and deletes one batch, and returns its size. The wait is in seconds.
func (c *client) receiveSQS(queue string, wait int) int {
	l := c.load
	o := history.Op{Kind: history.Receive, Queue: queue, Visibility: visibility, Call: l.recorder.Now()}
	var out struct{ Messages []harness.SQSMessage }
	o.Outcome, o.Rejection = c.sqs.CallOnce("ReceiveMessage", harness.ReceiveInput(queueURL(queue), batchSize(queue), wait), &out)
	if o.Outcome != history.OK {
		c.record(o)
		return 0
	}
	var deletes []history.Op
	for _, m := range out.Messages {
		o.MessageID, o.Receipt = m.MessageId, m.ReceiptHandle
		if d, poison := c.delivered(o, m.Body); !poison {
			deletes = append(deletes, d)
		}
		l.mu.Lock()
		l.shards[shardOf(m)]++
		l.mu.Unlock()
	}
	for _, d := range deletes {
		d.Call = l.recorder.Now()
		d.Outcome, d.Rejection = c.sqs.CallWithRetry("DeleteMessage", map[string]any{"QueueUrl": queueURL(queue), "ReceiptHandle": d.Receipt}, nil)
		c.record(d)
	}
	return len(out.Messages)
}
