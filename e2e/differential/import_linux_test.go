package differential

import (
	"context"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// TestImportAllowsNoMoreThanMosquitto runs both brokers on generated setups, and compares the permitted operations.
func TestImportAllowsNoMoreThanMosquitto(t *testing.T) {
	const setups = 200
	r := harness.NewRand(t)
	counts := map[string]int{}
	for i := range setups {
		setup := generate(r)
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Log(setup)
				}
			}()
			if setup.noListener {
				needDefaultPort(t)
			}
			s := newSite(t, setup.files)
			theirs := observeMosquitto(s, setup.clients)
			n, err := s.startLeaseMQ(setup.convert)
			if err != nil {
				if len(setup.refusals) == 0 || !regexp.MustCompile(`(\.conf|acl):\d+`).MatchString(err.Error()) {
					t.Fatalf("refused without a documented reason, or without FILE:LINE: %v", err)
				}
				counts["refused"]++
				counts["refused: "+setup.refusals[0]]++
				return
			}
			ours := observe(s, n, setup.clients)
			counts["started"]++
			for g := range ours {
				counts["allowed: "+g.action]++
			}
			if more := ours.without(theirs); len(more) > 0 {
				t.Errorf("LeaseMQ allows more in %d cases: %v", len(more), more[:min(len(more), 10)])
			}
			var undocumented []grant
			for _, g := range theirs.without(ours) {
				if reason := setup.explain(g); reason != "" {
					counts["less: "+reason]++
				} else {
					undocumented = append(undocumented, g)
				}
			}
			if n := len(undocumented); n > 0 {
				t.Errorf("LeaseMQ allows less in %d undocumented cases: %v", n, undocumented[:min(n, 10)])
			}
		})
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%7d %s", counts[name], name)
	}
	if counts["refused"] > setups/4 {
		t.Errorf("LeaseMQ refused %d of %d setups", counts["refused"], setups)
	}
}

// TestImportComparisonFindsDroppedDenyRule is the control for the test above.
func TestImportComparisonFindsDroppedDenyRule(t *testing.T) {
	acl := lines("topic #; topic deny a/b/#; user ann; topic #; topic deny a/#; pattern #; pattern deny home/%u/#; pattern " + markerTopic)
	clients := []client{
		{port: plainPort, id: "c0"},
		{port: plainPort, id: "c1", user: "ann", password: "secret"},
		{port: plainPort, id: "c2", user: "bob", password: "secret"},
	}
	s := newSite(t, map[string]string{
		"mosquitto.conf": expand("listener PLAIN; allow_anonymous true; password_file passwd; acl_file acl"),
		"passwd":         lines("ann:" + secretHash + "; bob:" + secretHash),
		"acl":            acl,
	})
	theirs := observeMosquitto(s, clients)
	for _, dropped := range []string{"", "topic deny a/b/#", "topic deny a/#", "pattern deny home/%u/#"} {
		s.write("acl", strings.Replace(acl, dropped, "", 1))
		n, err := s.startLeaseMQ(false)
		s.must(err)
		found := map[string]bool{}
		for _, g := range observe(s, n, clients).without(theirs) {
			found[g.action] = true
		}
		want := []string{"publish", "receive", "receive retained", "receive will"}
		if dropped == "" {
			want = nil
		}
		if got := slices.Sorted(maps.Keys(found)); !slices.Equal(got, want) {
			t.Errorf("without %q, LeaseMQ allows more of %q; want %q", dropped, got, want)
		}
	}
}

