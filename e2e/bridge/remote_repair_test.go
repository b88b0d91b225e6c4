package bridge

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/bridge"
)

// hub is a Mosquitto server that keeps its address across restarts. It saves its database only when it stops cleanly.
type hub struct {
	t         *testing.T
	addr, dir string
	version   string // of MQTT, for the bridges
	server    *servers.Server
}

// eachHub runs a test with a new hub for each version of MQTT.
func eachHub(t *testing.T, test func(*testing.T, *hub)) {
	conformanceOnly(t)
	t.Parallel()
	for _, version := range []string{"5", "3.1.1"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			h := &hub{t: t, addr: clustertest.FreeAddresses(t, 1)[0], dir: t.TempDir(), version: version}
			host, port, _ := strings.Cut(h.addr, ":")
			// With "user root", Mosquitto keeps the user who starts it, and thus its access to the directory.
			h.write("mosquitto.conf", "listener "+port+" "+host, "allow_anonymous true", "set_tcp_nodelay true", "user root",
				"persistence true", "acl_file acl")
			h.allowBridges("topic readwrite #")
			h.start()
			t.Cleanup(func() { h.server.Kill() })
			test(t, h)
		})
	}
}

func (h *hub) write(name string, lines ...string) {
	must(h.t, os.WriteFile(filepath.Join(h.dir, name), []byte(strings.Join(lines, "\n")+"\n"), 0o600))
}

// allowBridges sets the bridges' ACL rules from the next start on.
func (h *hub) allowBridges(rules string) { h.write("acl", "topic readwrite #", "user bridge", rules) }

func (h *hub) start() {
	cmd := exec.Command(servers.DebianMosquitto, "-c", "mosquitto.conf")
	cmd.Dir = h.dir
	server, err := servers.Start(cmd)
	must(h.t, err)
	h.server = server
	server.Addresses["mqtt"] = h.addr
	must(h.t, server.AwaitListener(h.t.Context(), "mqtt"))
}

func (h *hub) saveAndRestart() {
	must(h.t, h.server.Stop())
	h.start()
}

func (h *hub) crashAndRestart() {
	h.server.Kill()
	h.start()
}

// spoke is a site with links for # to a hub, over a round trip of 100 ms.
type spoke struct {
	*site
	hub    *hub
	proxy  *clustertest.Proxy
	name   string
	config string
}

func (h *hub) connect(name string, directions ...string) *spoke {
	s := &spoke{site: newSite(h.t), hub: h, name: name}
	s.proxy = clustertest.StartProxy(h.t, delayProxy(h.t, h.addr, 100*time.Millisecond), "")
	var links []string
	for _, direction := range directions {
		links = append(links, fmt.Sprintf(`{name: %s, direction: %[1]s, topic: "#"}`, direction))
	}
	s.config = fmt.Sprintf(`bridge: {site: %s, remotes: [{name: hub, urls: [%q], user: bridge, password: p, mqtt_version: %s, links: [%s]}]}`,
		name, remoteURL("mqtt", s.proxy.Addr), h.version, strings.Join(links, ","))
	s.start("%s", s.config)
	s.awaitLinks(bridge.StateIdle, bridge.StateForwarding)
	return s
}

// retain calls retainAll, and waits until the hub has confirmed the messages.
func (s *spoke) retain(qos byte, state map[string]string, pairs ...string) {
	retainAll(s.hub.t, s.addrs["mqtt"], qos, state, pairs...)
	s.awaitMessages("bridge.hub.out", 0)
}

func (s *spoke) cut() {
	s.proxy.Cut()
	s.awaitLinks(bridge.StateDisconnected)
}

// reconnect waits until a new connection has compared the retained messages, which alone copies one with QoS 0.
func (s *spoke) reconnect() {
	s.cut()
	topic := "z/" + s.name
	last := map[string]string{}
	retainAll(s.hub.t, s.addrs["mqtt"], 0, last, topic, time.Now().String())
	s.proxy.Heal()
	awaitRetained(s.hub.t, s.hub.addr, topic, last)
}

