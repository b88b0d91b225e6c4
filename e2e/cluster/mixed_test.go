package cluster

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of the mixed-protocol workload.
const (
	mixedRounds     = 3
	mixedRoundsSoak = 20
	mixedTime       = 1500 * time.Millisecond // how long clients run in each round before the test empties the queues
	mixedTimeSoak   = 10 * time.Second
	mixedClients    = 4           // per protocol
	maxMixedStall   = time.Minute // longest time in which the final backlog may fail to shrink
	// maxIdleGoroutines is the tolerance of the goroutine leak check. The broker's pools may keep this many extra
	// goroutines after all clients have disconnected.
	maxIdleGoroutines = 40
	mixedTopic        = "mix/+" // topic filter that routes MQTT publishes to the queues
)

// mixedTest runs the mixed-protocol workload against one broker and checks the results.
type mixedTest struct {
	t        *testing.T
	n        *harness.Node
	args     []string
	kills    int // number of times the broker is killed and restarted before the final run
	restarts int
	checker  *mixedChecker
	from     []string // the queues to receive from
	to       []string // the queues to send to
	purges   bool
	deletes  bool // whether clients also use the mixedTransient queue, and repeatedly delete that queue
	// maxPadding is the maximum number of filler bytes in a message body. A high value overflows the broker's memory
	// cache, so that the test also covers reading messages from disk.
	maxPadding int

	stopping atomic.Bool // tells the clients that perform random operations to stop
	killed   atomic.Bool // client errors are expected because the broker was killed
	done     atomic.Bool // stops the background consumers
}

// TestProtocolsShareQueues runs random operations over all protocols on the same queues. It uses standard and FIFO
// queues, with and without dead-letter queues. A mixedChecker verifies that the results are consistent.
//
// Reusing LEASEMQ_SEED repeats each client's random choices, but the clients may interleave differently.
func TestProtocolsShareQueues(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := harness.NewRand(t)
	for round := range harness.SoakOr(mixedRounds, mixedRoundsSoak) {
		seed := r.Uint64()
		t.Run(strconv.Itoa(round), func(t *testing.T) {
			m := &mixedTest{t: t}
			m.run(rand.New(rand.NewPCG(seed, 0)))
			m.report()
		})
		if t.Failed() {
			return
		}
	}
}

// TestKillWhileProtocolsShareQueues runs the mixed-protocol workload while repeatedly killing the broker.
func TestKillWhileProtocolsShareQueues(t *testing.T) {
	tier.Integration(t)
	kills := harness.DefaultKills
	if s := os.Getenv("LEASEMQ_KILLS"); s != "" {
		var err error
		if kills, err = strconv.Atoi(s); err != nil {
			t.Fatalf("invalid LEASEMQ_KILLS: %v", err)
		}
	}
	m := &mixedTest{t: t, kills: kills}
	m.run(harness.NewRand(t))
	m.report()
}

// TestKillWhileProtocolsShareQueuesFindsLoss tests mixedChecker itself. To lose acknowledged writes on purpose, the
// test kills a broker that runs without fsync. The checker must then report violations.
func TestKillWhileProtocolsShareQueuesFindsLoss(t *testing.T) {
	tier.Slow(t)
	m := &mixedTest{t: t, kills: harness.UnsyncedKills, args: []string{"--sync", "never"}, maxPadding: 100}
	m.run(harness.NewRand(t))
	if len(m.checker.violations) == 0 {
		t.Errorf("the broker was killed %d times with fsync disabled, but the checker found no lost message", m.kills)
	}
}

