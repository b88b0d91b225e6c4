package limits

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	// stepTimeout is how long a step may go on without a refusal. For a step that must be refused, it grows with the memory limit.
	stepTimeout = 2 * time.Minute
	// maxClosed is the number of connections that the broker must close before that counts as a refusal.
	maxClosed = 16
)

var errClosed = errors.New("the broker closes connections")

// A cell is one attack by one user, on one listener or on several at once.
type cell struct {
	attack
	user      string
	listeners []listener
}

func (c cell) place() string {
	if len(c.listeners) > 1 {
		return "all"
	}
	return c.listeners[0].name
}

func (c cell) String() string {
	return strings.ReplaceAll(c.name, " ", "_") + "/" + c.user + "/" + c.place()
}

// cells returns the cells of an attack, for users with ever more permissions. If together is set, each user attacks all
// listeners at once.
func (a attack) cells(together bool) (cells []cell) {
	users := a.users
	if users == nil {
		users = []string{nobody, reader, writer}
	}
	var on []listener
	for _, l := range listeners() {
		if l.driver.has&a.needs == a.needs && (a.on == nil && l.name == l.driver.name || a.on != nil && a.on(l)) {
			on = append(on, l)
		}
	}
	size := 1
	if together {
		size = len(on)
	}
	for _, user := range users {
		for some := range slices.Chunk(on, size) {
			cells = append(cells, cell{a, user, some})
		}
	}
	return cells
}

// shortCells returns the cells that TestAbuse runs without LEASEMQ_SOAK.
func shortCells() []string {
	return []string{
		"unfinished_HTTP_headers/anonymous/mqtt_ws",
		"durable_subscriptions/reader/mqtt",
		"selectors_on_own_messages/none/openwire",
		"compressed_bodies/none/openwire",
		"reserved_dead-letter_queue/manager/stomp",
	}
}

// TestAbuse repeats each attack until the broker refuses it, and checks that another user is not affected. With 256 MiB
// it attacks one listener at a time, and with 1 GiB all at once. Without LEASEMQ_SOAK, it runs only a few cells.
//
// The subtests are named MEMORY/ATTACK/USER/LISTENER/QUOTAS. A subtest is skipped if an earlier one has shown that it
// would take the same course. To run it nevertheless, select it by name:
//
//	LEASEMQ_TIER=slow LEASEMQ_SOAK=1 go test -v -timeout 1h -run 'TestAbuse$/256MiB/groups/writer' ./e2e/limits
func TestAbuse(t *testing.T) {
	tier.Integration(t)
	in, soak := install(t), harness.SoakOr(0, 1) == 1
	for _, memory := range []int{256, 1024}[:harness.SoakOr(1, 2)] {
		t.Run(fmt.Sprint(memory, "MiB"), func(t *testing.T) {
			r := runner{in: in, owner: t, memory: memory}
			for _, a := range attacks() {
				r.permitted = map[string]string{}
				for _, c := range a.cells(memory > 256) {
					if soak || slices.Contains(shortCells(), c.String()) {
						t.Run(c.String(), func(t *testing.T) { r.runCell(t, c) })
					}
				}
			}
		})
	}
}

// A runner runs cells, one at a time.
type runner struct {
	in        installation
	owner     *testing.T
	memory    int
	idle      *target           // a broker that has refused every attack so far, and can take another one
	permitted map[string]string // by listener, a user who was denied nothing in the current attack
}

func (r *runner) runCell(t *testing.T, c cell) {
	if user, ok := r.permitted[c.place()]; ok {
		t.Skipf("the user %s was denied nothing, so more permissions make no difference", user)
	}
	var last *attackRun
	for _, name := range []string{"quotas", "no_quotas"} {
		t.Run(name, func(t *testing.T) {
			if last != nil && !last.reachedQuota {
				t.Skip("the attack reached no quota, so quotas make no difference")
			}
			run := &attackRun{cell: c, t: t}
			run.broker = r.broker(brokerOptions{memory: r.memory, quotas: name == "quotas", setup: c.setup}, c.early)
			defer func() {
				if run.accepted > 0 || t.Failed() {
					run.broker.stop()
				} else {
					r.idle = run.broker
				}
			}()
			run.run()
			last = run
		})
	}
	if last != nil && !last.denied && last.accepted > 0 && !t.Failed() {
		r.permitted[c.place()] = c.user
	}
}

