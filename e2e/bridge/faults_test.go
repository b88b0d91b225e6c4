//go:build unix

package bridge

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/bridge"
)

const (
	faultWindow   = 50
	faultMessages = 2500 // per route and fault
	faultGroups   = 40
	// faultDelay keeps messages and confirmations in transit, and limits a link to 500 messages per second.
	faultDelay = 100 * time.Millisecond
)

// route is a link between two clusters. Its queues and its topic have the same name at both ends.
type route struct {
	protocol, direction string
	fifo                bool
}

func (r *route) queue() string {
	if r.fifo {
		return r.protocol + "-" + r.direction + ".fifo"
	}
	return r.protocol + "-" + r.direction
}

func (r *route) remote() string { return strings.ReplaceAll(r.queue(), ".", "-") }

// sourceQueue returns the queue that the route empties. It is "" if the messages wait in an MQTT session.
func (r *route) sourceQueue() string {
	switch {
	case r.protocol != "mqtt":
		return r.queue()
	case r.direction == "out":
		return "bridge." + r.remote() + ".l"
	}
	return ""
}

// faultFixture is two clusters, of which the local one has a link for each route.
type faultFixture struct {
	t             *testing.T
	local, remote *harness.Shard
	proxies       []*clustertest.Proxy
	routes        []*route
	sent          int // per route
}

func newFaultFixture(t *testing.T) *faultFixture {
	f := &faultFixture{t: t}
	var queues, remotes string
	for _, direction := range []string{"out", "in"} {
		for _, r := range []route{{protocol: "amqp"}, {protocol: "amqp", fifo: true}, {protocol: "sqs"}, {protocol: "sqs", fifo: true}, {protocol: "mqtt"}} {
			r.direction = direction
			f.routes = append(f.routes, &r)
			// What an incoming SQS link has not deleted returns only after this timeout.
			queues += r.queue() + ": {visibility_timeout: 10s}, "
		}
	}
	const config = "{queues: {%s}, topics: {bindings: [{filter: %s, queue: %[2]s}]}, bridge: {site: eu, remotes: [%s]}}"
	f.remote = harness.StartShards(t, 1, "--config", configFile(t, config, queues, "mqtt-out", "")).Shards[0]
	urls := map[string][]string{}
	for protocol, brokers := range map[string]int{"amqp": 2, "mqtt": 2, "sqs": 1} { // an SQS remote has one URL
		for _, m := range f.remote.Members[:brokers] {
			// With a delay on each side, a cut loses what is in transit in either direction.
			p := clustertest.StartProxy(t, delayProxy(t, m.Addr(protocol), faultDelay/2), "")
			url := remoteURL(protocol, delayProxy(t, p.Addr, faultDelay/2))
			f.proxies, urls[protocol] = append(f.proxies, p), append(urls[protocol], strconv.Quote(url))
		}
	}
	for _, r := range f.routes {
		kind, login := "queue", ""
		switch r.protocol {
		case "mqtt":
			kind = "topic"
		case "sqs":
			login = "user: key, password: secret,"
		}
		remotes += fmt.Sprintf("{name: %s, urls: [%s], %s links: [{name: l, direction: %s, %s: %s, window: %d}]}, ",
			r.remote(), strings.Join(urls[r.protocol], ", "), login, r.direction, kind, r.queue(), faultWindow)
	}
	f.local = harness.StartShards(t, 1, "--config", configFile(t, config, queues, "mqtt-in", remotes)).Shards[0]
	f.api(f.local).awaitLinks(bridge.StateIdle)
	awaitSubscription(f.api(f.remote), "mqtt-in")
	return f
}

// awaitSubscription waits until a session has subscribed to a topic filter.
func awaitSubscription(a api, filter string) {
	await(a.t, "a subscription to "+filter, func() error {
		var out struct{ Bindings []struct{ Filter string } }
		err := a.call("GET /api/v1/topics/bindings?kind=subscription", nil, &out)
		for _, b := range out.Bindings {
			if b.Filter == filter {
				return nil
			}
		}
		return fmt.Errorf("bindings %v, error %v", out.Bindings, err)
	})
}

func (f *faultFixture) api(s *harness.Shard) api { return api{t: f.t, addr: s.Primary().Addr("admin")} }

// ends returns the primaries at which a route starts and ends.
func (f *faultFixture) ends(r *route) (source, target api) {
	if r.direction == "in" {
		return f.api(f.remote), f.api(f.local)
	}
	return f.api(f.local), f.api(f.remote)
}

// load gives each route a backlog, and returns once all routes have begun to move it.
func (f *faultFixture) load() {
	var resume []func()
	for _, r := range f.routes {
		source, _ := f.ends(r)
		messages := numbered(f.sent, faultMessages)
		for i := 0; r.fifo && i < len(messages); i++ {
			messages[i].Group, messages[i].DedupID = strconv.Itoa((f.sent+i)%faultGroups), messages[i].Body
		}
		if queue := r.sourceQueue(); queue != "" { // keep the earlier routes from finishing while the others are loaded
			must(f.t, source.call("POST /api/v1/queues/"+queue+"/pause", nil, nil))
			resume = append(resume, func() { must(f.t, source.call("POST /api/v1/queues/"+queue+"/resume", nil, nil)) })
		}
		if r.protocol == "mqtt" {
			source.publish(r.queue(), messages)
		} else {
			source.send(r.queue(), messages)
		}
	}
	for _, start := range resume {
		start()
	}
	for _, r := range f.routes {
		_, target := f.ends(r)
		await(f.t, r.queue()+" to move messages", func() error {
			if target.stats(r.queue()).Messages == 0 {
				return errors.New("the target is empty")
			}
			return nil
		})
	}
	f.sent += faultMessages
}