// run runs the workload m.kills times, and ends each of these rounds by killing and restarting the broker. It then runs
// one round without a kill, drains the queues and checks the final state.
func (m *mixedTest) run(r *rand.Rand) {
	if m.maxPadding == 0 {
		m.maxPadding = oneOf(r, []int{1000, 10_000, 50_000})
	}
	m.args = append(m.args, "--data", m.t.TempDir())
	m.n = harness.StartNode(m.t, m.args...)
	m.createQueues(r)
	// Restart the broker gracefully to flush the new queues to disk. Some tests run the broker with --sync never, where
	// the first kill could otherwise lose the queues.
	if m.kills > 0 {
		m.n.Stop()
		m.n = harness.StartNode(m.t, m.args...)
	}
	for ; m.restarts < m.kills && m.checker.violationCount() == 0; m.restarts++ {
		m.runClients(r, harness.MinCrashRun+time.Duration(r.Int64N(int64(harness.MaxCrashRun))), func() {
			m.killed.Store(true)
			m.n.Kill()
		})
		m.checker.crashed()
		m.n = harness.StartNode(m.t, m.args...)
	}
	before := goroutines(m.t, m.n)
	var client *harness.SQSClient
	m.runClients(r, time.Duration(harness.SoakOr(int(mixedTime), int(mixedTimeSoak))), func() {
		client = harness.DialSQS(m.t, m.n) // connect only now, because the connection would time out while idle during the workload
		m.drain(client)
	})
	m.n.RequireAlive()
	m.checker.finish()
	m.t.Log(m.checker.totals())
	if m.checker.violationCount() > 0 {
		return // skip the remaining checks, which would fail as a result of the same violation
	}
	m.checkNoLeaks(client, before)
	if code := m.n.Stop(); code != 0 {
		m.t.Errorf("broker exited with code %d after SIGTERM, want 0\n%s", code, m.n.Log)
	}
	requested := regexp.MustCompile(`audit=changed |"messages discarded" reason=(rejected|purged|queue_deleted|subscription_ended) `)
	for line := range strings.Lines(m.n.Log.String()) {
		// These events are expected to be logged:
		//   - A client changes a queue or causes messages to be discarded.
		//   - An MQTT client reconnects before the broker notices that its old connection has closed.
		//   - A queue is deleted while it has subscribers, or just before a client subscribes.
		//   - The last kill has interrupted a write, which no client had been told about.
		//   - The machine that runs the test is low on disk space.
		expected := requested.MatchString(line) ||
			m.kills > 0 && strings.Contains(line, "discarded the incomplete tail of the write-ahead log") ||
			strings.Contains(line, "another connection took over the client identifier") ||
			strings.Contains(line, "the disk is more than") ||
			m.deletes && strings.Contains(line, "cannot receive from the subscription's queue") ||
			m.deletes && strings.Contains(line, "filter=$queue/"+mixedTransient+" ")
		if strings.Contains(line, "level=") && !expected {
			m.t.Errorf("unexpected broker log line: %s", line)
		}
	}
	m.n = harness.StartNode(m.t, m.args...)
	m.checkEmpty(harness.DialSQS(m.t, m.n), "after a restart")
}

// runClients runs the workload for the given duration and then calls end. The background consumers keep running until
// end returns.
func (m *mixedTest) runClients(r *rand.Rand, span time.Duration, end func()) {
	m.stopping.Store(false)
	m.killed.Store(false)
	m.done.Store(false)
	var clients, consumers sync.WaitGroup
	for _, queue := range m.from {
		r := rand.New(rand.NewPCG(r.Uint64(), 2))
		consumers.Go(func() { m.runConsumer(queue, r) })
	}
	for i := range mixedClients {
		name := fmt.Sprint(i, ".", m.restarts)
		for _, c := range []mixedClient{
			&mixedSQS{mixedTest: m, name: "sqs" + name}, &mixedSTOMP{mixedTest: m, name: "stomp" + name}, &mixedMQTT{mixedTest: m, name: "mqtt" + name},
		} {
			r := rand.New(rand.NewPCG(r.Uint64(), 1))
			clients.Go(func() { m.drive(c, r) })
		}
	}
	time.Sleep(span)
	if m.restarts == m.kills {
		m.stopping.Store(true)
		clients.Wait()
	}
	end()
	m.stopping.Store(true)
	m.done.Store(true)
	clients.Wait()
	consumers.Wait()
}

// report fails the test with the recorded violations.
func (m *mixedTest) report() {
	m.t.Helper()
	for i, v := range m.checker.violations {
		if i == harness.MaxViolations {
			m.t.Errorf("%d more violations are not shown", len(m.checker.violations)-i)
			return
		}
		m.t.Error(v)
	}
}

// Queues used by the mixed-protocol workload.
const (
	mixedPlain     = "plain"
	mixedPriority  = "ranked"
	mixedCopies    = "copies"    // receives only copies of messages sent to mixedPlain
	mixedTransient = "transient" // repeatedly deleted and recreated
)