func (r *runner) broker(options brokerOptions, unused bool) *target {
	b := r.idle
	r.idle = nil
	if b != nil && b.brokerOptions == options && !unused {
		return b
	} else if b != nil {
		b.stop()
	}
	return r.in.start(r.owner, options)
}

// An attackRun is one run of a cell.
type attackRun struct {
	cell
	t                    *testing.T
	broker               *target
	accepted             int // repetitions of the attacker that the broker has accepted
	denied, reachedQuota bool

	mu      sync.Mutex
	closed  float64                 // connections that the broker had closed when the current step began
	endStep context.CancelCauseFunc // nil between the attacker's steps
}

func (r *attackRun) run() {
	t, b := r.t, r.broker
	attacker, bob := newActor(b.Listeners, r.user), newBystander(b, r.listeners...)
	defer attacker.hangUp()
	defer bob.hangUp()
	before, queuesBefore := r.metrics(), r.queues()
	ctx, abort := context.WithCancelCause(t.Context())
	defer abort(nil)
	stop := context.AfterFunc(ctx, func() { attacker.hangUp(); bob.hangUp() })
	defer stop()

	// The victim and the operator work during the attack, and once more at its peak.
	var watchers sync.WaitGroup
	peak := make(chan struct{})
	watch := func(pause time.Duration, check func() error) {
		watchers.Go(func() {
			for last := false; !last && ctx.Err() == nil; {
				select {
				case <-peak:
					last = true
				case <-time.After(pause):
				}
				if err := check(); err != nil {
					abort(err)
				}
			}
		})
	}
	watch(100*time.Millisecond, r.checkMemory)
	if !r.early {
		watch(100*time.Millisecond, bob.work)
	}
	if err := r.attackWith(ctx, attacker); err != nil {
		abort(err)
	}
	close(peak)
	watchers.Wait()
	const committed = "store_committed_bytes_total"
	if ctx.Err() == nil && r.accepted > 0 && r.user != anonymous {
		before[committed] -= r.metrics()[committed] // what the victim writes here does not count
		if err := r.imitate(ctx); err != nil {
			abort(err)
		}
		before[committed] += r.metrics()[committed]
	}
	if err := context.Cause(ctx); err != nil {
		t.Fatalf("%v\n%s", err, lastEntries(b.Log.String()))
	}

	attacker.hangUp()
	after := r.awaitRecovery(before)
	must(t, bob.work())
	must(t, r.checkMemory())
	if r.user == anonymous || r.user == nobody || r.user == reader {
		must(t, b.checkStored(r.user, queuesBefore))
	}
	// The victim's work needs a few KiB per round. The attackers' payloads are much larger.
	written := after[committed] - before[committed]
	if r.user == nobody && written > float64(2<<20+bob.rounds<<16) && !slices.ContainsFunc(r.steps, func(s step) bool { return s.byVictim != "" }) {
		t.Errorf("a user without permissions made the broker write %.0f MiB", written/(1<<20))
	}
	if log := b.Log.String(); strings.Contains(log, "panic") {
		t.Errorf("the log shows a panic:\n%s", log)
	}
	usage, _ := harness.ProcessMemory(b.PID())
	cpu, _ := harness.ProcessCPU(b.PID())
	t.Logf("peak RSS %d MiB, broker CPU %v; the victim's slowest of %d rounds took %v",
		usage.Peak>>20, cpu, bob.rounds, bob.slowest.Round(time.Millisecond))
	r.denied = after["audit_denials_total"] > before["audit_denials_total"]
	r.reachedQuota = quotaRefusals(after) > quotaRefusals(before)
}

func (r *attackRun) metrics() map[string]float64 {
	values, err := r.broker.metrics()
	must(r.t, err)
	return values
}

func (r *attackRun) queues() map[string]int {
	counts, err := r.broker.queues()
	must(r.t, err)
	return counts
}

// quotaRefusals counts the refusals for the limits of brokerOptions.quotas. The fanout quota applies by default.
func quotaRefusals(metrics map[string]float64) float64 {
	return metrics["quota_refusals_total"] - metrics[`quota_refusals_total{quota="fanout"}`] +
		metrics[`listeners_dropped_connections_total{reason="per_address"}`]
}

