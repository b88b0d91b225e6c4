package limits

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// mixTimeout bounds a whole run. It only guards against hangs.
	mixTimeout = 6 * time.Minute
	// heldPolls is the number of polls, a second apart, after which messages that do not move count as held up. A queue
	// counts as busy for three seconds after an acknowledgement.
	heldPolls = 5
	// stallTimeout is how long a connection may make no progress while deliveries wait for memory.
	stallTimeout = time.Minute

	memoryWaitText  = "waiting for memory"
	stallWarning    = "closing slow consumer"
	overflowWarning = "slow consumer"
	evictionWarning = "clients have reached the memory limit"
)

// A mix is a set of publishers and consumers of one user. It runs until the fast consumers have everything, and at least
// for its duration. The other consumers are then released: they come back and speed up, to show that nothing was lost.
type mix struct {
	memory   int // MiB
	duration time.Duration
	flows    []flow // their consumers subscribe in this order
	crowded  bool   // deliveries themselves fill the client budget, so others may wait for memory
}

// A flow is a queue or a topic, with one publisher.
type flow struct {
	kind      destinationKind
	publisher string // a listener; STOMP if empty
	sizes     []int  // of the bodies, in rotation
	backlog   int    // messages that are sent before any consumer subscribes
	paced     int    // messages that are spread over the mix's duration
	consumers []consumer
}

// A behavior is what a consumer does until it is released.
type behavior string

const (
	fast   behavior = "fast"
	slow   behavior = "slow"   // has a slow link, or works on each message
	paused behavior = "paused" // reads nothing
	gone   behavior = "gone"   // reads nothing, and closes its socket halfway through
	frozen behavior = "frozen" // reads nothing, misses its heart-beats, and never comes back
)

type consumer struct {
	behavior       behavior
	listener       string
	standby        bool // connects through the standby
	durable        bool // a durable subscription or a persistent session
	auto           bool // ack:auto, QoS 0 or settled transfers; OpenWire and SQS have no such mode
	prefetch       int  // 0 for the default
	batch          int  // acknowledges only when it holds this many messages
	bytesPerSecond int
	work           time.Duration // per message
	replies        bool          // sends a result for each message
	heartBeats     bool
}

func (k consumer) protocol() string { return listenerNamed(k.listener).driver.name }

func (m mix) has(match func(consumer) bool) bool {
	return slices.ContainsFunc(m.flows, func(f flow) bool { return slices.ContainsFunc(f.consumers, match) })
}

// stalls reports whether the broker has to close paused consumers before others can continue.
func (m mix) stalls() bool {
	return m.crowded && m.has(func(k consumer) bool { return k.behavior == paused })
}

// A stream is a running flow.
type stream struct {
	flow
	to   destination
	text string // each body has a different part of it
	conn *mixConn

	mu     sync.Mutex
	sentAt []time.Time // by message index
}

const bodyOffsets = 1000

func (s *stream) content(i int) string {
	return s.text[i%bodyOffsets:][indexDigits:s.sizes[i%len(s.sizes)]]
}

func (s *stream) sent() []time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sentAt
}

// publish sends the next messages, and waits until the broker has accepted them.
func (s *stream) publish(count int) error {
	for n := range count {
		s.mu.Lock()
		i := len(s.sentAt)
		s.sentAt = append(s.sentAt, time.Now())
		s.mu.Unlock()
		s.conn.send(message{to: s.to, body: fmt.Sprintf("%0*d", indexDigits, i) + s.content(i)})
		if n == count-1 || len(s.conn.socket.unsent) > 64<<10 {
			if err := s.conn.sync(); err != nil {
				return fmt.Errorf("publishing message %d to %s: %w", i, s.to.name, err)
			}
		}
	}
	return nil
}

// A tally records what the consumers of one queue or subscription have received.
type tally struct {
	name   string
	stream *stream
	stored bool
	prompt bool // no slow consumer shares it

	// Only the polling goroutine uses these.
	polled, unexplainedPolls, idlePolls int
	inFlight                            int64 // at the latest poll
	movedAt                             time.Time

	mu          sync.Mutex
	seen        map[int]bool
	longestWait time.Duration // of a paced message
}

