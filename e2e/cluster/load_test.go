package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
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
)

// clusterLoad runs SQS clients against a cluster and records their operations.
type clusterLoad struct {
	t        *testing.T
	recorder *history.Recorder
	addrs    []string // SQS addresses that clients rotate through
	urls     map[string]string

	queuePrefix   string        // distinguishes the queues of several loads on one cluster
	producerPause time.Duration // added to loadPause
	maxBacklog    int64         // defaults to loadMaxBacklog
	holding       atomic.Bool   // the consumers receive nothing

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
func startLoad(t *testing.T, j *history.Recorder, addrs ...string) *clusterLoad {
	t.Helper()
	return (&clusterLoad{t: t, recorder: j, addrs: addrs}).run()
}

func (l *clusterLoad) run() *clusterLoad {
	t := l.t
	t.Helper()
	l.urls, l.backlog = make(map[string]string), make(map[string]*atomic.Int64)
	c := l.newClient(callTimeout, rand.Uint64())
	defer c.Close()
	visibility := strconv.Itoa(int(loadVisibility / time.Second))
	for name, attributes := range map[string]map[string]string{
		loadStandard: {"VisibilityTimeout": visibility},
		loadFIFO:     {"VisibilityTimeout": visibility, "FifoQueue": "true"},
	} {
		var out struct{ QueueUrl string }
		err := harness.Eventually(clusterTimeout, func() (bool, error) {
			o, rejection := c.CallOnce("CreateQueue", map[string]any{"QueueName": l.queuePrefix + name, "Attributes": attributes}, &out)
			if rejection != "" {
				return false, errors.New(rejection)
			}
			return o == history.OK, nil
		})
		if err != nil {
			t.Fatalf("create queue %s: %v", name, err)
		}
		l.urls[name], l.backlog[name] = out.QueueUrl, new(atomic.Int64)
	}
	for range loadProducers {
		l.start(l.producerPause, l.produce)
		l.start(l.producerPause, l.produceFIFO)
	}
	for range loadConsumers {
		l.start(0, func(c *loadClient) { l.consume(c, loadStandard, 5) })
		// Receive FIFO messages one at a time, because the linearizability check (groupModel) cannot handle batches.
		l.start(0, func(c *loadClient) { l.consume(c, loadFIFO, 1) })
	}
	t.Cleanup(l.stop)
	return l
}

func (l *clusterLoad) start(pause time.Duration, f func(*loadClient)) {
	c := l.newClient(callTimeout, rand.Uint64())
	l.wg.Go(func() {
		defer c.Close()
		for !l.stopped.Load() {
			f(c)
			time.Sleep(loadPause + pause)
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
	sends, deletes := l.recorder.Count(history.Send)+n, l.recorder.Count(history.Delete)+n
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		time.Sleep(pollInterval)
		return l.recorder.Count(history.Send) >= sends && l.recorder.Count(history.Delete) >= deletes, nil
	})
	if err != nil {
		l.t.Fatalf("waiting for %d more sends and deletes: %v; %s", n, err, l.recorder.Totals())
	}
}

// finish drains the queues, then checks the recorded operations for violations such as lost messages.
func (l *clusterLoad) finish() {
	l.t.Helper()
	l.drain()
	l.recorder.Verify(l.t)
}

// drain stops the clients, then receives and deletes all remaining messages.
func (l *clusterLoad) drain() {
	l.t.Helper()
	l.stop()
	l.consumeBacklog()
	c := l.newClient(drainCallTimeout, 0)
	defer c.Close()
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

// consumeBacklog deletes the visible messages of both queues. It uses several clients because they share commits,
// whereas a single client waits for two commits per message.
func (l *clusterLoad) consumeBacklog() {
	deadline := time.Now().Add(clusterTimeout)
	var clients sync.WaitGroup
	for range loadGroups {
		c := l.newClient(drainCallTimeout, 0)
		clients.Go(func() {
			defer c.Close()
			for _, queue := range []string{loadFIFO, loadStandard} {
				for n := 1; n > 0 && time.Now().Before(deadline); {
					n, _ = l.receiveAndDelete(c, queue, 1, 0, 0)
				}
			}
		})
	}
	clients.Wait()
}

// produce sends one message to the standard queue. It never retries, because a retry could create a duplicate.
func (l *clusterLoad) produce(c *loadClient) {
	if l.backlog[loadStandard].Load() > cmp.Or(l.maxBacklog, loadMaxBacklog) {
		return
	}
	id := "s" + strconv.FormatInt(l.sends.Add(1), 10)
	o := history.Op{Kind: history.Send, Queue: loadStandard, ID: id, Call: l.recorder.Now()}
	var out harness.SQSSendResult
	o.Outcome, o.Rejection = c.CallOnce("SendMessage", harness.SQSSend{QueueUrl: l.urls[loadStandard], MessageBody: id}, &out)
	o.MessageID = out.MessageId
	c.record(o)
}

// produceFIFO sends one FIFO message, retrying with the same deduplication ID until it gets a response.
func (l *clusterLoad) produceFIFO(c *loadClient) {
	if l.backlog[loadFIFO].Load() > cmp.Or(l.maxBacklog, loadMaxBacklog) {
		return
	}
	id := "f" + strconv.FormatInt(l.sends.Add(1), 10)
	o := history.Op{Kind: history.Send, Queue: loadFIFO, ID: id, Group: l.group(c.r), Call: l.recorder.Now()}
	in := harness.SQSSend{QueueUrl: l.urls[loadFIFO], MessageBody: id + " " + o.Group, MessageGroupId: o.Group, MessageDeduplicationId: id}
	var out harness.SQSSendResult
	o.Outcome, o.Rejection = c.CallWithRetry("SendMessage", in, &out)
	o.MessageID = out.MessageId
	if o.Outcome == history.OK {
		o.SetSequence(out.SequenceNumber)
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
	if !l.holding.Load() {
		l.receiveAndDelete(c, queue, limit, 1, loadSkipPercent)
	}
}

// receiveAndDelete receives one batch of messages and deletes them, except for a random percentage given by
// skipPercent. It returns the batch size and whether the receive succeeded.
func (l *clusterLoad) receiveAndDelete(c *loadClient, queue string, limit, wait, skipPercent int) (int, bool) {
	o := history.Op{Kind: history.Receive, Queue: queue, Visibility: loadVisibility, Call: l.recorder.Now()}
	var out struct{ Messages []harness.SQSMessage }
	o.Outcome, o.Rejection = c.CallOnce("ReceiveMessage", harness.ReceiveInput(l.urls[queue], limit, wait), &out)
	if o.Outcome != history.OK {
		c.record(o)
		return 0, false
	}
	took := make([]history.Op, 0, len(out.Messages))
	for _, m := range out.Messages {
		got := o
		got.ID, got.MessageID, got.Receipt = m.Body, m.MessageId, m.ReceiptHandle
		if n, err := fmt.Sscan(m.Body, &got.ID, &got.Group); n < 1 {
			got.Rejection = fmt.Sprintf("body %q: %v", m.Body, err)
		}
		if got.FIFO() {
			got.SetSequence(m.Attributes["SequenceNumber"])
		}
		c.record(got)
		took = append(took, got)
	}
	for _, got := range took {
		if c.r.IntN(100) >= skipPercent {
			l.delete(c, got)
		}
	}
	return len(took), true
}

// delete sends a delete request with the receipt handle of a receive.
func (l *clusterLoad) delete(c *loadClient, got history.Op) {
	d := history.Op{Kind: history.Delete, Queue: got.Queue, Group: got.Group, ID: got.ID, Receipt: got.Receipt, Call: l.recorder.Now()}
	d.Outcome, d.Rejection = c.CallWithRetry("DeleteMessage", map[string]any{"QueueUrl": l.urls[got.Queue], "ReceiptHandle": got.Receipt}, nil)
	c.record(d)
}

// loadClient is an SQS client that moves to the next address after a failure.
type loadClient struct {
	history.SQSClient
	load *clusterLoad
	id   int
	r    *rand.Rand
}

func (l *clusterLoad) newClient(timeout time.Duration, seed uint64) *loadClient {
	id := int(l.clients.Add(1))
	r := rand.New(rand.NewPCG(seed, uint64(id)))
	current := r.IntN(len(l.addrs))
	next := func() string {
		current = (current + 1) % len(l.addrs)
		return l.addrs[current]
	}
	return &loadClient{SQSClient: history.SQSClient{Timeout: timeout, NextAddress: next}, load: l, id: id, r: r}
}

func (c *loadClient) record(o history.Op) {
	if waiting := c.load.backlog[o.Queue]; waiting != nil && o.Outcome == history.OK {
		switch o.Kind {
		case history.Send:
			waiting.Add(1)
		case history.Delete:
			waiting.Add(-1)
		}
	}
	o.Client, o.Node = c.id, c.Address
	c.load.recorder.Add(o)
}