// check waits until a route has moved its backlog, checks and purges the target, and returns the number of repeats.
func (f *faultFixture) check(r *route, fault string, remoteCrashed bool) (repeats int) {
	source, target := f.ends(r)
	if queue := r.sourceQueue(); queue != "" {
		source.awaitMessages(queue, 0)
	}
	var numbers []int
	await(f.t, "all messages of "+r.queue(), func() error {
		if n := target.stats(r.queue()).Messages; n < faultMessages {
			return fmt.Errorf("the target has %d of %d", n, faultMessages)
		}
		numbers = nil
		for _, m := range target.peek(r.queue()) {
			n, err := strconv.Atoi(m.Body)
			if err != nil || n < f.sent-faultMessages || n >= f.sent || r.fifo && m.Group != strconv.Itoa(n%faultGroups) {
				f.t.Fatalf("%s: %s has a message that is not from the backlog: %+v", fault, r.queue(), m)
			}
			numbers = append(numbers, n)
		}
		if distinct := len(slices.Compact(slices.Sorted(slices.Values(numbers)))); distinct < faultMessages {
			return fmt.Errorf("%d are missing", faultMessages-distinct)
		}
		return nil
	})
	must(f.t, target.call("POST /api/v1/queues/"+r.queue()+"/purge", nil, nil))
	repeats, limit := len(numbers)-faultMessages, faultWindow
	if remoteCrashed && r.direction == "in" && r.protocol == "mqtt" {
		// An acknowledgement gets no response, and the remote sends the next window before it has stored the acknowledgement.
		limit *= 2
	}
	if r.fifo {
		limit = 0
		last := map[int]int{}
		for _, n := range numbers {
			if n < last[n%faultGroups] {
				f.t.Fatalf("%s: %s has message %d behind message %d of the same group", fault, r.queue(), n, last[n%faultGroups])
			}
			last[n%faultGroups] = n
		}
	}
	f.t.Logf("%s: %s repeated %d messages", fault, r.queue(), repeats)
	if repeats > limit {
		f.t.Errorf("%s: %s may repeat at most %d messages", fault, r.queue(), limit)
	}
	return repeats
}

func (f *faultFixture) cut() {
	for _, p := range f.proxies {
		p.Cut()
	}
	time.Sleep(faultDelay)
	for _, p := range f.proxies {
		p.Heal()
	}
}

// failOver kills the primaries of the shards at the same time, and restarts each after its standby has taken over.
func failOver(shards ...*harness.Shard) {
	var primaries []*harness.Member
	for _, s := range shards {
		primaries = append(primaries, s.Primary())
	}
	for _, m := range primaries {
		m.Kill()
	}
	for _, s := range shards {
		s.Primary()
		s.Start()
	}
	for _, s := range shards {
		s.AwaitHealthy()
	}
}

func TestFaultsLoseNothingAndRepeatLittle(t *testing.T) {
	conformanceOnly(t)
	f, repeats := newFaultFixture(t), 0
	for _, fault := range []struct {
		name          string
		inject        func()
		remoteCrashes bool
	}{
		{"cut connections", f.cut, false},
		{"local failover", func() { failOver(f.local) }, false},
		{"remote failover", func() { failOver(f.remote) }, true},
		{"failover at both ends", func() { failOver(f.local, f.remote) }, true},
	} {
		f.load()
		fault.inject()
		for _, r := range f.routes {
			repeats += f.check(r, fault.name, fault.remoteCrashes)
		}
	}
	if repeats == 0 {
		t.Error("no fault has lost a confirmation, so the test has shown nothing")
	}
}

func TestTopicMessagesOutlastAnOutageAndARestart(t *testing.T) {
	conformanceOnly(t)
	remote := newSite(t).start(`{queues: {amqp: {}, mqtt: {}}, topics: {bindings: [{filter: amqp/#, queue: amqp}, {filter: mqtt/#, queue: mqtt}]}}`)
	amqp, mqtt := clustertest.StartProxy(t, remote.addrs["amqp"], ""), clustertest.StartProxy(t, remote.addrs["mqtt"], "")
	local := newSite(t)
	start := func() {
		local.start(`
queues: {back: {}}
topics: {bindings: [{filter: back/#, queue: back}]}
bridge:
  site: eu
  remotes:
    - {name: amqp, urls: [%q], links: [{name: out, direction: out, topic: amqp/#}]}
    - {name: mqtt, urls: [%q], links: [{name: out, direction: out, topic: mqtt/#}, {name: in, direction: in, topic: back/#}]}
`, remoteURL("amqp", amqp.Addr), remoteURL("mqtt", mqtt.Addr))
	}
	const n = 300
	sent := 0
	publish := func() {
		local.publish("amqp/a", numbered(sent, n))
		local.publish("mqtt/a", numbered(sent, n))
		remote.publish("back/a", numbered(sent, n))
		sent += n
	}
	start()
	local.awaitLinks(bridge.StateIdle)
	awaitSubscription(remote.api, "back/#")

	amqp.Cut()
	mqtt.Cut()
	local.awaitLinks(bridge.StateDisconnected)
	publish()
	local.node.Kill()
	start()
	publish()
	if code := local.node.Stop(); code != 0 {
		t.Errorf("the broker exited with code %d", code)
	}
	start()
	publish()
	amqp.Heal()
	mqtt.Heal()

	for queue, target := range map[string]*site{"amqp": remote, "mqtt": remote, "back": local} {
		target.awaitMessages(queue, sent)
		for i, m := range target.peek(queue) {
			if m.Body != strconv.Itoa(i) || m.Topic != queue+"/a" {
				t.Fatalf("message %d of %s is %+v", i, queue, m)
			}
		}
	}
}