// createQueues creates queues of each kind, some with a dead-letter queue, and randomizes their other
// settings.
func (m *mixedTest) createQueues(r *rand.Rand) {
	m.t.Helper()
	m.to = []string{mixedPlain, "plain.fifo", "limited", "limited.fifo", mixedPriority}
	m.from = append(slices.Clone(m.to), mixedCopies)
	receives := make(map[string]int)
	create := func(name string, flags ...string) {
		harness.CLI(m.t, m.n, append([]string{"queue", "create", name, "--visibility-timeout", "1s"}, flags...)...)
	}
	create(mixedCopies)
	for _, name := range m.to {
		var flags []string
		maybeAdd := func(percent int, more ...string) {
			if chance(r, percent) {
				flags = append(flags, more...)
			}
		}
		maybeAdd(30, "--delivery-records", "sync")
		maybeAdd(10, "--delay", "1s")
		switch {
		case isFIFO(name):
			maybeAdd(50, "--dedup-scope", "group")
		case name == mixedPlain:
			flags = append(flags, "--copy-to", mixedCopies)
		case name == mixedPriority:
			flags = append(flags, "--priority")
		}
		if name != mixedPlain && name != "plain.fifo" {
			dead := deadLetterQueue(name)
			create(dead)
			m.from = append(m.from, dead)
			receives[name] = 1 + r.IntN(4)
			flags = append(flags, "--dead-letter-queue", dead, "--dead-letter-max-receives", strconv.Itoa(receives[name]))
		}
		create(name, flags...)
		harness.CLI(m.t, m.n, "topic", "bind", mixedTopic, name)
	}
	m.checker = newMixedChecker(receives)
	m.checker.redrives, m.purges, m.deletes = chance(r, 30), chance(r, 30), m.kills == 0 && chance(r, 50)
}

// keysOf returns one key for each queue that a message should reach when it is sent to the given queues. The mixedPlain
// queue yields two keys, because the broker copies its messages to the mixedCopies queue.
func keysOf(group string, number int, queues ...string) (keys []mixedKey) {
	for _, queue := range queues {
		keys = append(keys, mixedKey{queue, group, number})
		if queue == mixedPlain {
			keys = append(keys, mixedKey{mixedCopies, group, number})
		}
	}
	return keys
}

// mixedClient is an SQS, STOMP or MQTT client in the workload. Each call to its step method performs one random
// operation.
type mixedClient interface {
	open() error
	step(r *rand.Rand) error
	// handleQueueDeleted checks whether err was caused by the deletion of a queue. If so, the client recovers.
	// Otherwise, the method returns err.
	handleQueueDeleted(err error) error
	close(r *rand.Rand) error
}

// mixedConn tracks the subscriptions of one STOMP or MQTT connection. When the connection closes, mixedConn tells the
// checker to allow redelivery of the messages that those subscriptions did not acknowledge.
type mixedConn struct {
	holders  []*mixedHolder
	mayClose bool // whether the broker may close the connection, which it does when it deletes a queue in use
}

// addHolder records that the connection has subscribed to a queue.
//
// If the queue is mixedTransient, an unexpected disconnect is no longer an error. That queue may be deleted at any
// time, which disconnects its subscribers.
func (c *mixedConn) addHolder(b *mixedChecker, queue string, holder *mixedHolder) {
	c.holders = append(c.holders, holder)
	c.uses(b, queue)
}

func (c *mixedConn) uses(b *mixedChecker, queue string) {
	if c.mayClose = c.mayClose || queue == mixedTransient; c.mayClose {
		c.ended(b)
	}
}

// ended tells the checker that from now on the broker may redeliver this connection's unacknowledged messages.
func (c *mixedConn) ended(b *mixedChecker) { b.ended(time.Now(), c.holders...) }

// drive runs random client operations until the round ends or a violation is found.
func (m *mixedTest) drive(c mixedClient, r *rand.Rand) {
	err := c.open()
	for err == nil && !m.stopping.Load() && m.checker.violationCount() == 0 {
		if err = c.step(r); err != nil && m.deletes {
			err = c.handleQueueDeleted(err)
		}
	}
	if err == nil {
		err = c.close(r)
	}
	m.recordError(err)
}

// recordError records a client error as a violation unless the broker was killed.
func (m *mixedTest) recordError(err error) {
	if err != nil && !m.killed.Load() {
		m.checker.errorf("%v", err)
	}
}

// url returns a queue's SQS URL.
func (m *mixedTest) url(queue string) string { return m.n.URL() + "/000000000000/" + queue }

// mixedConsumer is a background consumer. It stays subscribed to one queue until the workload has stopped and the queue
// is empty.
//
// It never polls. If the broker fails to push an available message, the queue never empties and the test fails.
type mixedConsumer interface {
	consume(r *rand.Rand, queue string) error
	close(r *rand.Rand) error
}

// runConsumer runs a background consumer on a queue until the round is done.
func (m *mixedTest) runConsumer(queue string, r *rand.Rand) {
	name := fmt.Sprint(queue, ".", m.restarts)
	var s mixedConsumer = &mixedSTOMP{mixedTest: m, name: "stomp-" + name}
	if chance(r, 40) {
		s = &mixedMQTT{mixedTest: m, name: "mqtt-" + name}
	}
	err := s.consume(r, queue)
	if err == nil {
		err = s.close(r)
	}
	m.recordError(err)
}