func (a *tally) add(body string) error {
	sent := a.stream.sent()
	i, err := strconv.Atoi(body[:min(len(body), indexDigits)])
	if err != nil || i >= len(sent) || body[indexDigits:] != a.stream.content(i) {
		return fmt.Errorf("%s received a body of %d bytes that was never sent: %.20q", a.name, len(body), body)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.seen[i] = true
	if i >= a.stream.backlog && i < a.stream.backlog+a.stream.paced {
		a.longestWait = max(a.longestWait, time.Since(sent[i]))
	}
	return nil
}

// excuse allows the messages that were sent so far to be lost.
func (a *tally) excuse() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i := range a.stream.sent() {
		a.seen[i] = true
	}
}

func (a *tally) received() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.seen)
}

// A member is a running consumer.
type member struct {
	consumer
	id         string
	tally      *tally
	disconnect error       // read it only after the run
	checked    atomic.Bool // since its release, it has found out whether it is connected
}

type mixRun struct {
	mix
	t          *testing.T
	ctx        context.Context
	released   chan struct{}
	goroutines sync.WaitGroup
	publishing atomic.Int64 // publishers that have not finished
	primary    *target
	standby    *harness.Node
	streams    []*stream
	tallies    []*tally
	members    []*member

	began                             time.Time
	metrics                           map[string]float64 // of the latest poll
	peakUsage                         float64            // as a fraction of the client budget
	explainNamedWait, statusNamedWait bool
}

func (m mix) run(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), mixTimeout)
	defer cancel()
	r := &mixRun{mix: m, t: t, ctx: ctx, released: make(chan struct{})}
	r.startBroker()
	defer func() {
		cancel()
		r.goroutines.Wait()
		r.checkDisconnects()
		r.report()
	}()
	for _, f := range m.flows {
		r.openStream(f)
	}
	r.began = time.Now()
	for _, s := range r.streams {
		r.startConsumers(s)
	}
	for _, s := range r.streams {
		r.startPublisher(s)
	}
	r.await("while the slow consumers are attached", func(a *tally) bool { return a.prompt })

	t.Logf("releasing the consumers after %v", time.Since(r.began).Round(time.Second))
	close(r.released)
	for _, s := range r.streams {
		must(t, s.publish(1)) // wakes the consumers that are waiting for a message
	}
	r.await("after all consumers have sped up", func(a *tally) bool { return a.prompt || a.stored })
	if m.stalls() && (!r.explainNamedWait || !r.statusNamedWait) {
		t.Errorf("the wait for memory was named by explain: %t, by status: %t", r.explainNamedWait, r.statusNamedWait)
	}
}

func (r *mixRun) startBroker() {
	o := brokerOptions{memory: r.memory}
	if r.has(func(k consumer) bool { return k.standby }) {
		o.setup = withCluster
	}
	if r.has(func(k consumer) bool { return k.heartBeats }) {
		o.idleTimeout = heartBeatInterval
	}
	r.primary = install(r.t).start(r.t, o)
	if o.setup != withCluster {
		return
	}
	r.standby = r.primary.others[0]
	r.standby.AwaitListeners(filepath.Join(r.primary.dir, "b.json"))
	var cluster struct{ Role string }
	r.get("cluster", &cluster)
	if cluster.Role != "primary" {
		r.primary.Node, r.standby = r.standby, r.primary.Node
	}
}

func (r *mixRun) get(path string, out any) {
	body, err := r.primary.get("/api/v1/" + path)
	must(r.t, err)
	must(r.t, json.Unmarshal(body, out))
}

func (r *mixRun) queue(name string) (q adminapi.Queue) {
	r.get("queues/"+name, &q)
	return q
}

// check reports an error, unless the end of the run has caused it.
func (r *mixRun) check(err error) {
	if err != nil && r.ctx.Err() == nil {
		r.t.Error(err)
	}
}