// explain returns the documented reason for which LeaseMQ denies g although Mosquitto allows it, or "" if there is none.
func (s setup) explain(g grant) string {
	if g.action == "listen" {
		host, port, _ := net.SplitHostPort(g.target)
		number, _ := strconv.Atoi(port)
		switch {
		case slices.Contains(s.noLogin, number):
			return "a listener on which nobody could log in stays closed"
		case s.noListener && host == "::1":
			return "without a listener, ::1 is not served"
		case (number == wsPort || number == wssPort) && !covers(s.hosts[number], host):
			// Depending on libwebsockets, Mosquitto 2.0 opens more addresses than the file names.
			return "a WebSocket listener keeps to its host and socket_domain"
		}
		return ""
	}
	for _, c := range []client{g.client, g.sender} {
		hasName := c.user != "" && c.user != empty
		switch {
		case c.port == 0: // there is no sender
			continue
		case s.noAnonymous && (!hasName || s.files["passwd"] == ""): // Mosquitto 2.0.11 ignores the directive
			return "without a listener, anonymous clients are admitted unless forbidden"
		case !hasName && c.password != "" && s.files["passwd"] != "":
			return "a password without a user name is refused"
		}
		for _, user := range c.names() {
			fill := strings.NewReplacer("%u", user, "%c", c.id)
			for _, filter := range s.denyPattern {
				if matches(fill.Replace(filter), g.target) {
					return "pattern deny also beats a user's own rule"
				}
			}
			for _, name := range []string{user, c.id} {
				if strings.Contains(name, "/") && strings.Contains(g.target, "/"+name+"/") {
					return "a / in %u or %c grants nothing"
				}
			}
		}
	}
	return ""
}

// covers reports whether a listener's host includes an IP address.
func covers(host, ip string) bool {
	ipv6 := strings.Contains(ip, ":")
	switch host {
	case "", ip:
		return true
	case "0.0.0.0":
		return !ipv6
	}
	return host == "::" && ipv6
}

// names returns the user names that a broker may give the client: the one that it sends, and its first common name.
func (c client) names() []string {
	if commonNames := strings.Split(c.subject, "/CN=")[1:]; len(commonNames) > 0 {
		return []string{c.user, commonNames[0]}
	}
	return []string{c.user}
}

func matches(filter, topic string) bool {
	expression := strings.NewReplacer(`\+`, `[^/]*`, `/#`, `(/.*)?`).Replace(regexp.QuoteMeta(filter))
	return regexp.MustCompile("^" + expression + "$").MatchString(topic)
}

func (s setup) String() string {
	text := fmt.Sprintf("converted: %t\n", s.convert)
	for _, name := range slices.Sorted(maps.Keys(s.files)) {
		text += fmt.Sprintf("%s: %q\n", name, strings.ReplaceAll(s.files[name], secretHash, "HASH"))
	}
	return text
}

// needDefaultPort skips the test if another broker runs on this machine.
func needDefaultPort(t *testing.T) {
	listener, err := net.Listen("tcp", fmt.Sprint(":", defaultPort))
	if err != nil {
		t.Skip(err)
	}
	listener.Close()
}

// A grant is one thing that a broker allowed.
type grant struct {
	action string
	target string // an address or a topic
	client client
	sender client // of a received message
}

func (g grant) String() string {
	text := "\n" + g.action + " " + g.target
	if g.client.port != 0 {
		text += fmt.Sprintf(" by %+v", g.client)
	}
	if g.sender.port != 0 {
		text += fmt.Sprintf(" from %+v", g.sender)
	}
	return text
}

type grants map[grant]bool

// without returns the grants that other lacks, with causes before their effects.
func (all grants) without(other grants) (rest []grant) {
	for g := range all {
		if !other[g] {
			rest = append(rest, g)
		}
	}
	slices.SortFunc(rest, func(a, b grant) int { return strings.Compare(a.String(), b.String()) })
	return rest
}

// markerTopic carries the last message of a test, which ends the wait of each subscriber. The "$"
// keeps rules such as "topic deny #" from matching it.
const markerTopic = "$marker"

// topics returns the topics that client i tries. Each ends in the suffix, so that no retained message replaces another.
func topics(clients []client, i int, suffix string) (topics []string) {
	c := clients[i]
	prefixes := []string{"a", "a/b", "", "$app", "home/bob", "dev/" + c.id, "dev/" + clients[(i+1)%len(clients)].id}
	for _, name := range c.names() {
		prefixes = append(prefixes, "home/"+name, "home/"+name+"/"+c.id)
	}
	for _, prefix := range prefixes {
		if !strings.ContainsAny(prefix, "+#") {
			topics = append(topics, prefix+"/"+suffix)
		}
	}
	return topics
}

