package limits

import (
	"cmp"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// connect opens a connection and logs in.
func (a *actor) connect(l listener, s session) (client, error) {
	conn, err := a.dial(l, hangTimeout)
	if err != nil {
		return nil, err
	}
	c, _, err := a.login(l, conn, s, func() time.Duration { return hangTimeout }, 0)
	if err == nil {
		err = c.sync()
	}
	if err != nil {
		a.release(conn)
	}
	return c, err
}

// heldBytes returns the size of the live heap and the goroutine stacks.
func (b *target) heldBytes(t *testing.T) (total int) {
	var profile []byte
	for range 3 { // pools are emptied, and stacks shrink, in several steps
		var err error
		profile, err = b.get("/debug/pprof/heap?gc=1&debug=1")
		must(t, err)
	}
	for _, match := range regexp.MustCompile(`# (?:HeapAlloc|Stack) = (\d+)`).FindAllSubmatch(profile, -1) {
		n, _ := strconv.Atoi(string(match[1]))
		total += n
	}
	return total
}

func (b *target) metric(t *testing.T, name string) int {
	values, err := b.metrics()
	must(t, err)
	return int(values[name])
}

// primaryAndStandby returns the two brokers of a cluster. For a standalone broker, both are b.
func (b *target) primaryAndStandby(t *testing.T) (primary, standby *target) {
	if len(b.others) == 0 {
		return b, b
	}
	other := *b
	other.Node = b.others[0]
	other.AwaitListeners(b.dir + "/b.json")
	if b.metric(t, "cluster_primary") == 1 {
		return b, &other
	}
	return &other, b
}

// TestConnectionCharges compares what a connection is charged with the memory that it holds, and logs both.
func TestConnectionCharges(t *testing.T) {
	soakOnly(t)
	in := install(t)
	for _, l := range listeners() {
		if l.driver.login != nil {
			t.Run(l.name, func(t *testing.T) { checkCharges(t, in.start(t, brokerOptions{memory: 2048}), l) })
		}
	}
	t.Run("relayed", func(t *testing.T) {
		checkCharges(t, in.start(t, brokerOptions{memory: 2048, setup: withCluster}), listenerNamed("mqtt_tls"))
	})
}

func checkCharges(t *testing.T, b *target, l listener) {
	const count = 600
	primary, entry := b.primaryAndStandby(t)
	nodes := map[*target]string{entry: "standby", primary: "primary"}
	a := newActor(entry.Listeners, writer)
	defer a.hangUp()
	for _, size := range []int{200, 20_000} {
		// The messages are not stored, so that only the connections hold memory.
		m := message{to: destination{kind: topicKind, name: "a/unread"}, body: strings.Repeat("x", size)}
		if l.driver.has&topics == 0 {
			m.to = destination{name: "a-missing"}
		}
		open := func(n int) {
			inParallel(t, n, 8, func(int) error {
				c, err := a.connect(l, session{})
				if err != nil {
					return err
				}
				c.send(m)
				if err := c.sync(); m.to.kind == topicKind {
					return err
				}
				return nil
			})
		}
		charges := func(n *target) int { return n.metric(t, "memory_client_bytes") }
		open(count / 10)
		before := map[*target][2]int{}
		for n := range nodes {
			before[n] = [2]int{n.heldBytes(t), charges(n)}
		}
		open(count)
		for n, role := range nodes {
			held, charged := (n.heldBytes(t)-before[n][0])/count, (charges(n)-before[n][1])/count
			t.Logf("%s, after a message of %d bytes: %d bytes held, %d charged", role, size, held, charged)
			if held > charged+charged/4 || held < charged/3 {
				t.Error("the charge does not match the memory")
			}
		}
	}
}

// inParallel calls f for 0 to n-1, with at most limit calls at a time.
func inParallel(t *testing.T, n, limit int, f func(int) error) {
	t.Helper()
	group, ctx := errgroup.WithContext(t.Context())
	group.SetLimit(limit)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		group.Go(func() error { return f(i) })
	}
	must(t, group.Wait())
}

func TestConnectionsWithoutALoginLeaveFilesFree(t *testing.T) {
	tier.Integration(t)
	b := install(t).start(t, brokerOptions{memory: 1024, setup: withFewFiles})
	for range 1500 {
		c, err := net.Dial("tcp", b.Listeners["mqtt"])
		must(t, err)
		defer c.Close()
	}
	bob := newActor(b.Listeners, victim)
	defer bob.hangUp()
	for _, name := range []string{"mqtt", "stomp"} {
		_, err := bob.connect(listenerNamed(name), session{})
		must(t, err)
	}
	if log := b.Log.String(); strings.Contains(log, "too many open files") {
		t.Errorf("the broker ran out of files:\n%s", log)
	}
}

