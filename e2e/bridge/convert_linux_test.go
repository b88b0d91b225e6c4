package bridge

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/testing/tier"
)

// convertXML converts the text of an activemq.xml file, and returns the directory of the result.
func convertXML(t *testing.T, format string, args ...any) string {
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "config", "convert", "--from", "activemq", configFile(t, format, args...), "--out", dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return dir
}

func startConverted(t *testing.T, dir string, args ...string) *site {
	ports := filepath.Join(dir, "ports.json")
	n := harness.SpawnWithPrefix(t, nil, append(args, "--config", filepath.Join(dir, "broker.yaml"), "--ports-file", ports, "--admin-listen", "127.0.0.1:0")...)
	n.AwaitListeners(ports)
	return &site{api: api{t: t, addr: n.Admin}, node: n}
}

func readFile(t *testing.T, dir, name string) string {
	data, err := os.ReadFile(filepath.Join(dir, name))
	must(t, err)
	return string(data)
}

// convertSite converts the file of a broker at a host, and takes the steps that the report names for that broker.
func convertSite(t *testing.T, host, elements, connectors string) (dir string) {
	dir = convertXML(t, `<broker brokerName="%s">%s<transportConnectors>%s<transportConnector uri="tcp://127.0.0.1:0"/>
		<transportConnector uri="stomp://127.0.0.1:0"/></transportConnectors></broker>`, host, elements, connectors)
	report := readFile(t, dir, "report.txt")
	if m := regexp.MustCompile(`add (<transportConnector .*/>)`).FindStringSubmatch(report); m != nil && connectors == "" {
		return convertSite(t, host, elements, strings.Replace(m[1], "0.0.0.0", host, 1))
	}
	if m := regexp.MustCompile(`in the file acl, uncomment "# (\w+)"`).FindStringSubmatch(report); m != nil {
		acl := strings.ReplaceAll(readFile(t, dir, "acl"), "# "+m[1]+"\n", m[1]+"\n")
		must(t, os.WriteFile(filepath.Join(dir, "acl"), []byte(acl), 0o600))
	}
	return dir
}

// convertedNetwork starts two brokers with the same plugins. In their network connectors, ${peer} is the URI of the other one.
// The second connector may be empty.
func convertedNetwork(t *testing.T, plugins, first, second string) (a, b *site) {
	subnet := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(250), rand.IntN(250)) // converted bridges use the standard port
	hosts := []string{subnet + "1", subnet + "2"}
	var dirs []string
	for i, connector := range []string{first, second} {
		t.Setenv("peer", "static:(tcp://"+hosts[1-i]+":61616)")
		listener := ""
		if connector == "" { // the other broker's report asks for it
			listener = `<transportConnector uri="amqp://` + hosts[i] + `:5672"/>`
		}
		elements := "<plugins>" + plugins + "</plugins><networkConnectors>" + connector + "</networkConnectors>"
		dirs = append(dirs, convertSite(t, hosts[i], elements, listener))
	}
	if second == "" && strings.Contains(readFile(t, dirs[0], "report.txt"), "MOVE these links") {
		moveIncomingLink(t, dirs[0], dirs[1], hosts[0])
	}
	var sites []*site
	for _, dir := range dirs {
		s := startConverted(t, dir)
		if plugins != "" {
			s.token = strings.TrimSpace(readFile(t, dir, "admin-token"))
		}
		await(t, "the broker to be ready", func() error { return s.call("GET /readyz", nil, nil) })
		sites = append(sites, s)
	}
	for i, s := range sites {
		if strings.Contains(readFile(t, dirs[i], "broker.yaml"), "remotes:") {
			s.awaitLinks(bridge.StateIdle)
		}
	}
	return sites[0], sites[1]
}