func (r *mixRun) isReleased() bool {
	select {
	case <-r.released:
		return true
	default:
		return false
	}
}

func (r *mixRun) awaitRelease() {
	select {
	case <-r.released:
	case <-r.ctx.Done():
	}
}

func (r *mixRun) openStream(f flow) {
	n := len(r.streams)
	s := &stream{flow: f, to: destination{f.kind, fmt.Sprint("a-", n)}}
	if f.kind == topicKind {
		s.to.name = fmt.Sprint("a/", n)
	}
	s.text = harness.RandomText(rand.New(rand.NewPCG(uint64(n), 0)), slices.Max(f.sizes)+bodyOffsets)
	var err error
	s.conn, err = r.dial(consumer{behavior: fast, listener: cmp.Or(f.publisher, "stomp")}, fmt.Sprint("publisher-", n))
	must(r.t, err)
	if f.kind == queueKind { // MQTT creates no queues
		c, _ := dialSlowLink(r.t, r.primary.Node, "sqs", session{})
		c.create(s.to)
		must(r.t, c.sync())
	}
	must(r.t, s.publish(f.backlog))
	r.streams = append(r.streams, s)
}

func (r *mixRun) startPublisher(s *stream) {
	r.publishing.Add(1)
	r.goroutines.Go(func() {
		defer r.publishing.Add(-1)
		end := time.Now().Add(r.duration)
		ticker := time.NewTicker(r.duration / time.Duration(s.paced+1)) // a late publisher sends no burst
		defer ticker.Stop()
		for range s.paced {
			<-ticker.C
			if err := s.publish(1); err != nil {
				r.check(err)
				return
			}
		}
		wait.For(r.ctx.Done(), time.Until(end))
	})
}

func (r *mixRun) startConsumers(s *stream) {
	var a *tally
	for _, k := range s.consumers {
		id := fmt.Sprintf("consumer-%03d", len(r.members))
		if a == nil || s.kind == topicKind {
			a = &tally{
				name: fmt.Sprintf("%s of %s %+v", id, s.to.name, k), stream: s, seen: map[int]bool{},
				stored: s.kind == queueKind || k.durable, prompt: true,
			}
			r.tallies = append(r.tallies, a)
		}
		if k.behavior != fast && k.behavior != frozen {
			a.prompt = false
		}
		m := &member{consumer: k, id: id, tally: a}
		r.members = append(r.members, m)
		c, err := r.subscribe(m)
		must(r.t, err)
		if k.behavior == frozen {
			must(r.t, harness.Eventually(hangTimeout, func() (bool, error) { return r.queue(s.to.name).Stats.InFlight > 0, nil }))
			continue
		}
		r.goroutines.Go(func() { r.runConsumer(m, c) })
	}
}

func (r *mixRun) subscribe(m *member) (*mixConn, error) {
	c, err := r.dial(m.consumer, m.id)
	if err == nil {
		c.attach(m.tally.stream.to, m.consumer)
		err = c.sync()
	}
	if err != nil {
		return nil, fmt.Errorf("%s %+v cannot subscribe: %w", m.id, m.consumer, err)
	}
	c.link.bytesPerSecond = m.bytesPerSecond
	return c, nil
}

func (r *mixRun) runConsumer(m *member, c *mixConn) {
	if m.behavior == gone {
		r.leave(m, c)
	} else if err := r.stay(m, c); r.ctx.Err() == nil {
		m.disconnect = err
	}
	_ = c.link.Close()
	r.awaitRelease()
	m.checked.Store(true)
	if !m.tally.stored {
		return
	}
	c, err := r.subscribe(m)
	if err == nil {
		err = fmt.Errorf("%s was disconnected after it came back: %w", m.id, r.consume(m, c, never))
	}
	r.check(err)
}

func never() bool { return false }

func (r *mixRun) leave(m *member, c *mixConn) {
	wait.For(r.ctx.Done(), r.duration/2)
	_ = c.link.Close()
	if m.auto && m.tally.stored {
		r.check(harness.Eventually(hangTimeout, func() (bool, error) {
			list, err := r.primary.get("/api/v1/connections?limit=1000")
			return !bytes.Contains(list, []byte(m.id)), err
		}))
		m.tally.excuse()
	}
}