func TestLoginIsRefusedIfTheConnectionDoesNotFit(t *testing.T) {
	tier.Integration(t)
	b := install(t).start(t, brokerOptions{memory: 128})
	a, bob := newActor(b.Listeners, writer), newActor(b.Listeners, victim)
	defer a.hangUp()
	defer bob.hangUp()
	// WebSockets fill the memory soonest. The other listeners use up the rest.
	for _, c := range [][2]string{
		{"mqtt_ws", "0x97"}, {"sqs", "OverLimit"}, {"amqp", "resource-limit-exceeded"}, {"openwire", "ResourceAllocation"}, {"stomp", "Quota exceeded"},
	} {
		var err error
		for err == nil {
			_, err = a.connect(listenerNamed(c[0]), session{})
		}
		if !strings.Contains(err.Error(), c[1]) {
			t.Errorf("%s: got %v, want %s", c[0], err, c[1])
		}
		_, err = bob.connect(listenerNamed(c[0]), session{})
		must(t, err)
	}
	if n := b.metric(t, "memory_evictions_total"); n != 0 {
		t.Errorf("the broker closed %d connections", n)
	}
}

// TestTLSDevicesAtScale connects one user's devices all at once, with the settings of "broker init".
func TestTLSDevicesAtScale(t *testing.T) {
	soakOnly(t)
	const devices = 12_000
	if spareSockets() < devices*3/2 {
		t.Skip("the test needs a limit of 20,000 open files")
	}
	in := install(t)
	t.Run("standalone", func(t *testing.T) {
		b := in.start(t, brokerOptions{memory: 1024, quotas: true})
		runDevices(t, b, devices, true)
		runDevices(t, in.startIn(t, b.dir, b.brokerOptions), devices, false)
	})
	t.Run("relayed", func(t *testing.T) {
		// The standby needs two sockets for each device, and their address gets only its share.
		runDevices(t, in.start(t, brokerOptions{memory: 1024, quotas: true, setup: withCluster}), min(devices, spareSockets()/3), true)
	})
}

// runDevices connects the devices, lets each send a message to another, and kills the broker.
func runDevices(t *testing.T, b *target, count int, subscribe bool) {
	primary, entry := b.primaryAndStandby(t)
	a, l := newActor(entry.Listeners, writer), listenerNamed("mqtt_tls")
	defer a.hangUp()
	defer primary.Kill()
	topic := func(i int) destination { return destination{kind: topicKind, name: fmt.Sprint("a/device/", i%count)} }
	devices, body := make([]client, count), a.run+strings.Repeat("x", 200)
	var retries atomic.Int64
	deadline := time.Now().Add(backgroundTimeout)
	inParallel(t, count, count, func(i int) (err error) {
		will := &message{to: destination{kind: topicKind, name: fmt.Sprint("a/status/", i)}, body: "offline"}
		for pause := time.Second; ; pause = min(2*pause, 16*time.Second) {
			devices[i], err = a.connect(l, session{id: fmt.Sprint("a-device-", i), persistent: true, will: will})
			if err == nil || strings.Contains(err.Error(), "0x97") || time.Now().After(deadline) {
				break
			}
			retries.Add(1) // a login can time out behind the others
			time.Sleep(pause)
		}
		if err == nil && subscribe {
			devices[i].subscribe(subscription{from: topic(i)})
			err = devices[i].sync()
		}
		return err
	})
	inParallel(t, count, count, func(i int) error {
		devices[i].send(message{to: topic(i + 1), body: body})
		err := devices[i].sync()
		devices[i].receive(body, acknowledge)
		return cmp.Or(err, devices[i].sync())
	})
	bob := newBystander(entry, l)
	defer bob.hangUp()
	must(t, bob.work())
	for n, role := range map[*target]string{entry: "standby", primary: "primary"} {
		usage, err := harness.ProcessMemory(n.PID())
		must(t, err)
		cpu, _ := harness.ProcessCPU(n.PID())
		t.Logf("%s: %d devices, %d retries, %d evictions, %d MiB charged, peak RSS %d MiB, CPU %v", role, count, retries.Load(),
			n.metric(t, "memory_evictions_total"), n.metric(t, "memory_client_bytes")>>20, usage.Peak>>20, cpu)
		if usage.Peak >= int64(b.memory)<<20 {
			t.Errorf("the %s exceeded its limit of %d MiB", role, b.memory)
		}
	}
}
