package cluster

import (
	"fmt"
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
)

// The shape of TestProtocolsShareQueues.
const (
	mixedRounds     = 3
	mixedRoundsSoak = 20
	mixedTime       = 1500 * time.Millisecond // of a round, before its queues are drained
	mixedTimeSoak   = 10 * time.Second
	mixedClients    = 4 // of each protocol
	maxMixedDrain   = time.Minute
	mixedSpare      = 40      // goroutines that may be left of those that served the clients: they wait for others
	mixedTopic      = "mix/+" // all queues are bound to it
)

// mixedTest is one broker, and what its clients were told.
type mixedTest struct {
	t       *testing.T
	n       *harness.Node
	args    []string
	kills   int // so many of its lives end with a kill; the last does not
	life    int
	book    *mixedBook
	from    []string // the queues to receive from
	to      []string // the queues to send to
	purges  bool
	deletes bool // mixedDoomed is there, sometimes
	// sizes is what bodies are smaller than. With large ones most messages are in
	// storage alone.
	sizes int

	over   atomic.Bool // clients leave
	killed atomic.Bool // it does not matter what happens to them
	done   atomic.Bool // those who stay leave, too
}

// TestProtocolsShareQueues has clients of all protocols do at random what they can
// with the same few queues, standard and FIFO, with dead-letter queues and without.
// What each is told has to fit what all others are; see mixedBook. The seed repeats
// what clients choose to do, not how that falls together.
func TestProtocolsShareQueues(t *testing.T) {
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

// TestKillWhileProtocolsShareQueues does the same with a broker that is killed again
// and again.
func TestKillWhileProtocolsShareQueues(t *testing.T) {
	kills := harness.DefaultKills
	if s := os.Getenv("LEASEMQ_KILLS"); s != "" {
		var err error
		if kills, err = strconv.Atoi(s); err != nil {
			t.Fatalf("LEASEMQ_KILLS: %v", err)
		}
	}
	m := &mixedTest{t: t, kills: kills}
	m.run(harness.NewRand(t))
	m.report()
}

// TestKillWhileProtocolsShareQueuesFindsLoss is the proof that the tests above can
// fail: a broker that answers before anything has left the process must be caught.
func TestKillWhileProtocolsShareQueuesFindsLoss(t *testing.T) {
	m := &mixedTest{t: t, kills: harness.UnsyncedKills, args: []string{"--sync", "never"}, sizes: 100}
	m.run(harness.NewRand(t))
	if len(m.book.violations) == 0 {
		t.Errorf("%d kills without fsync went unnoticed", m.kills)
	}
}

// run has a broker live as often as it is to, and drains it in the end.
func (m *mixedTest) run(r *rand.Rand) {
	if m.sizes == 0 {
		m.sizes = oneOf(r, []int{1000, 10_000, 50_000})
	}
	m.args = append(m.args, "--data", m.t.TempDir())
	m.n = harness.StartNode(m.t, m.args...)
	m.createQueues(r)
	if m.kills > 0 { // the queues are on disk, whatever is lost later
		m.n.Stop()
		m.n = harness.StartNode(m.t, m.args...)
	}
	for ; m.life < m.kills && m.book.troubles() == 0; m.life++ {
		m.live(r, harness.MinCrashRun+time.Duration(r.Int64N(int64(harness.MaxCrashRun))), func() {
			m.killed.Store(true)
			m.n.Kill()
		})
		m.book.crashed()
		m.n = harness.StartNode(m.t, m.args...)
	}
	before := goroutines(m.t, m.n)
	var client *harness.SQSClient
	m.live(r, time.Duration(harness.SoakOr(int(mixedTime), int(mixedTimeSoak))), func() {
		client = harness.DialSQS(m.t, m.n) // it has to ask for something soon
		m.drain(client)
	})
	m.n.RequireAlive()
	m.book.finish()
	m.t.Log(m.book.totals())
	if m.book.troubles() > 0 {
		return // what is left follows from that
	}
	m.wantQuiet(client, before)
	if code := m.n.Stop(); code != 0 {
		m.t.Errorf("exit code %d\n%s", code, m.n.Log)
	}
	for line := range strings.Lines(m.n.Log.String()) {
		// A client may be back before the broker knows that it was gone.
		fine := strings.Contains(line, "another connection took over the client identifier") ||
			m.deletes && strings.Contains(line, "cannot receive from the subscription's queue")
		if strings.Contains(line, "level=") && !fine {
			m.t.Errorf("the broker complains: %s", line)
		}
	}
	m.n = harness.StartNode(m.t, m.args...)
	m.wantEmpty(harness.DialSQS(m.t, m.n), "after a restart")
}

// live has clients use the broker for a while. Then it is ended, while some stay.
func (m *mixedTest) live(r *rand.Rand, span time.Duration, end func()) {
	m.over.Store(false)
	m.killed.Store(false)
	m.done.Store(false)
	var clients, stayers sync.WaitGroup
	for _, queue := range m.from {
		r := rand.New(rand.NewPCG(r.Uint64(), 2))
		stayers.Go(func() { m.stay(queue, r) })
	}
	for i := range mixedClients {
		name := fmt.Sprint(i, ".", m.life)
		for _, c := range []mixedClient{
			&mixedSQS{mixedTest: m, name: "sqs" + name}, &mixedSTOMP{mixedTest: m, name: "stomp" + name}, &mixedMQTT{mixedTest: m, name: "mqtt" + name},
		} {
			r := rand.New(rand.NewPCG(r.Uint64(), 1))
			clients.Go(func() { m.drive(c, r) })
		}
	}
	time.Sleep(span)
	if m.life == m.kills {
		m.over.Store(true)
		clients.Wait()
	}
	end()
	m.over.Store(true)
	m.done.Store(true)
	clients.Wait()
	stayers.Wait()
}

// report tells what was wrong.
func (m *mixedTest) report() {
	m.t.Helper()
	for i, v := range m.book.violations {
		if i == harness.MaxViolations {
			m.t.Errorf("and %d more", len(m.book.violations)-i)
			return
		}
		m.t.Error(v)
	}
}

// Queues of TestProtocolsShareQueues.
const (
	mixedPlain  = "plain"
	mixedRanked = "ranked"
	mixedCopies = "copies" // gets a copy of what is sent to mixedPlain, and nothing else
	mixedDoomed = "doomed" // is deleted again and again
)

// createQueues makes a queue of each kind, and some with a dead-letter queue. What else
// can be set is left to chance.
func (m *mixedTest) createQueues(r *rand.Rand) {
	m.t.Helper()
	m.to = []string{mixedPlain, "plain.fifo", "limited", "limited.fifo", mixedRanked}
	m.from = append(slices.Clone(m.to), mixedCopies)
	receives := make(map[string]int)
	create := func(name string, flags ...string) {
		harness.CLI(m.t, m.n, append([]string{"queue", "create", name, "--visibility-timeout", "1s"}, flags...)...)
	}
	create(mixedCopies)
	for _, name := range m.to {
		var flags []string
		chance := func(percent int, more ...string) {
			if some(r, percent) {
				flags = append(flags, more...)
			}
		}
		chance(30, "--marks", "sync")
		chance(10, "--delay", "1s")
		switch {
		case isFIFO(name):
			chance(50, "--dedup-scope", "group")
		case name == mixedPlain:
			flags = append(flags, "--copy-to", mixedCopies)
		case name == mixedRanked:
			flags = append(flags, "--kind", "priority")
		}
		if name != mixedPlain && name != "plain.fifo" {
			dead := deadQueue(name)
			create(dead)
			m.from = append(m.from, dead)
			receives[name] = 1 + r.IntN(4)
			flags = append(flags, "--dead-letter-queue", dead, "--max-receives", strconv.Itoa(receives[name]))
		}
		create(name, flags...)
		harness.CLI(m.t, m.n, "topic", "bind", mixedTopic, name)
	}
	m.book = newMixedBook(receives)
	m.book.moves, m.purges, m.deletes = some(r, 30), some(r, 30), m.kills == 0 && some(r, 50)
}

// keysOf returns what a message becomes that is sent to queues, not by a topic.
func keysOf(group string, number int, queues ...string) (keys []mixedKey) {
	for _, queue := range queues {
		keys = append(keys, mixedKey{queue, group, number})
		if queue == mixedPlain {
			keys = append(keys, mixedKey{mixedCopies, group, number})
		}
	}
	return keys
}

// mixedClient does one thing after the other.
type mixedClient interface {
	open() error
	step(r *rand.Rand) error
	// again goes on after an error that comes of the deletion of a queue, or returns it.
	again(err error) error
	close(r *rand.Rand) error
}

// mixedConn is what a client's connection is given messages by.
type mixedConn struct {
	holders []*mixedHolder
	frail   bool // the broker may end it at any time, and give what it has to others
}

// holds books who is given messages of a queue from now on. A connection ends with a
// queue that it uses.
func (c *mixedConn) holds(b *mixedBook, queue string, by *mixedHolder) {
	c.holders = append(c.holders, by)
	c.uses(b, queue)
}

func (c *mixedConn) uses(b *mixedBook, queue string) {
	if c.frail = c.frail || queue == mixedDoomed; c.frail {
		c.ended(b)
	}
}

// ended books that the broker may have given to others what the connection has.
func (c *mixedConn) ended(b *mixedBook) { b.ended(time.Now(), c.holders...) }

// drive has a client do what it likes until the time is over, or something is wrong.
func (m *mixedTest) drive(c mixedClient, r *rand.Rand) {
	err := c.open()
	for err == nil && !m.over.Load() && m.book.troubles() == 0 {
		if err = c.step(r); err != nil && m.deletes {
			err = c.again(err)
		}
	}
	if err == nil {
		err = c.close(r)
	}
	m.judge(err)
}

// judge books an error of a client, unless the broker was killed.
func (m *mixedTest) judge(err error) {
	if err != nil && !m.killed.Load() {
		m.book.trouble("%v", err)
	}
}

// url is the URL of a queue.
func (m *mixedTest) url(queue string) string { return m.n.URL() + "/000000000000/" + queue }

// mixedStayer consumes one queue from before the others come until they have left
// and all is done: it waits for messages, and nothing but the broker tells it of them.
type mixedStayer interface {
	stay(r *rand.Rand, queue string) error
	close(r *rand.Rand) error
}

// stay has a queue consumed until all is done.
func (m *mixedTest) stay(queue string, r *rand.Rand) {
	name := fmt.Sprint(queue, ".", m.life)
	var s mixedStayer = &mixedSTOMP{mixedTest: m, name: "stomp-" + name}
	if some(r, 40) {
		s = &mixedMQTT{mixedTest: m, name: "mqtt-" + name}
	}
	err := s.stay(r, queue)
	if err == nil {
		err = s.close(r)
	}
	m.judge(err)
}

// drain waits until those who stay have taken all.
func (m *mixedTest) drain(client *harness.SQSClient) {
	m.t.Helper()
	m.book.purging(mixedDoomed) // nobody stays there
	err := harness.Eventually(maxMixedDrain, func() (bool, error) {
		time.Sleep(10 * time.Millisecond)
		empty := !slices.ContainsFunc(m.from, func(queue string) bool { return len(m.left(client, queue)) > 0 })
		return empty || m.book.troubles() > 0, nil
	})
	if err != nil {
		m.wantEmpty(client, "though somebody consumes it")
	}
}

// left tells which counters of a queue are not 0.
func (m *mixedTest) left(client *harness.SQSClient, queue string) (left []string) {
	for name, value := range client.Attributes(m.t, m.url(queue)) {
		if strings.HasPrefix(name, "ApproximateNumberOfMessages") && value != "0" {
			left = append(left, name+" "+value)
		}
	}
	return left
}

func (m *mixedTest) wantEmpty(client *harness.SQSClient, when string) {
	m.t.Helper()
	for _, queue := range m.from {
		if left := m.left(client, queue); len(left) > 0 {
			m.t.Errorf("%s, %s has %s", when, queue, left)
		}
	}
}

// wantQuiet wants that nothing is left in the broker of clients that have gone.
func (m *mixedTest) wantQuiet(client *harness.SQSClient, before int) {
	m.t.Helper()
	m.wantEmpty(client, "after the drain")
	for _, queue := range m.from {
		if n, err := harness.Waiters(m.t, m.n, queue); err != nil || n > 0 {
			m.t.Errorf("%d receives wait at %s: %v", n, queue, err)
		}
	}
	now := 0
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		now = goroutines(m.t, m.n)
		return now <= before+mixedSpare, nil
	}); err != nil {
		_ = m.n.Cmd.Process.Signal(syscall.SIGQUIT) // has it tell what they do
		<-m.n.Exited
		m.t.Fatalf("%d goroutines are left, %d were there before: %v\n%s", now, before, err, m.n.Log)
	}
}

// goroutines asks a broker how many it has.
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
	mixedName   = "name"
	mixedColour = "colour"
)

// body is the body of a message: its group and number, and then as much as sizes allow.
func (m *mixedTest) body(group string, number int) string {
	return fmt.Sprintf("%s %d %s", group, number, strings.Repeat("x", number*7919%m.sizes))
}

// colourOf is what selectors select by.
func colourOf(number int) string { return []string{"red", "green", "blue"}[number%3] }

// read reads what a body says. The name and colour are those that came with it.
func (m *mixedTest) read(queue, body, name, colour string) mixedArrival {
	a := mixedArrival{queue: queue}
	group, rest, _ := strings.Cut(body, " ")
	number, _, _ := strings.Cut(rest, " ")
	a.group = group
	a.number, _ = strconv.Atoi(number)
	a.whole = body == m.body(a.group, a.number) && name == fmt.Sprint(group, number) && colour == colourOf(a.number)
	return a
}

// some returns whether something of that chance, in percent, happens.
func some(r *rand.Rand, percent int) bool { return r.IntN(100) < percent }

func oneOf[T any](r *rand.Rand, all []T) T { return all[r.IntN(len(all))] }
