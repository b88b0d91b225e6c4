package docs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestGrowFromOneBrokerToTwoShards follows the guides from a secured broker to a cluster, and then to a second shard. The
// clients get their credentials and their CA once, and afterward change only the address.
func TestGrowFromOneBrokerToTwoShards(t *testing.T) {
	tier.Integration(t)
	machines := newMachines(t, 7)
	g := &growth{t: t, operator: machines[0], nodes: machines[1:]}

	standalone := g.startStandalone()
	clients := g.newClients()
	clients.subscribe(g.operator.host)
	clients.send(g.operator.host, "standalone")

	g.convert(standalone)
	clients.send(g.nodes[0].host, "through a")
	clients.receive(g.nodes[1].host)
	clients.send(g.nodes[1].host, "through b")

	g.addShard()
	g.admin("broker queue set orders --shards all")
	clients.send(g.nodes[3].host, "through a1")
	clients.send(g.nodes[0].host, "through a again")
	clients.receive(g.nodes[4].host)
}

// growth is an installation. Its operator works on the machine of the standalone broker.
type growth struct {
	t        *testing.T
	operator *machine
	nodes    []*machine // a, b, c, a1, b1, c1
}

// guide returns the shell blocks under a heading, with the addresses of the test's machines.
func (g *growth) guide(page, heading string) (blocks []string) {
	_, section, _ := strings.Cut(readFile(g.t, page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	var addresses []string
	for i, m := range g.nodes {
		addresses = append(addresses, fmt.Sprintf("10.0.%d.%d", i/3, i%3+1), m.host)
	}
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)\n *```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, strings.NewReplacer(addresses...).Replace(match[1]))
	}
	if blocks == nil {
		g.t.Fatalf("%s has no commands under %q", page, heading)
	}
	return blocks
}

func (g *growth) serve(m *machine, command string) *harness.Node {
	n := harness.SpawnCommand(g.t, m.command("exec "+command))
	g.t.Cleanup(func() {
		if g.t.Failed() {
			g.t.Logf("log of %s:\n%s", command, n.Log)
		}
	})
	return n
}

// await repeats a script of the operator until it succeeds.
func (g *growth) await(script string) {
	g.t.Helper()
	retry(g.t, func() error {
		_, err := g.operator.try(g.t, script)
		return err
	})
}

func (g *growth) admin(script string) { g.await(". cluster/admin.env; " + script) }

func (g *growth) startStandalone() *harness.Node {
	initialize, serve, _ := strings.Cut(g.guide("docs/deploy/security.md", "Security")[0], "\n")
	g.operator.run(g.t, initialize)
	n := g.serve(g.operator, serve)
	g.await(". leasemq/admin.env; broker queue create orders")
	return n
}

func (g *growth) convert(standalone *harness.Node) {
	steps := g.guide("docs/operate/cluster.md", "Convert a standalone broker to a cluster")
	g.t.Log(g.operator.run(g.t, steps[0]))
	standalone.Stop()
	scp := "scp() { case $3 in"
	for _, m := range g.nodes {
		scp += fmt.Sprintf(` %s:) cp -rp "$2" '%s';;`, m.host, m.dir)
	}
	g.operator.run(g.t, scp+" esac; }\n"+steps[1])
	for i, serve := range strings.Split(steps[2], "\n") {
		g.serve(g.nodes[i], serve)
	}
	g.await(steps[3] + " --yes")
}

func (g *growth) addShard() {
	added := g.nodes[3:]
	g.operator.run(g.t, fmt.Sprintf("broker cert renew cluster --host %s,%s\n"+
		"broker cert renew cluster/c --ca-key cluster/ca-key.pem --host %s", added[0].host, added[1].host, added[2].host))
	var join []string
	for _, m := range g.nodes {
		join = append(join, m.host+":7946")
	}
	for i, serve := range strings.Split(g.guide("docs/advanced/sharding.md", "Add a shard")[0], "\n") {
		name := []string{"a", "b", "c"}[i]
		g.operator.run(g.t, fmt.Sprintf("cp cluster/%s/server.pem '%s/%[1]s'", name, g.nodes[i].dir))
		added[i].run(g.t, fmt.Sprintf("cp -rp '%s/%s' etc; rm -rf etc/data", g.operator.dir, "cluster/"+name))
		g.serve(added[i], strings.Replace(serve, "/etc/leasemq", "etc", 1)+" --join "+strings.Join(join, ","))
	}
	g.admin("broker shard add 1")
	g.admin("broker shard ls")
}

// growthClients are applications with fixed credentials. Some are from the broker's files, and others from its API.
type growthClients struct {
	t                           *testing.T
	tls                         *tls.Config
	appPassword, workerPassword string
	keys                        []aws.CredentialsProvider
	queued, published           []string // sent, but not received yet
}

func (g *growth) newClients() *growthClients {
	value := func(script string) string {
		return strings.TrimSpace(g.operator.run(g.t, ". leasemq/app.env; . leasemq/admin.env; "+script))
	}
	c := &growthClients{t: g.t, tls: &tls.Config{RootCAs: x509.NewCertPool()}}
	c.tls.RootCAs.AppendCertsFromPEM([]byte(value("cat leasemq/ca.pem")))
	c.appPassword = value(`echo "$APP_PASSWORD"`)
	c.workerPassword = value("broker user add worker --generate --rule 'topic read lamps/#' 2>/dev/null")
	c.keys = []aws.CredentialsProvider{
		credentials.NewStaticCredentialsProvider("app", value(`echo "$AWS_SECRET_ACCESS_KEY"`), ""),
		credentials.NewStaticCredentialsProvider("later", value("broker user key add later --user app 2>/dev/null"), ""),
	}
	return c
}

func (c *growthClients) dial(host, port string) (net.Conn, error) {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", net.JoinHostPort(host, port), c.tls)
	if err == nil {
		c.t.Cleanup(func() { _ = conn.Close() })
	}
	return conn, err
}

func (c *growthClients) stomp(host string, headers ...string) (client *harness.STOMPClient) {
	retry(c.t, func() error {
		conn, err := c.dial(host, "61614")
		if err == nil {
			client, err = harness.ConnectSTOMP(conn, append(headers, "login", "app", "passcode", c.appPassword)...)
		}
		return err
	})
	return client
}

func (c *growthClients) mqtt(host, id, user, password string) (client *harness.MQTTClient) {
	retry(c.t, func() error {
		conn, err := c.dial(host, "8883")
		if err == nil {
			client, err = harness.ConnectMQTT(conn, harness.MQTTSession{ID: id, Expiry: 86400, User: user, Password: password})
		}
		return err
	})
	return client
}

// lamps connects the persistent sessions: one of a user from the files, and one of a user from the API.
func (c *growthClients) lamps(host string) []*harness.MQTTClient {
	return []*harness.MQTTClient{
		c.mqtt(host, "lamp", "app", c.appPassword), c.mqtt(host, "other-lamp", "worker", c.workerPassword),
	}
}

// dashboard opens the durable subscription.
func (c *growthClients) dashboard(host string) *harness.STOMPClient {
	client := c.stomp(host, "client-id", "dashboard")
	client.Must(c.t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/news", "ack", "client-individual",
		"activemq.subscriptionName", "news")
	return client
}

func (c *growthClients) sqs(host string, key aws.CredentialsProvider) (client *sqs.Client, queueURL *string) {
	endpoint := "https://" + host + ":9334"
	return sqs.NewFromConfig(aws.Config{
		BaseEndpoint: &endpoint, Region: "us-east-1", Credentials: key,
		HTTPClient: &http.Client{Transport: &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}},
	}), new(endpoint + "/000000000000/orders")
}

// subscribe creates the stored sessions, and leaves them offline.
func (c *growthClients) subscribe(host string) {
	for _, lamp := range c.lamps(host) {
		lamp.Subscribe(c.t, "lamps/1", 1)
		c.disconnect(lamp)
	}
	c.dashboard(host).Must(c.t, "DISCONNECT", "")
}

// disconnect returns once the broker has closed the connection.
func (c *growthClients) disconnect(client *harness.MQTTClient) {
	check(c.t, client.Write(packets.NewControlPacket(packets.DISCONNECT)))
	for {
		if _, err := client.Read(); err != nil {
			return
		}
	}
}

// send sends to the queue with STOMP and with each access key, and publishes to the stored sessions.
func (c *growthClients) send(host, body string) {
	producer := c.stomp(host)
	producer.Must(c.t, "SEND", body, "destination", "/queue/orders")
	c.queued = append(c.queued, body)
	for i, key := range c.keys {
		client, url := c.sqs(host, key)
		text := fmt.Sprint(body, " with key ", i)
		_, err := client.SendMessage(c.t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: &text})
		check(c.t, err)
		c.queued = append(c.queued, text)
	}
	producer.Must(c.t, "SEND", body, "destination", "/topic/news", "persistent", "true")
	c.mqtt(host, "switch", "app", c.appPassword).MustPublish(c.t, harness.Publication{Topic: "lamps/1", Body: body, QoS: 1})
	c.published = append(c.published, body)
}

// receive expects everything that was sent since its last call. The MQTT clients do not subscribe again.
func (c *growthClients) receive(host string) {
	for _, lamp := range c.lamps(host) {
		if !lamp.SessionPresent {
			c.t.Fatalf("%s has no stored MQTT session", host)
		}
		for _, want := range c.published {
			if got := string(lamp.Next(c.t).Payload); got != want {
				c.t.Fatalf("the MQTT session got %q, want %q", got, want)
			}
		}
		c.disconnect(lamp)
	}
	dashboard := c.dashboard(host)
	for _, want := range c.published {
		got := dashboard.Next(c.t)
		if got.Body != want {
			c.t.Fatalf("the durable subscription got %q, want %q", got.Body, want)
		}
		dashboard.Must(c.t, "ACK", "", "id", got.Headers["ack"])
	}
	dashboard.Must(c.t, "DISCONNECT", "")
	c.published = nil

	client, url := c.sqs(host, c.keys[0])
	retry(c.t, func() error {
		out, err := client.ReceiveMessage(c.t.Context(), &sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 10})
		check(c.t, err)
		for _, m := range out.Messages {
			c.queued = slices.DeleteFunc(c.queued, func(body string) bool { return body == *m.Body })
			_, err := client.DeleteMessage(c.t.Context(), &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: m.ReceiptHandle})
			check(c.t, err)
		}
		if len(c.queued) > 0 {
			return fmt.Errorf("the queue has not delivered %q", c.queued)
		}
		return nil
	})
}

// retry repeats a function until it succeeds.
func retry(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(harness.StartTimeout)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(250 * time.Millisecond)
	}
}
