package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// Workload parameters, sized so that two cores can run three nodes and the linearizability checks.
const (
	loadStandard    = "plain"
	loadFIFO        = "ordered.fifo"
	loadVisibility  = 4 * time.Second
	loadProducers   = 3 // per queue
	loadConsumers   = 3 // per queue
	loadPause       = 6 * time.Millisecond
	loadGroups      = 8  // concurrently active message groups
	loadGroupSends  = 40 // number of messages sent to a message group before a new group replaces it
	loadSkipPercent = 3  // percentage of received messages that are not deleted
	// Producers pause while their queue holds more than loadMaxBacklog messages. This limits the time needed to empty
	// the queues at the end of the test.
	loadMaxBacklog   = 500
	callTimeout      = 4 * time.Second
	drainCallTimeout = 20 * time.Second
	retryDelay       = 50 * time.Millisecond // delay after a failed request
)

// clusterLoad runs SQS clients against a cluster and records their operations.
type clusterLoad struct {
	t        *testing.T
	recorder *recorder
	addrs    []string // SQS addresses that clients rotate through
	urls     map[string]string

	stopped atomic.Bool
	wg      sync.WaitGroup
	clients atomic.Int64
	sends   atomic.Int64             // counter for unique message bodies
	backlog map[string]*atomic.Int64 // approximate number of undeleted messages, by queue

	mu      sync.Mutex
	groups  [loadGroups]loadGroup
	created int // number of groups created
}

// loadGroup is an active FIFO message group.
type loadGroup struct {
	name string
	left int // sends remaining before a new message group replaces this one
}

// startLoad creates the queues and starts the clients. Call finish to stop the clients and check the history.
func startLoad(t *testing.T, j *recorder, addrs ...string) *clusterLoad {
	t.Helper()
	l := &clusterLoad{t: t, recorder: j, addrs: addrs, urls: make(map[string]string), backlog: make(map[string]*atomic.Int64)}
	c := l.newClient(callTimeout, rand.Uint64())
	defer c.close()
	visibility := strconv.Itoa(int(loadVisibility / time.Second))
	for name, attributes := range map[string]map[string]string{
		loadStandard: {"VisibilityTimeout": visibility},
		loadFIFO:     {"VisibilityTimeout": visibility, "FifoQueue": "true"},
	} {
		var out struct{ QueueUrl string }
		err := harness.Eventually(clusterTimeout, func() (bool, error) {
			o, rejection := c.callOnce("CreateQueue", map[string]any{"QueueName": name, "Attributes": attributes}, &out)
			if rejection != "" {
				return false, errors.New(rejection)
			}
			return o == outcomeOK, nil
		})
		if err != nil {
			t.Fatalf("create queue %s: %v", name, err)
		}
		l.urls[name], l.backlog[name] = out.QueueUrl, new(atomic.Int64)
	}
	for range loadProducers {
		l.start(l.produce)
		l.start(l.produceFIFO)
	}
	for range loadConsumers {
		l.start(func(c *loadClient) { l.consume(c, loadStandard, 5) })
		// Receive FIFO messages one at a time, because the linearizability check (groupModel) cannot handle batches.
		l.start(func(c *loadClient) { l.consume(c, loadFIFO, 1) })
	}
	t.Cleanup(l.stop)
	return l
}

func (l *clusterLoad) start(f func(*loadClient)) {
	c := l.newClient(callTimeout, rand.Uint64())
	l.wg.Go(func() {
		defer c.close()
		for !l.stopped.Load() {
			f(c)
			time.Sleep(loadPause)
		}
	})
}

// stop stops the clients and waits for them.
func (l *clusterLoad) stop() {
	l.stopped.Store(true)
	l.wg.Wait()
}

// awaitProgress waits for n more successful sends and n more successful deletes.
func (l *clusterLoad) awaitProgress(n int) {
	l.t.Helper()
	sends, deletes := l.recorder.count(opSend)+n, l.recorder.count(opDelete)+n
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		time.Sleep(pollInterval)
		return l.recorder.count(opSend) >= sends && l.recorder.count(opDelete) >= deletes, nil
	})
	if err != nil {
		l.t.Fatalf("waiting for %d more sends and deletes: %v; %s", n, err, l.recorder.totals())
	}
}