// drain waits until the background consumers have emptied all queues. They are slow, and the backlog grows with the
// number of kills, so drain waits for as long as they make progress.
func (m *mixedTest) drain(client *harness.SQSClient) {
	m.t.Helper()
	// No consumer drains the mixedTransient queue. Mark it as being purged, so that the checker does not report its
	// remaining messages as lost.
	m.checker.purging(mixedTransient)
	for left := math.MaxInt; left > 0 && m.checker.violationCount() == 0; {
		before := left
		if err := harness.Eventually(maxMixedStall, func() (bool, error) {
			time.Sleep(10 * time.Millisecond)
			left = m.backlog(client)
			return left < before || m.checker.violationCount() > 0, nil
		}); err != nil {
			m.checkEmpty(client, "despite an active consumer")
			return
		}
	}
}

// backlog returns the number of messages in all queues that have a background consumer.
func (m *mixedTest) backlog(client *harness.SQSClient) (total int) {
	for _, queue := range m.from {
		for name, value := range client.Attributes(m.t, m.url(queue)) {
			if strings.HasPrefix(name, "ApproximateNumberOfMessages") {
				n, err := strconv.Atoi(value)
				must(m.t, err)
				total += n
			}
		}
	}
	return total
}

// nonzeroCounts returns the queue's nonzero ApproximateNumberOfMessages* attributes.
func (m *mixedTest) nonzeroCounts(client *harness.SQSClient, queue string) (left []string) {
	for name, value := range client.Attributes(m.t, m.url(queue)) {
		if strings.HasPrefix(name, "ApproximateNumberOfMessages") && value != "0" {
			left = append(left, name+" "+value)
		}
	}
	return left
}

func (m *mixedTest) checkEmpty(client *harness.SQSClient, when string) {
	m.t.Helper()
	for _, queue := range m.from {
		if left := m.nonzeroCounts(client, queue); len(left) > 0 {
			m.t.Errorf("%s, queue %s is not empty: %s", when, queue, left)
		}
	}
}

// checkNoLeaks verifies that no messages, blocked receives or extra goroutines remain in the broker after all clients
// have disconnected.
func (m *mixedTest) checkNoLeaks(client *harness.SQSClient, before int) {
	m.t.Helper()
	m.checkEmpty(client, "after the drain")
	for _, queue := range m.from {
		if n, err := harness.Waiters(m.t, m.n, queue); err != nil || n > 0 {
			m.t.Errorf("%d receivers are still waiting on %s: %v", n, queue, err)
		}
	}
	now := 0
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		now = goroutines(m.t, m.n)
		return now <= before+maxIdleGoroutines, nil
	}); err != nil {
		_ = m.n.Cmd.Process.Signal(syscall.SIGQUIT) // dump goroutine stacks
		<-m.n.Exited
		m.t.Fatalf("goroutine leak: %d now, %d before the workload: %v\n%s", now, before, err, m.n.Log)
	}
}

// goroutines reads the broker's goroutine count from its metrics.
func goroutines(t *testing.T, n *harness.Node) int {
	t.Helper()
	_, body, err := harness.Get(t, "http://"+n.Admin+"/metrics")
	found := regexp.MustCompile(`(?m)^go_goroutines (\d+)$`).FindSubmatch(body)
	if err != nil || found == nil {
		t.Fatalf("/metrics lacks go_goroutines: %v", err)
	}
	count, _ := strconv.Atoi(string(found[1]))
	return count
}

// Names of the two attributes that each message has.
const (
	mixedName  = "name"
	mixedColor = "color"
)

// body returns a message body that holds the message's group and number, followed by filler bytes. The same arguments
// always give the same body.
func (m *mixedTest) body(group string, number int) string {
	return fmt.Sprintf("%s %d %s", group, number, strings.Repeat("x", number*7919%m.maxPadding))
}

// colorOf returns the "color" attribute of the message with the given number. STOMP selectors filter on it.
func colorOf(number int) string { return []string{"red", "green", "blue"}[number%3] }

// parseMessage reads the group and number from a received body. It marks the message as intact if the body and the
// "name" and "color" attributes all have the values that were sent.
func (m *mixedTest) parseMessage(queue, body, name, color string) mixedArrival {
	a := mixedArrival{queue: queue}
	group, rest, _ := strings.Cut(body, " ")
	number, _, _ := strings.Cut(rest, " ")
	a.group = group
	a.number, _ = strconv.Atoi(number)
	a.intact = body == m.body(a.group, a.number) && name == fmt.Sprint(group, number) && color == colorOf(a.number)
	return a
}

// chance returns true with the given probability, in percent.
func chance(r *rand.Rand, percent int) bool { return r.IntN(100) < percent }

func oneOf[T any](r *rand.Rand, all []T) T { return all[r.IntN(len(all))] }