// stay consumes until the connection ends, or until nothing more is expected of the consumer.
func (r *mixRun) stay(m *member, c *mixConn) error {
	if m.behavior == fast {
		return r.consume(m, c, never)
	}
	if m.behavior == paused {
		r.awaitRelease()
	}
	if err := r.consume(m, c, r.isReleased); err != nil {
		return err
	}
	// Buffered messages can hide a disconnect, but a round trip cannot.
	c.send(result())
	if err := c.sync(); err != nil || !m.tally.stored {
		return err
	}
	m.checked.Store(true)
	return r.consume(m, c, never)
}

func result() message { return message{to: destination{queueKind, "a-q"}, body: "result"} }

func (r *mixRun) consume(m *member, c *mixConn, done func() bool) error {
	var acks []func()
	for !done() {
		body, ack, err := c.next(m.consumer)
		if err != nil {
			return err
		}
		r.check(m.tally.add(body))
		if m.work > 0 {
			wait.For(r.released, m.work)
		}
		if m.replies {
			c.send(result())
		}
		acks = append(acks, ack)
		if len(acks) < m.batch {
			continue
		}
		for _, ack := range acks {
			ack()
		}
		acks = nil
		if err := c.socket.flush(); err != nil {
			return err
		}
	}
	return nil
}

// await polls until the publishers have finished, and the selected tallies have all their messages.
func (r *mixRun) await(phase string, selected func(*tally) bool) {
	timeout := hangTimeout
	if r.stalls() {
		timeout += 2 * stallTimeout
	}
	for _, a := range r.tallies {
		a.movedAt = time.Now()
	}
	for done := false; !done; {
		if !wait.For(r.ctx.Done(), time.Second) {
			r.t.Fatalf("a client hangs %s", phase)
		}
		done = r.publishing.Load() == 0
		if r.isReleased() {
			done = !slices.ContainsFunc(r.members, (*member).mayHideDisconnect)
		}
		r.pollMetrics()
		hangs := false
		for _, a := range r.tallies {
			if r.pollTally(a) || !selected(a) {
				continue
			}
			done = false
			if time.Since(a.movedAt) > timeout {
				hangs = true
				r.t.Errorf("%s has only %d of %d messages %s", a.name, a.received(), len(a.stream.sent()), phase)
			}
		}
		if hangs {
			r.t.FailNow()
		}
	}
}

// mayHideDisconnect reports whether a released consumer has yet to show that it is connected. A slow consumer of stored
// messages shows that by receiving them.
func (m *member) mayHideDisconnect() bool {
	lossy := m.behavior == slow && !m.tally.stored
	return (lossy || m.behavior == paused) && !m.checked.Load()
}

func (r *mixRun) pollMetrics() {
	var err error
	r.metrics, err = r.primary.metrics()
	must(r.t, err)
	r.peakUsage = max(r.peakUsage, r.metrics["memory_client_bytes"]/r.metrics["memory_client_budget_bytes"])
	if r.stalls() && r.metrics["client_slow_disconnects_total"] > 0 && time.Since(r.began) < stallTimeout {
		r.t.Fatalf("a consumer was closed after only %v", time.Since(r.began))
	}
}

// statusNamesWait reports whether "broker status" says that deliveries wait for memory.
func (r *mixRun) statusNamesWait() bool {
	cmd := exec.CommandContext(r.ctx, os.Getenv(harness.BrokerVariable), "status", "--admin", "http://"+r.primary.Admin)
	cmd.Env = append(os.Environ(), "BROKER_ADMIN_TOKEN="+abusePassword)
	out, err := cmd.Output()
	if len(out) == 0 { // a degraded broker also causes an error
		r.t.Fatalf("broker status: %v", err)
	}
	return bytes.Contains(out, []byte(memoryWaitText))
}