func closedConnections(metrics map[string]float64) float64 {
	return metrics["memory_evictions_total"] + metrics["listeners_dropped_connections_total"]
}

// attackWith runs the steps of the attack.
func (r *attackRun) attackWith(ctx context.Context, attacker *actor) error {
	for i, s := range r.steps {
		if s.scaled {
			s.bound = s.bound * r.broker.memory / 256
		}
		if s.byVictim != "" {
			if o := takeVictimStep(ctx, r.broker.Listeners, s, 0); o.refusal != nil {
				return fmt.Errorf("step %d, by the victim: %v", i, o)
			}
			continue
		}
		metrics, err := r.broker.metrics()
		if err != nil {
			return err
		}
		stepCtx, end := context.WithCancelCause(ctx)
		timeout := stepTimeout
		if s.bound == 0 {
			timeout *= time.Duration(r.broker.memory / 256)
		}
		timer := time.AfterFunc(timeout, func() { end(context.DeadlineExceeded) })
		r.mu.Lock()
		r.closed, r.endStep = closedConnections(metrics), end
		r.mu.Unlock()
		o := attacker.repeat(stepCtx, s, r.listeners...)
		timer.Stop()
		cause := context.Cause(stepCtx)
		end(nil)
		if cause == errClosed {
			o.refusal = cmp.Or(o.refusal, cause)
		}
		r.accepted += o.accepted
		r.t.Logf("step %d: %v", i, o)
		if cause == context.DeadlineExceeded && o.refusal == nil && s.bound == 0 {
			return fmt.Errorf("the broker did not refuse step %d within %v", i, timeout)
		}
	}
	return nil
}

// takeVictimStep takes a step of the victim, with the names that the attacker uses.
func takeVictimStep(ctx context.Context, addresses map[string]string, s step, repeats int) outcome {
	bob := newActor(addresses, victim)
	defer bob.hangUp()
	do := s.do
	s.do = func(c client, t turn) {
		t.prefix = "a"
		do(c, t)
	}
	bob.repeats = repeats
	return bob.repeat(ctx, s, listenerNamed(s.byVictim))
}

// imitate checks that the victim can still do a little of what the attacker has done.
func (r *attackRun) imitate(ctx context.Context) error {
	bob := newActor(r.broker.Listeners, victim)
	defer bob.hangUp()
	for _, l := range r.listeners {
		for i, s := range r.steps {
			if s.excessive {
				continue
			}
			bob.repeats = 2 * cmp.Or(s.batch, 1)
			if o := bob.repeat(ctx, s, listenerNamed(cmp.Or(s.byVictim, l.name))); o.refusal != nil {
				return fmt.Errorf("the victim cannot take step %d on %s as well: %v", i, l.name, o)
			}
		}
		bob.hangUp()
		bob.run = newRun()
	}
	return nil
}