// awaitBoth waits until the hub and the site retain exactly the given messages below t/.
func (s *spoke) awaitBoth(want map[string]string) {
	s.t.Helper()
	awaitRetained(s.hub.t, s.hub.addr, "t/#", want)
	awaitRetained(s.hub.t, s.addrs["mqtt"], "t/#", want)
}

func TestHubThatCrashesGetsTheValuesBack(t *testing.T) {
	eachHub(t, func(_ *testing.T, h *hub) {
		s := h.connect("eu", "in", "out")
		s.reconnect()
		h.saveAndRestart()
		want := map[string]string{}
		s.retain(1, want, numberedTopics("t/", 20)...)
		s.reconnect()
		h.crashAndRestart()
		s.awaitBoth(want)

		s.node.Stop()
		h.crashAndRestart()
		s.start("%s", s.config)
		s.awaitBoth(want)
	})
}

func TestHubThatHidesTopicsClearsNothing(t *testing.T) {
	eachHub(t, func(_ *testing.T, h *hub) {
		s := h.connect("eu", "in", "out")
		want := map[string]string{}
		s.retain(1, want, numberedTopics("t/hidden/", 20)...)
		s.retain(1, want, numberedTopics("t/readable/", 2)...)
		s.reconnect()
		h.allowBridges("topic write #\ntopic readwrite t/readable/#")
		h.saveAndRestart()
		s.reconnect()
		s.awaitBoth(want)
	})
}

func TestHubThatRollsBackIsRepairedByAnOutgoingLink(t *testing.T) {
	eachHub(t, func(_ *testing.T, h *hub) {
		s := h.connect("eu", "out")
		want := map[string]string{}
		s.retain(1, want, "t/door", "closed")
		h.saveAndRestart()
		s.retain(1, want, "t/door", "open")
		h.crashAndRestart()
		s.awaitBoth(want)

		s.node.Stop()
		h.crashAndRestart()
		s.start("%s", s.config)
		s.awaitBoth(want)
	})
}

func TestHubGetsTheValuesThatItsACLHadDropped(t *testing.T) {
	eachHub(t, func(t *testing.T, h *hub) {
		h.allowBridges("topic write typo/#\ntopic write elsewhere")
		h.saveAndRestart()
		s := h.connect("eu", "out")
		want := map[string]string{}
		s.retain(0, want, numberedTopics("t/", 20)...)
		awaitRetained(t, h.addr, "t/#", nil)
		s.node.Stop()
		h.allowBridges("topic write #")
		h.saveAndRestart()
		s.start("%s", s.config)
		s.awaitBoth(want)
	})
}

func TestHubWithoutDataGetsTheWritersValue(t *testing.T) {
	eachHub(t, func(_ *testing.T, h *hub) {
		writer := h.connect("writer", "in", "out")
		reader := h.connect("reader", "in", "out")
		want := map[string]string{}
		for _, order := range [][]*spoke{{reader, writer}, {writer, reader}} {
			writer.retain(1, want, "t/a", "old")
			reader.awaitBoth(want)
			reader.cut()
			writer.retain(1, want, "t/a", "new")
			writer.cut()
			h.crashAndRestart()
			for _, s := range order {
				s.reconnect()
			}
			writer.awaitBoth(want)
			reader.awaitBoth(want)
		}
	})
}