// moveIncomingLink moves the link of the broker at a host from its directory to that of a broker without links.
func moveIncomingLink(t *testing.T, from, to, host string) {
	const file = "broker.yaml"
	config := readFile(t, from, file)
	link := regexp.MustCompile(` +- name: .*\n +direction: in\n( {10}.*\n)+`).FindString(config)
	must(t, os.WriteFile(filepath.Join(from, file), []byte(strings.Replace(config, link, "", 1)), 0o600))
	const format = "%sbridge:\n  site: b\n  remotes:\n    - name: a\n      urls: [\"amqp://%s\"]\n      links:\n%s"
	must(t, os.WriteFile(filepath.Join(to, file), fmt.Appendf(nil, format, readFile(t, to, file), host, link), 0o600))
}

// requireFlow checks that n messages from one broker reach a subscriber at another, in order.
func requireFlow(t *testing.T, from, to *site, destination string, n int) {
	t.Helper()
	producer, consumer := harness.DialSTOMP(t, from.node.STOMP), harness.DialSTOMP(t, to.node.STOMP)
	consumer.Must(t, "SUBSCRIBE", "", "id", "s", "destination", destination)
	for i := range n {
		producer.Must(t, "SEND", strconv.Itoa(i), "destination", destination)
	}
	for i := range n {
		if got := consumer.Next(t).Body; got != strconv.Itoa(i) {
			t.Fatalf("%s: got message %s, want %d", destination, got, i)
		}
	}
}

func TestConvertedConnectorsKeepTheirDirection(t *testing.T) {
	tier.Slow(t)
	const oneWay = `<networkConnector uri="${peer}" prefetchSize="5"/>`
	for _, c := range []struct {
		name, first, second string
		returns             bool
	}{
		{"one-way", oneWay, "", false},
		{"mutual", oneWay, oneWay, true},
		{"duplex", `<networkConnector uri="${peer}" duplex="true"/>`, "", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, b := convertedNetwork(t, "", c.first, c.second)
			atA, atB := harness.DialSTOMP(t, a.node.STOMP), harness.DialSTOMP(t, b.node.STOMP)
			atA.Must(t, "SEND", "", "destination", "/queue/unwanted")
			atA.Subscribe(t, "back", "auto")
			atB.Must(t, "SEND", "", "destination", "/queue/back")
			for _, color := range []string{"red", "blue"} {
				atA.Must(t, "SEND", color, "destination", "/queue/colors", "color", color)
			}
			atB.Subscribe(t, "colors", "auto", "selector", "color = 'blue'")
			atB.Next(t)
			requireFlow(t, a, b, "/queue/jobs", 60)
			requireFlow(t, a, b, "/topic/news", 10)
			requireFlow(t, a, a, "/queue/jobs", 20) // the local subscriber precedes the one that still waits at b
			a.awaitMessages("unwanted", 1)
			a.awaitMessages("colors", 1)
			if c.returns {
				atA.Next(t)
			} else {
				b.awaitMessages("back", 1)
			}
		})
	}
}

func TestConvertedSitesServeVirtualTopicsAndReplies(t *testing.T) {
	conformanceOnly(t)
	const users = `<simpleAuthenticationPlugin><users>
		<authenticationUser username="site" password="secret" groups="all"/>
		<authenticationUser username="guest" password="guest" groups="all"/>
		<authenticationUser username="billing" password="billing" groups="billing"/></users></simpleAuthenticationPlugin>`
	const permissions = `<authorizationPlugin><map><authorizationMap><authorizationEntries>
		<authorizationEntry queue=">" read="all" write="all" admin="all"/>
		<authorizationEntry topic=">" read="all" write="all" admin="all"/>
		<authorizationEntry queue="Consumer.billing.>" read="billing" write="billing" admin="billing"/>
		</authorizationEntries></authorizationMap></map></authorizationPlugin>`
	const (
		plain      = `<networkConnector uri="${peer}"/>`
		login      = `<networkConnector uri="${peer}" userName="site" password="secret"/>`
		queuesOnly = `<networkConnector uri="${peer}">
			<excludedDestinations><topic physicalName="VirtualTopic.orders"/></excludedDestinations></networkConnector>`
	)
	for _, c := range []struct{ name, plugins, first, second string }{
		{"open", "", plain, plain},
		{"users", users, login, login},
		{"permissions", users + permissions, login, login},
		{"duplex", "", `<networkConnector uri="${peer}" duplex="true"/>`, plain},
		{"one-way", "", plain, ""},
		{"excluded topic", "", queuesOnly, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			a, b := convertedNetwork(t, c.plugins, c.first, c.second)
			requireSharedConsumerQueue(t, a, b)
			if c.second != "" {
				runNetwork(t, "tcp://"+a.node.Listeners["openwire"], "tcp://"+b.node.Listeners["openwire"], "queue", "selector", "virtual")
			}
		})
	}
}