// finish drains the queues, then checks the recorded operations for violations such as lost messages.
func (l *clusterLoad) finish() {
	l.t.Helper()
	l.drain()
	l.recorder.verify(l.t)
}

// drain stops the clients, then receives and deletes all remaining messages.
func (l *clusterLoad) drain() {
	l.t.Helper()
	l.stop()
	c := l.newClient(drainCallTimeout, 0)
	defer c.close()
	// Messages that the clients received but did not delete are still hidden. To get them, the first long polls wait
	// longer than the visibility timeout.
	wait := int(loadVisibility/time.Second) + 1
	for _, queue := range []string{loadStandard, loadFIFO} {
		empty := 0
		err := harness.Eventually(clusterTimeout, func() (bool, error) {
			switch n, ok := l.receiveAndDelete(c, queue, 1, wait, 0); {
			case !ok:
				return false, nil
			case n > 0:
				empty = 0
				return false, nil
			}
			wait = 1
			empty++
			return empty == harness.CrashDrainPolls, nil
		})
		if err != nil {
			l.t.Errorf("drain %s: %v", queue, err)
		}
	}
}

// produce sends one message to the standard queue. It never retries, because a retry could create a duplicate.
func (l *clusterLoad) produce(c *loadClient) {
	if l.backlog[loadStandard].Load() > loadMaxBacklog {
		return
	}
	id := "s" + strconv.FormatInt(l.sends.Add(1), 10)
	o := op{Kind: opSend, Queue: loadStandard, ID: id, Call: l.recorder.now()}
	var out harness.SQSSendResult
	o.Outcome, o.Rejection = c.callOnce("SendMessage", harness.SQSSend{QueueUrl: l.urls[loadStandard], MessageBody: id}, &out)
	o.MessageID = out.MessageId
	c.record(o)
}

// produceFIFO sends one FIFO message, retrying with the same deduplication ID until it gets a response.
func (l *clusterLoad) produceFIFO(c *loadClient) {
	if l.backlog[loadFIFO].Load() > loadMaxBacklog {
		return
	}
	id := "f" + strconv.FormatInt(l.sends.Add(1), 10)
	o := op{Kind: opSend, Queue: loadFIFO, ID: id, Group: l.group(c.r), Call: l.recorder.now()}
	in := harness.SQSSend{QueueUrl: l.urls[loadFIFO], MessageBody: id + " " + o.Group, MessageGroupId: o.Group, MessageDeduplicationId: id}
	var out harness.SQSSendResult
	o.Outcome, o.Rejection = c.callWithRetry("SendMessage", in, &out)
	o.MessageID = out.MessageId
	if o.Outcome == outcomeOK {
		o.setSequence(out.SequenceNumber)
	}
	c.record(o)
}

// group returns the name of a random active message group, for one send. After loadGroupSends sends, a group is
// replaced by a new one.
func (l *clusterLoad) group(r *rand.Rand) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := &l.groups[r.IntN(loadGroups)]
	if g.left == 0 {
		l.created++
		*g = loadGroup{"g" + strconv.Itoa(l.created), loadGroupSends}
	}
	g.left--
	return g.name
}

// consume receives one batch and deletes most of its messages.
func (l *clusterLoad) consume(c *loadClient, queue string, limit int) {
	l.receiveAndDelete(c, queue, limit, 1, loadSkipPercent)
}

