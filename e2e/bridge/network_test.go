package bridge

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

// networkLinks translates a default network connector of ActiveMQ.
const networkLinks = `{name: queues, direction: in, queue: ">", on_demand: true}, {name: topics, direction: out, topic: "#"}`

// startNetwork starts two brokers that have the networkLinks to each other.
func startNetwork(t *testing.T) (a, b *harness.Node) {
	addresses, names := clustertest.FreeAddresses(t, 2), []string{"a", "b"}
	var nodes []*harness.Node
	for i, name := range names {
		config := configFile(t, `bridge: {site: %s, remotes: [{name: %s, urls: ["amqp://%s"], links: [%s]}]}`, name, names[1-i], addresses[1-i], networkLinks)
		nodes = append(nodes, harness.StartNode(t, harness.WithAllProtocols("--amqp-listen", addresses[i], "--config", config, "--data", t.TempDir())...))
	}
	for _, n := range nodes {
		api{t: t, addr: n.Admin}.awaitLinks(bridge.StateIdle)
	}
	return nodes[0], nodes[1]
}

// runNetwork runs testdata/Network.java.
func runNetwork(t *testing.T, args ...string) {
	t.Helper()
	command := append([]string{quickJVM, "-cp", installed(t, "jars/qpid2/*"), "testdata/Network.java"}, args...)
	if out, err := exec.CommandContext(t.Context(), "java", command...).CombinedOutput(); err != nil {
		t.Fatalf("Network %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func TestNetworkOfBrokers(t *testing.T) {
	conformanceOnly(t)
	a, b := startNetwork(t)
	urls := map[string]func(*harness.Node) string{
		"openwire": func(n *harness.Node) string { return "tcp://" + n.Listeners["openwire"] },
		"amqp":     func(n *harness.Node) string { return "amqp://" + n.AMQP },
	}
	for _, clients := range [][2]string{{"openwire", "openwire"}, {"amqp", "amqp"}, {"amqp", "openwire"}} {
		t.Run(clients[0]+" to "+clients[1], func(t *testing.T) {
			runNetwork(t, urls[clients[0]](a), urls[clients[1]](b), "queue", "topic", "gone", "selector", "virtual")
		})
	}
}

func TestRepliesReturnToSTOMPClients(t *testing.T) {
	conformanceOnly(t)
	a, b := startNetwork(t)
	for i, c := range [][2]string{{"queue", "queue"}, {"queue", "topic"}, {"topic", "queue"}, {"topic", "topic"}} {
		t.Run(c[0]+" to temporary "+c[1], func(t *testing.T) {
			requests, replies := fmt.Sprintf("/%s/requests%d", c[0], i), "/temp-"+c[1]+"/replies"
			requester, responder := harness.DialSTOMP(t, a.STOMP), harness.DialSTOMP(t, b.STOMP)
			requester.Must(t, "SUBSCRIBE", "", "destination", replies, "id", "1")
			responder.Must(t, "SUBSCRIBE", "", "destination", requests, "id", "1")
			requester.Must(t, "SEND", "request", "destination", requests, "reply-to", replies)
			responder.Must(t, "SEND", "reply", "destination", responder.Next(t).Headers["reply-to"])
			if got := requester.Next(t); got.Body != "reply" {
				t.Errorf("got %+v, want the reply", got)
			}
		})
	}
}

// exampleSite is a broker with the settings and the ACL of the ActiveMQ example, and with networkLinks to other sites.
type exampleSite struct {
	*harness.Node
	args []string
}

func startExampleSites(t *testing.T, n int) []*exampleSite {
	example, err := os.ReadFile("../../configs/activemq.yaml")
	must(t, err)
	acl, err := os.ReadFile("../../configs/activemq.acl")
	must(t, err)
	aclFile := configFile(t, "%s\ngroup sites\nmember site\nbridge\nqueue all *\ntopic readwrite #\n", acl)
	users := filepath.Join(t.TempDir(), "users")
	for _, user := range []string{"app", "site"} {
		add := exec.Command(os.Getenv(harness.BrokerVariable), "user", "add", user, "--users-file", users)
		add.Stdin = strings.NewReader("a-password\n")
		must(t, add.Run())
	}
	addresses := clustertest.FreeAddresses(t, n)
	var sites []*exampleSite
	for i, own := range addresses {
		var remotes []string
		for j, address := range addresses {
			if j != i { // a remote's name need not be that of its site
				remotes = append(remotes, fmt.Sprintf(`{name: r%d, urls: ["amqp://%s"], user: site, password: a-password, links: [%s]}`, j, address, networkLinks))
			}
		}
		config := configFile(t, "%s\nbridge: {site: s%d, remotes: [%s]}\n", example, i, strings.Join(remotes, ", "))
		args := harness.WithAllProtocols("--amqp-listen", own, "--config", config, "--data", t.TempDir(), "--users-file", users, "--acl-file", aclFile)
		sites = append(sites, &exampleSite{harness.StartNode(t, args...), args})
	}
	for _, s := range sites {
		s.settle(t)
	}
	return sites
}

// settle waits until the site's links are connected, and have nothing to send.
func (s *exampleSite) settle(t *testing.T) {
	await(t, "the links to be idle", func() error {
		links := api{t: t, addr: s.Admin}.awaitLinks(bridge.StateIdle, bridge.StateForwarding)
		if slices.ContainsFunc(links, func(l bridge.Status) bool { return l.Topic != "" && (l.Backlog == nil || *l.Backlog > 0) }) {
			return fmt.Errorf("links %+v", links)
		}
		return nil
	})
}

func (s *exampleSite) login(t *testing.T) *harness.STOMPClient {
	return harness.DialSTOMP(t, s.STOMP, "login", "app", "passcode", "a-password")
}

func TestVirtualTopicDeliversOnceAcrossRestarts(t *testing.T) {
	conformanceOnly(t)
	const queue = "VConsumers.billing.orders"
	sites := startExampleSites(t, 3)
	awaitConsumers := func(want int) {
		for _, s := range sites {
			await(t, fmt.Sprint(want, " consumers at each site"), func() error {
				var q adminapi.Queue
				err := api{t: t, addr: s.Admin}.call("GET /api/v1/queues/"+queue, nil, &q)
				if err == nil && q.Consumers != want {
					err = fmt.Errorf("%s has %d", s.Admin, q.Consumers)
				}
				return err
			})
		}
	}
	// consume takes n messages at a site, and leaves once its acknowledgements are stored. The site's link goes on pulling
	// for a moment, and a stop would repeat a message that is in flight on it, so consume also waits for the link.
	consume := func(at *exampleSite, n int) (bodies []string) {
		c := at.login(t)
		c.Subscribe(t, queue, "client-individual")
		for range n {
			m := c.Next(t)
			bodies = append(bodies, m.Body)
			c.Must(t, "ACK", "", "id", m.Headers["ack"])
		}
		awaitConsumers(1) // the client at this site, and its link at the others
		c.Must(t, "DISCONNECT", "")
		awaitConsumers(0)
		slices.Sort(bodies)
		return bodies
	}
	consume(sites[1], 0) // creates the group
	for round, restarted := range sites {
		var want []string
		publish := func(at *exampleSite) {
			want = append(want, fmt.Sprint(round, "-", len(want)))
			at.login(t).Must(t, "SEND", want[len(want)-1], "destination", "/topic/orders", "persistent", "true")
		}
		publish(restarted)
		restarted.settle(t)
		restarted.Stop()
		for _, s := range sites {
			if s != restarted {
				publish(s)
			}
		}
		restarted.Node = harness.StartNode(t, restarted.args...)
		for _, s := range sites {
			s.settle(t)
		}
		if got := consume(restarted, len(want)); !slices.Equal(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
		for _, s := range sites {
			api{t: t, addr: s.Admin}.awaitMessages(queue, 0)
		}
	}
}

func TestRepliesReturnToActiveMQ(t *testing.T) {
	conformanceOnly(t)
	address := clustertest.FreeAddresses(t, 1)[0]
	// The transport "auto" serves both OpenWire and AMQP. Without the transformer, OpenWire clients get every reply as bytes.
	cmd := exec.Command("java", quickJVM, "-cp", installed(t, "jars/activemq-amqp/*"), "testdata/ActiveMQ.java", "auto://"+address+"?wireFormat.amqp.transformer=jms", t.TempDir())
	server, err := servers.Start(cmd)
	must(t, err)
	t.Cleanup(server.Kill)
	server.Addresses["amqp"] = address
	must(t, server.AwaitListener(t.Context(), "amqp"))
	local := bridgeTo(t, "amqp://"+address, "guest", "", `{name: queues, direction: in, queue: ">", on_demand: true}`)
	runNetwork(t, "tcp://"+address, "tcp://"+local.addrs["openwire"], "queue", "gone")
	if link := local.awaitLinks(bridge.StateIdle, bridge.StateForwarding)[0]; link.LastError != "" {
		t.Errorf("the link reports %q", link.LastError)
	}
}