// requireSharedConsumerQueue checks that a group with consumers at both sites gets each message from the first site once.
func requireSharedConsumerQueue(t *testing.T, a, b *site) {
	const queue = "Consumer.billing.VirtualTopic.orders"
	login := func(s *site, user string) *harness.STOMPClient {
		return harness.DialSTOMP(t, s.node.STOMP, "login", user, "passcode", user)
	}
	publisher, atA, atB := login(a, "guest"), login(a, "billing"), login(b, "billing")
	atA.Subscribe(t, queue, "client-individual", "activemq.prefetchSize", "1") // holds the first message
	atB.Subscribe(t, queue, "auto")
	atB.Must(t, "SUBSCRIBE", "", "id", "end", "destination", "/topic/VirtualTopic.end")
	var got []string
	for i, consumer := range []*harness.STOMPClient{atA, atB, atB} {
		publisher.Must(t, "SEND", strconv.Itoa(i), "destination", "/topic/VirtualTopic.orders")
		got = append(got, consumer.Next(t).Body)
	}
	for _, destination := range []string{"/topic/VirtualTopic.end", "/queue/" + queue} { // these follow any repeat on their links
		publisher.Must(t, "SEND", "end", "destination", destination)
		got = append(got, atB.Next(t).Body)
	}
	if want := []string{"0", "1", "2", "end", "end"}; !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestConvertedPairKeepsMessages(t *testing.T) {
	tier.Slow(t)
	first, second := convertXML(t, `<beans><broker>
		<persistenceAdapter><jdbcPersistenceAdapter dataSource="#db"><locker><lease-database-locker/></locker></jdbcPersistenceAdapter></persistenceAdapter>
		<transportConnectors><transportConnector uri="stomp://127.0.0.1:0"/></transportConnectors>
		<destinations><queue physicalName="kept"/></destinations></broker>
		<bean id="db"><property name="url" value="jdbc:postgresql://%s/leasemq"/>
		<property name="username" value="leasemq"/><property name="password" value="%s"/></bean></beans>`,
		postgrestest.Start(t).Addr, postgrestest.Password), t.TempDir()
	must(t, os.CopyFS(second, os.DirFS(first)))
	free := clustertest.FreeAddresses(t, 4)
	start := func(i int, dir string) *site { // with the settings that the report asks for
		return startConverted(t, dir, "--node", fmt.Sprint("n", i), "--gossip-listen", free[i], "--cluster-listen", free[2+i],
			"--cluster-relay-listen", ":0", "--join", free[0]+","+free[1])
	}
	pair := []*site{start(0, first), start(1, second)}
	for _, s := range pair {
		s.awaitMessages("kept", 0)
	}
	requireFlow(t, pair[0], pair[1], "/queue/jobs", 10)
	pair[0].send("kept", numbered(0, 10))
	for i, dir := range []string{first, second} { // one of them is the primary
		await(t, "the other broker to be ready", func() error { return pair[1-i].call("GET /readyz", nil, nil) })
		pair[i].node.Kill()
		pair[1-i].awaitMessages("kept", 10)
		must(t, os.Remove(filepath.Join(dir, "ports.json")))
		pair[i] = start(i, dir)
	}
}