// receiveAndDelete receives one batch of messages and deletes them, except for a random percentage given by
// skipPercent. It returns the batch size and whether the receive succeeded.
func (l *clusterLoad) receiveAndDelete(c *loadClient, queue string, limit, wait, skipPercent int) (int, bool) {
	o := op{Kind: opReceive, Queue: queue, Visibility: loadVisibility, Call: l.recorder.now()}
	var out struct{ Messages []harness.SQSMessage }
	o.Outcome, o.Rejection = c.callOnce("ReceiveMessage", harness.ReceiveInput(l.urls[queue], limit, wait), &out)
	if o.Outcome != outcomeOK {
		c.record(o)
		return 0, false
	}
	took := make([]op, 0, len(out.Messages))
	for _, m := range out.Messages {
		got := o
		got.ID, got.MessageID, got.Receipt = m.Body, m.MessageId, m.ReceiptHandle
		if n, err := fmt.Sscan(m.Body, &got.ID, &got.Group); n < 1 {
			got.Rejection = fmt.Sprintf("body %q: %v", m.Body, err)
		}
		if got.fifo() {
			got.setSequence(m.Attributes["SequenceNumber"])
		}
		c.record(got)
		took = append(took, got)
	}
	for _, got := range took {
		if c.r.IntN(100) < skipPercent {
			continue
		}
		d := op{Kind: opDelete, Queue: queue, Group: got.Group, ID: got.ID, Receipt: got.Receipt, Call: l.recorder.now()}
		d.Outcome, d.Rejection = c.callWithRetry("DeleteMessage", map[string]any{"QueueUrl": l.urls[queue], "ReceiptHandle": got.Receipt}, nil)
		c.record(d)
	}
	return len(took), true
}

// loadClient is an SQS client with at most one open connection.
type loadClient struct {
	load     *clusterLoad
	id       int
	r        *rand.Rand
	timeout  time.Duration      // per request
	current  int                // index in load.addrs of the broker to use for the next request
	lastAddr string             // target of the last request
	conn     *harness.SQSClient // nil when disconnected
}

func (l *clusterLoad) newClient(timeout time.Duration, seed uint64) *loadClient {
	id := int(l.clients.Add(1))
	r := rand.New(rand.NewPCG(seed, uint64(id)))
	return &loadClient{load: l, id: id, r: r, timeout: timeout, current: r.IntN(len(l.addrs))}
}

func (c *loadClient) record(o op) {
	if waiting := c.load.backlog[o.Queue]; waiting != nil && o.Outcome == outcomeOK {
		switch o.Kind {
		case opSend:
			waiting.Add(1)
		case opDelete:
			waiting.Add(-1)
		}
	}
	o.Client, o.Node = c.id, c.lastAddr
	c.load.recorder.add(o)
}

func (c *loadClient) close() {
	if c.conn != nil {
		_ = c.conn.Conn.Close()
		c.conn = nil
	}
}

// nextAddress disconnects and selects the next address.
func (c *loadClient) nextAddress() {
	c.close()
	c.current = (c.current + 1) % len(c.load.addrs)
	time.Sleep(retryDelay)
}

// callOnce sends one request without retrying. The outcome is:
//   - outcomeOK if the request succeeded.
//   - outcomeFailed if the client could not connect or got a 4xx status. For a 4xx, rejection holds the error text.
//   - outcomeUnknown after any other error, because the broker may have processed the request.
func (c *loadClient) callOnce(action string, in, out any) (o outcome, rejection string) {
	c.lastAddr = c.load.addrs[c.current]
	if c.conn == nil {
		conn, err := harness.NewSQSClient(c.lastAddr, c.timeout)
		if err != nil {
			c.nextAddress()
			return outcomeFailed, ""
		}
		c.conn = conn
	}
	err := c.conn.Call(action, in, out)
	var rejected *harness.StatusError
	switch {
	case err == nil:
		if c.conn.Conn.Closing() {
			c.close()
		}
		return outcomeOK, ""
	case errors.As(err, &rejected) && rejected.Status < 500:
		return outcomeFailed, rejected.Error()
	}
	c.nextAddress()
	return outcomeUnknown, ""
}

// callWithRetry retries an idempotent request until it succeeds, is rejected or clusterTimeout passes.
func (c *loadClient) callWithRetry(action string, in, out any) (outcome, string) {
	started := time.Now()
	unknown := false
	for {
		o, rejection := c.callOnce(action, in, out)
		switch {
		case o == outcomeOK:
			return o, ""
		case rejection != "" && unknown:
			return outcomeUnknown, "" // an earlier attempt may have succeeded
		case rejection != "":
			return o, rejection
		}
		unknown = unknown || o == outcomeUnknown
		if time.Since(started) > clusterTimeout {
			if unknown {
				return outcomeUnknown, ""
			}
			return outcomeFailed, ""
		}
	}
}