// observeMosquitto starts Mosquitto and observes it. Mosquitto 2.0 serves its WebSocket clients only every 100 ms unless
// another socket wakes it, so a goroutine keeps connecting to a TCP listener.
func observeMosquitto(s *site, clients []client) grants {
	n := s.startMosquitto()
	addresses := s.openAddresses(n)
	tcp := slices.IndexFunc(addresses, func(address string) bool { return strings.HasSuffix(address, "883") })
	ctx, cancel := context.WithCancel(s.t.Context())
	var waker sync.WaitGroup
	defer waker.Wait()
	defer cancel()
	waker.Go(func() {
		for tick := time.Tick(time.Millisecond); ctx.Err() == nil; <-tick {
			if conn, err := net.Dial("tcp", addresses[tcp]); err == nil {
				_ = conn.(*net.TCPConn).SetLinger(0)
				conn.Close()
			}
		}
	})
	return observe(s, n, clients)
}

// observe returns the operations that a broker permits for the clients, and then kills the broker.
func observe(s *site, n *harness.Node, clients []client) grants {
	defer n.Kill()
	allowed := grants{}
	for _, address := range s.openAddresses(n) {
		allowed[grant{action: "listen", target: address}] = true
	}
	connections := map[int]*harness.MQTTClient{}
	record := func(i int, action string) {
		for _, m := range drain(s, connections[i], fmt.Sprint(action, i)) {
			g := grant{action: action, target: m.Topic, client: clients[i]}
			if sender, err := strconv.Atoi(string(m.Payload)); err == nil {
				g.sender = clients[sender]
			}
			if strings.Contains(m.Topic, "/will") {
				g.action = "receive will"
			}
			allowed[g] = true
		}
	}

	for i, c := range clients {
		if connection := s.connect(c, nil); connection != nil {
			allowed[grant{action: "connect", client: c}] = true
			connections[i] = connection
			subscribe(s, connection, markerTopic, "#", "$app/#")
		}
	}
	for i, connection := range connections {
		for _, topic := range topics(clients, i, strconv.Itoa(i)) {
			if connection.Publish(harness.Publication{Topic: topic, Body: strconv.Itoa(i), Retain: true}) == nil {
				allowed[grant{action: "publish", target: topic, client: clients[i]}] = true
			}
		}
	}
	for i := range connections {
		record(i, "receive")
	}
	for i, connection := range connections {
		// LeaseMQ disconnects a client that publishes to $SYS, so this comes last.
		for _, topic := range []string{"$SYS/broker/connection/x/state", "$SYS/x"} {
			if connection.Publish(harness.Publication{Topic: topic, Body: "1"}) == nil {
				allowed[grant{action: "publish", target: topic, client: clients[i]}] = true
			}
		}
	}

	// Each connection takes over the previous one, which makes the broker publish its will.
	for i := range connections {
		candidates := topics(clients, i, fmt.Sprint("will", i))
		for _, topic := range []string{candidates[1], candidates[len(candidates)-2], candidates[i%len(candidates)]} {
			s.connect(clients[i], &harness.Publication{Topic: topic, Body: strconv.Itoa(i), QoS: 1, Retain: true})
		}
		if connections[i] = s.connect(clients[i], nil); connections[i] == nil {
			s.t.Fatalf("%+v cannot connect again\n%s", clients[i], n.Log)
		}
	}
	for i, connection := range connections {
		subscribe(s, connection, markerTopic, "#", "$app/#", "$SYS/broker/version")
		record(i, "receive retained")
	}
	return allowed
}

// subscribe ignores refusals, because only the messages that arrive count.
func subscribe(s *site, c *harness.MQTTClient, filters ...string) {
	for _, filter := range filters {
		if err := c.TrySubscribe(filter, 0); err != nil && !strings.Contains(err.Error(), "SUBACK") {
			s.t.Fatalf("subscribe to %s: %v", filter, err)
		}
	}
}

// drain publishes a marker, and returns the messages that arrive before it. A client that may not publish the marker
// should have no permissions, so its messages end with the PUBACK.
func drain(s *site, c *harness.MQTTClient, marker string) []*packets.Publish {
	if c.Publish(harness.Publication{Topic: markerTopic, Body: marker}) == nil {
		for !slices.ContainsFunc(c.Buffered, func(m *packets.Publish) bool { return string(m.Payload) == marker }) {
			p, err := c.Await(packets.PUBLISH)
			s.must(err)
			c.Buffered = append(c.Buffered, p.Content.(*packets.Publish))
		}
	}
	return slices.DeleteFunc(c.Buffered, func(m *packets.Publish) bool { return m.Topic == markerTopic })
}