func TestHubAgreesAfterRandomCutsWithoutAGap(t *testing.T) {
	eachHub(t, func(t *testing.T, h *hub) {
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		random := rand.New(rand.NewPCG(seed, 0))
		s := h.connect("eu", "in", "out")
		want := map[string]string{}
		write := func(rounds int) {
			for range rounds {
				topic := strconv.Itoa(random.IntN(25))
				value := strconv.Itoa(random.Int())
				qos := byte(random.IntN(2))
				if random.IntN(5) == 0 {
					retainAll(t, h.addr, 1, want, "t/hub/"+topic, "")
				} else {
					retainAll(t, h.addr, qos, want, "t/hub/"+topic, value)
				}
				time.Sleep(pollInterval)
				retainAll(t, s.addrs["mqtt"], qos, want, "t/site/"+topic, value)
			}
		}
		for range 5 {
			write(random.IntN(40))
			s.proxy.DropResponses() // the hub gets messages whose acknowledgements are lost
			cleared := "t/cleared/" + strconv.Itoa(random.IntN(3))
			retainAll(t, s.addrs["mqtt"], 1, want, cleared, strconv.Itoa(random.Int()))
			write(random.IntN(5))
			s.cut()
			retainAll(t, s.addrs["mqtt"], byte(random.IntN(2)), want, cleared, "")
			write(random.IntN(20))
			s.proxy.Heal()
			s.awaitLinks(bridge.StateIdle, bridge.StateForwarding)
		}
		s.awaitBoth(want)
		for _, link := range s.awaitLinks(bridge.StateIdle) {
			if link.Gaps != 0 || link.Poison != 0 {
				t.Errorf("status = %+v, want no gap and no poison message", link)
			}
		}
	})
}

func TestHubDoesNotUndoAClearWithAValueThatItNeverAcknowledged(t *testing.T) {
	eachHub(t, func(t *testing.T, h *hub) {
		s := h.connect("eu", "in", "out")
		want := map[string]string{}
		s.retain(1, want, "t/kept", "old", "t/changed", "old")
		s.reconnect()
		s.proxy.DropResponses()
		retainAll(t, s.addrs["mqtt"], 1, want, "t/changed", "new", "t/added", "new")
		awaitRetained(t, h.addr, "t/#", want)
		s.cut()
		retainAll(t, s.addrs["mqtt"], 1, want, "t/changed", "")
		retainAll(t, s.addrs["mqtt"], 0, want, "t/added", "")
		s.reconnect()
		s.awaitBoth(want)
	})
}

func TestHubThatRollsBackDoesNotUndoASitesChanges(t *testing.T) {
	eachHub(t, func(t *testing.T, h *hub) {
		s := h.connect("eu", "in", "out")
		want := map[string]string{}
		s.retain(1, want, "t/door", "open", "t/alarm", "on")
		s.reconnect()
		h.saveAndRestart()
		s.retain(1, want, "t/door", "locked", "t/alarm", "")
		h.crashAndRestart()
		s.awaitBoth(want)
		if log := s.node.Log.String(); !strings.Contains(log, "resolved a conflict") {
			t.Errorf("the log does not mention the conflict:\n%s", log)
		}

		s.node.Kill()
		h.crashAndRestart()
		s.start("%s", s.config)
		s.awaitBoth(want)
	})
}

func TestHubsWritesDuringAnOutageWin(t *testing.T) {
	eachHub(t, func(t *testing.T, h *hub) {
		s := h.connect("eu", "in", "out")
		want := map[string]string{}
		for _, value := range []string{"open", "locked"} {
			s.retain(1, want, "t/new", value, "t/queued", value)
			retainAll(t, h.addr, 0, want, "t/sensor", value)
			s.awaitBoth(want)
		}
		s.cut()
		retainAll(t, h.addr, 0, want, "t/new", "ajar", "t/sensor", "open")
		retainAll(t, h.addr, 1, want, "t/queued", "open")
		s.reconnect()
		s.awaitBoth(want)
	})
}

func TestHubDoesNotUndoAClearAfterTheSiteRestarts(t *testing.T) {
	eachHub(t, func(t *testing.T, h *hub) {
		s := h.connect("eu", "in", "out")
		s.reconnect()
		s.proxy.DropResponses()
		want := map[string]string{}
		retainAll(t, s.addrs["mqtt"], 1, want, "t/a", "unconfirmed")
		awaitRetained(t, h.addr, "t/#", want)
		s.cut()
		retainAll(t, s.addrs["mqtt"], 1, want, "t/a", "")
		s.node.Kill()
		s.start("%s", s.config)
		s.reconnect()
		s.awaitBoth(want)
	})
}