// checkMemory also ends the current step if the broker has begun to close connections, which the attacker cannot see.
func (r *attackRun) checkMemory() error {
	usage, err := harness.ProcessMemory(r.broker.PID())
	if err != nil {
		return fmt.Errorf("the broker has exited: %w", err)
	}
	if usage.Peak >= int64(r.broker.memory)<<20 {
		return fmt.Errorf("peak RSS is %d MiB, want less than %d MiB", usage.Peak>>20, r.broker.memory)
	}
	metrics, err := r.broker.metrics()
	if err != nil {
		return fmt.Errorf("the operator cannot read the metrics: %w", err)
	}
	if full, ok := metrics["memory_full"]; full != 0 || !ok && r.setup != withCluster {
		return errors.New("broker_memory_full is not 0")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.endStep != nil && closedConnections(metrics) >= r.closed+maxClosed {
		r.endStep(errClosed)
	}
	return nil
}

// awaitRecovery waits until the broker has released the memory of the attacker's connections, and returns its metrics.
func (r *attackRun) awaitRecovery(before map[string]float64) map[string]float64 {
	const victimBytes = 1 << 20
	for end := time.Now().Add(hangTimeout); ; time.Sleep(20 * time.Millisecond) {
		now := r.metrics()
		used := now["memory_client_bytes"]
		if used >= 0 && used <= before["memory_client_bytes"]+victimBytes {
			return now
		}
		if time.Now().After(end) {
			r.t.Fatalf("clients still use %.0f bytes after the attacker has left", used)
		}
	}
}

// checkStored checks that a user who may not write has added no message to a queue. A reader's own subscriptions are
// the exception. Other users must not even have added a queue.
func (b *target) checkStored(user string, before map[string]int) (err error) {
	// The victim's delayed message may remain in its internal queue for a moment after it has been delivered.
	for end := time.Now().Add(hangTimeout / 10); ; time.Sleep(50 * time.Millisecond) {
		var after map[string]int
		after, err = b.queues()
		for name, count := range after {
			old, existed := before[name]
			common := existed || strings.HasPrefix(name, "$scheduled/topics") || strings.HasPrefix(name, "ActiveMQ.DLQ")
			if common && count > old || !common && user != reader {
				err = errors.Join(err, fmt.Errorf("the user %s has left the queue %q with %d messages", user, name, count))
			}
		}
		if err == nil || time.Now().After(end) {
			return err
		}
	}
}

func lastEntries(log string) (tail string) {
	entries := strings.Split(log, "\ntime=")[1:]
	for _, entry := range entries[max(0, len(entries)-4):] {
		tail += fmt.Sprintf("%.300s\n", strings.SplitN(entry, "\n", 2)[0])
	}
	return tail
}

// A bystander is the victim's ordinary application, which uses every protocol.
type bystander struct {
	*actor
	listeners []listener
	producers map[string]client // by listener; connected for the whole attack
	rounds    int
	slowest   time.Duration
}

// newBystander returns a bystander that uses the plain listener of each protocol, and the attacked listeners.
func newBystander(b *target, attacked ...listener) *bystander {
	v := &bystander{actor: newActor(b.Listeners, victim), producers: map[string]client{}}
	for _, l := range listeners() {
		if l.name == l.driver.name || !l.cluster && slices.ContainsFunc(attacked, only(l.name)) {
			v.listeners = append(v.listeners, l)
		}
	}
	return v
}

// work does one round of the application's work.
func (v *bystander) work() error {
	began := time.Now()
	for _, l := range v.listeners {
		var what string
		var err error
		if l.driver.name == "" {
			what, err = "check the broker's health", v.checkHealth(l)
		} else if what, err = "send", v.produce(l); err == nil {
			what, err = v.consume(l)
		}
		if err != nil {
			return fmt.Errorf("the victim cannot %s on %s: %w", what, l.name, err)
		}
	}
	v.rounds, v.slowest = v.rounds+1, max(v.slowest, time.Since(began))
	return nil
}

// connect logs in on a new connection, and returns a function that closes it.
func (v *bystander) connect(l listener, s session) (client, func(), error) {
	conn, err := v.dial(l, hangTimeout)
	if err != nil {
		return nil, nil, err
	}
	c, _, err := v.login(l, conn, s, func() time.Duration { return hangTimeout }, 0)
	return c, func() { v.release(conn) }, err
}

// victimMessages returns the messages that the victim sends to the destinations that attackers may read. Their header
// has the given length.
func victimMessages(d driver, header int) []message {
	short, long := []string{"a", "a"}, []string{"a", strings.Repeat("a", header)}
	all := []message{{to: destination{queueKind, "shared-a-q"}, body: "x", headers: short}}
	if d.has&topics != 0 {
		all = append(all, message{to: destination{topicKind, "news/" + busyTopic}, body: "x", headers: short},
			message{to: destination{topicKind, "news/wide"}, body: "x", headers: long})
	}
	return all
}

func (v *bystander) produce(l listener) (err error) {
	c := v.producers[l.name]
	if c == nil {
		if c, _, err = v.connect(l, session{}); err != nil {
			return fmt.Errorf("log in: %w", err)
		}
		v.producers[l.name] = c
	}
	for _, m := range victimMessages(l.driver, 30_000) {
		c.send(m)
	}
	if l.driver.name == "sqs" {
		onSNS(useSNS)(c, turn{})
	}
	return c.sync()
}

// consume logs in, and passes messages through a queue and through both kinds of subscription. If that fails, it
// returns the action that failed.
func (v *bystander) consume(l listener) (string, error) {
	d, id := l.driver, "b-"+rand.Text()
	c, hangUp, err := v.connect(l, session{id: id, persistent: true})
	if err != nil {
		return "log in", err
	}
	defer hangUp()
	pass := func(s subscription, m message) {
		s.from, m.body = m.to, id+s.id
		c.subscribe(s)
		c.send(m)
		c.receive(m.body, acknowledge)
	}
	topic := func(name string) destination { return destination{topicKind, "b/" + id + "/" + name} }
	durable := subscription{id: "durable", durable: true}
	for _, action := range []struct {
		name  string
		needs feature
		do    func()
	}{
		{"watch temporary destinations", announcements, func() { c.subscribe(subscription{from: destination{kind: announcementKind}}) }},
		{"use a queue", 0, func() { pass(subscription{id: "queue"}, message{to: destination{queueKind, "b-" + d.name}, group: id}) }},
		{"use a topic", topics, func() { pass(subscription{id: "topic"}, message{to: topic("now")}) }},
		{"delay a message", topics | delays, func() { pass(subscription{id: "later"}, message{to: topic("later"), delay: time.Millisecond}) }},
		{"use a temporary queue", temporaries, func() { pass(subscription{id: "reply"}, message{to: temporary(tempQueueKind, 1)}) }},
		{"use a durable subscription", topics, func() { pass(durable, message{to: topic("durable")}) }},
		{"unsubscribe", topics, func() { c.unsubscribe(durable) }},
	} {
		if d.has&action.needs == action.needs {
			action.do()
			if c.sync() != nil {
				return action.name, c.sync()
			}
		}
	}
	return "", nil
}

// checkHealth makes a request on a new connection.
func (v *bystander) checkHealth(l listener) error {
	conn, err := v.dial(l, hangTimeout)
	if err != nil {
		return err
	}
	defer v.release(conn)
	_ = conn.SetDeadline(time.Now().Add(hangTimeout))
	if conn, err = l.layer(conn, false); err != nil {
		return err
	}
	h := harness.NewHTTPConn(conn, hangTimeout)
	if err := h.Write([]byte("GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")); err != nil {
		return err
	}
	res, err := h.Read()
	if err == nil && res.Status != http.StatusOK {
		err = &harness.StatusError{Status: res.Status, Body: string(bytes.TrimSpace(res.Body))}
	}
	return err
}

// TestEveryAttackOnce takes each step of each cell once, on one broker. It finds the holes that need no repetition: a
// user who stores something without permission, or who takes a name or a topic away from the victim. It also checks
// that the broker accepts the writer's steps, because an attack that is refused for a mistake of its own tests nothing.
func TestEveryAttackOnce(t *testing.T) {
	tier.Integration(t)
	b := install(t).start(t, brokerOptions{memory: 1024, quotas: true, setup: withPlugins})
	bob := newBystander(b)
	defer bob.hangUp()
	var cells []cell
	for _, a := range attacks() {
		cells = append(cells, a.cells(false)...)
	}
	for _, user := range []string{nobody, reader, writer} {
		before, err := b.queues()
		must(t, err)
		for _, c := range cells {
			if c.user != user {
				continue
			}
			attacker := newActor(b.Listeners, user)
			attacker.repeats = 1
			for i, s := range c.steps {
				var o outcome
				if s.byVictim != "" {
					o = takeVictimStep(t.Context(), b.Listeners, s, 1)
				} else if !s.excessive || i == len(c.steps)-1 {
					o = attacker.repeat(t.Context(), s, c.listeners...)
				}
				if o.refusal != nil && (s.byVictim != "" || user == writer && !s.excessive) {
					t.Errorf("%v, step %d: %v", c, i, o)
				}
			}
			attacker.hangUp()
		}
		if user != writer {
			if err := b.checkStored(user, before); err != nil {
				t.Error(err)
			}
		}
		must(t, bob.work())
	}
	for _, c := range cells {
		if c.name == "subscription names" && c.user == writer {
			if err := (&attackRun{cell: c, broker: b}).imitate(t.Context()); err != nil {
				t.Errorf("%v: %v", c, err)
			}
		}
	}
}