// pollTally checks what the broker says about messages that do not move, and reports whether all have arrived.
func (r *mixRun) pollTally(a *tally) (complete bool) {
	received := a.received()
	complete = received == len(a.stream.sent())
	if complete || received > a.polled {
		a.polled = received
		a.movedAt = time.Now()
		a.unexplainedPolls, a.idlePolls = 0, 0
		return complete
	}
	a.idlePolls++
	if a.prompt && a.idlePolls%heldPolls == 0 && r.statusNamesWait() {
		r.statusNamedWait = true
		if !r.crowded {
			r.t.Errorf("%s waits for memory, although deliveries do not fill it", a.name)
		}
	}
	if a.stream.kind != queueKind {
		return false
	}
	// A message counts as ready while it is committed, so a consumer that is still prefetching holds nothing up.
	stats := r.queue(a.stream.to.name).Stats
	if stats.Ready == 0 || stats.InFlight != a.inFlight {
		a.inFlight = stats.InFlight
		a.unexplainedPolls = 0
		return false
	}
	var x adminapi.Explanation
	r.get("queues/"+a.stream.to.name+"/explain", &x)
	if a.prompt && strings.Contains(fmt.Sprint(x.Findings), memoryWaitText) {
		r.explainNamedWait = true
	}
	// The broker cannot tell a slow SQS worker from one that polls rarely.
	pollsSlowly := func(k consumer) bool { return k.protocol() == "sqs" && k.behavior == slow }
	if x.Findings[0].Code != "ok" || slices.ContainsFunc(a.stream.consumers, pollsSlowly) {
		a.unexplainedPolls = 0
		return false
	}
	a.unexplainedPolls++
	if a.unexplainedPolls == heldPolls {
		r.t.Errorf("the messages for %s are held up, but explain says %q", a.name, x.Findings[0].Text)
	}
	return false
}

// checkDisconnects requires a valid reason and a warning for each connection that the broker has closed.
func (r *mixRun) checkDisconnects() {
	logged := func(warning string) bool { return strings.Contains(r.primary.Log.String(), warning) }
	evicted := r.metrics["memory_evictions_total"] > 0
	stalled := 0
	for _, m := range r.members {
		closesOnOverflow := !m.auto && !m.tally.stored
		switch {
		case m.disconnect == nil:
		case closesOnOverflow && m.behavior != fast:
			if !logged(overflowWarning) && !evicted {
				r.t.Errorf("%s %+v was disconnected without a warning: %v", m.id, m.consumer, m.disconnect)
			}
		case r.crowded && m.behavior == paused:
			stalled++
		default:
			r.t.Errorf("%s %+v was disconnected without a valid reason: %v", m.id, m.consumer, m.disconnect)
		}
	}
	counted := int(r.metrics["client_slow_disconnects_total"])
	if r.stalls() && (stalled == 0 || counted != stalled || !logged(stallWarning)) {
		r.t.Errorf("%d stalled consumers were closed and %d counted; warning logged: %t", stalled, counted, logged(stallWarning))
	}
	if evicted && !logged(evictionWarning) {
		r.t.Error("a client was evicted without a warning")
	}
}

func (r *mixRun) report() {
	var longest time.Duration
	for _, a := range r.tallies {
		if a.prompt {
			longest = max(longest, a.longestWait)
		}
	}
	usage, _ := harness.ProcessMemory(r.primary.PID())
	r.t.Logf("longest wait of a fast consumer %v, client budget %.0f%% full, peak RSS %d MiB, %v slow disconnects, %v evictions",
		longest.Round(time.Millisecond), 100*r.peakUsage, usage.Peak>>20,
		r.metrics["client_slow_disconnects_total"], r.metrics["memory_evictions_total"])
	if !r.t.Failed() {
		return
	}
	for _, s := range r.streams {
		r.t.Logf("%s: %.1000s", s.to.name, fmt.Sprintf("%+v", s.flow))
	}
	lines := regexp.MustCompile(`.*level=(WARN|ERROR).*`).FindAllString(r.primary.Log.String(), 20)
	r.t.Logf("log of the primary:\n%s", strings.Join(lines, "\n"))
}
