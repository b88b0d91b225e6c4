package node_test

import (
	"crypto/rand"
	"errors"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/storage"
)

// exampleNode runs configs/activemq.yaml with fake time, an in-memory disk and in-memory sockets.
type exampleNode struct {
	*broker.Node
	t       *testing.T
	stomp   *frontendtest.PipeListener
	jms     *frontendtest.PipeListener
	options []broker.Option
}

func withActiveMQExample(t *testing.T, test func(*testing.T, *exampleNode), overrides ...string) {
	users := filepath.Join(t.TempDir(), "users")
	writeUsers(t, users, "admin", "p", "app", "p", "guest", "p")
	overrides = append(overrides, "users_file="+users, "acl_file=../configs/activemq.acl", "storage.dir="+t.TempDir())
	l, err := configs.Load(configs.Sources{File: "../configs/activemq.yaml", Set: overrides}, pluginhost.Sections(broker.Standard())...)
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		n, disk := &exampleNode{t: t}, vfs.NewMem()
		n.options = []broker.Option{
			broker.FromConfig(l.Config), broker.WithFrontends("stomp", "openwire", "amqp"),
			internal.WithStorage(func(o *storage.Options) { o.FS, o.Profile.MemTableBytes = disk, 1<<20 }),
			internal.WithListen(func(address string) net.Listener {
				if strings.HasSuffix(address, ":61613") {
					n.stomp = frontendtest.NewPipeListener()
					return n.stomp
				}
				if strings.HasSuffix(address, ":61616") {
					n.jms = frontendtest.NewPipeListener()
					return n.jms
				}
				return frontendtest.NewPipeListener()
			}),
		}
		n.Node = run(t, n.options...)
		test(t, n)
	})
}

func (n *exampleNode) login(user string) *harness.STOMPClient {
	n.t.Helper()
	conn := n.stomp.Dial(n.t)
	n.t.Cleanup(func() { conn.Close() })
	c, err := harness.ConnectSTOMP(conn, "login", user, "passcode", "p", "client-id", user)
	if err != nil {
		n.t.Fatal(err)
	}
	return c
}

const noQueue = -1

// expect lets the given time pass and then checks the number of messages in a queue.
func (n *exampleNode) expect(wait time.Duration, queue string, want int64) {
	n.t.Helper()
	if wait > 24*time.Hour {
		// Simulating days of fake time is slow while the node's tickers keep firing. Stop the node for most of the
		// wait.
		if err := n.Close(); err != nil {
			n.t.Fatal(err)
		}
		time.Sleep(wait - 20*time.Minute)
		n.Node, wait = run(n.t, n.options...), 20*time.Minute
	}
	time.Sleep(wait)
	synctest.Wait()
	s, err := n.Client().Stats(n.t.Context(), queue)
	if errors.Is(err, core.ErrNoQueue) {
		s.Messages, err = noQueue, nil
	}
	if err != nil || s.Messages != want {
		n.t.Errorf("queue %s has %d messages (error %v), want %d", queue, s.Messages, err, want)
	}
}

// publish sends numbered messages to the topic "orders".
func (n *exampleNode) publish(count int) {
	p := core.TopicPublish{Topic: "orders"}
	for i := range count {
		p.Messages = append(p.Messages, core.Message{Body: []byte(strconv.Itoa(i))})
	}
	if _, err := n.Client().PublishTopic(n.t.Context(), p, nil); err != nil {
		n.t.Fatal(err)
	}
}

// readUntilIdle returns the bodies that each subscription receives until a read times out.
func readUntilIdle(c *harness.STOMPClient) map[string][]string {
	got := map[string][]string{}
	for m, err := c.Read(); err == nil; m, err = c.Read() {
		got[m.Headers["subscription"]] = append(got[m.Headers["subscription"]], m.Body)
	}
	return got
}

func TestActiveMQExampleRedeliversSixTimes(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("app")
		c.Subscribe(t, "orders", "client-individual")
		c.Must(t, "SEND", "x", "destination", "/queue/orders", "persistent", "true")
		m := c.Next(t)
		for delay := time.Second; delay <= 3125*time.Second; delay *= 5 {
			start := time.Now()
			c.Must(t, "NACK", "", "id", m.Headers["ack"])
			time.Sleep(delay - time.Second)
			m = c.Next(t)
			if time.Since(start).Round(time.Second) != delay {
				t.Errorf("redelivered after %v, want %v", time.Since(start), delay)
			}
		}
		c.Must(t, "NACK", "", "id", m.Headers["ack"])
		n.expect(time.Second, "ActiveMQ.DLQ", 1)
		n.expect(0, "orders", 0)
	})
}

// consumeOverJMS connects as "app" and creates the given consumers.
func (n *exampleNode) consumeOverJMS(consumers ...wire.ConsumerInfo) *openwiretest.Client {
	n.t.Helper()
	c, err := openwiretest.Connect(n.jms.Dial(n.t), wire.ConnectionInfo{UserName: "app", Password: "p", ClientID: "app"})
	for _, info := range consumers {
		info.PrefetchSize = 10
		if err == nil {
			_, err = c.Subscribe(info)
		}
	}
	if err != nil {
		n.t.Fatal(err)
	}
	return c
}

func TestActiveMQExampleBacksOffForJMSConsumersAcrossRestarts(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		consumers := []wire.ConsumerInfo{
			{Destination: openwiretest.Queue("orders")},
			{Destination: openwiretest.Queue("orders.fifo")},
			{Destination: openwiretest.Topic("orders"), SubscriptionName: "s"},
		}
		c := n.consumeOverJMS(consumers...)
		for _, info := range consumers {
			m := c.Text(info.Destination, "x")
			m.GroupID = "g"
			must(c.Request(m))
		}
		rejected := time.Now()
		for i, seconds := range []int64{0, 1, 5, 25, 125, 625, 3125} {
			delay := time.Duration(seconds) * time.Second
			if i%2 == 0 && i > 0 {
				must(errors.Join(c.Close(), n.Close()))
				time.Sleep(delay - 2*time.Second)
				n.Node = run(t, n.options...)
				c = n.consumeOverJMS(consumers...)
			}
			for range consumers {
				d, err := c.Receive(time.Hour)
				if d == nil {
					t.Fatalf("delivery %d did not arrive: %v", i+1, err)
				}
				properties, _ := wire.DecodeMap(d.Message.Properties)
				ms, has := properties.Get("redeliveryDelay").(int64)
				if waited := time.Since(rejected).Round(time.Second); waited != delay || int(d.RedeliveryCounter) != i || has != (i > 0) || ms != 1000*seconds {
					t.Errorf("%s: redelivery %d came after %v with %v, want redelivery %d after %v", d.Destination, d.RedeliveryCounter, waited, properties, i, delay)
				}
				must(c.Request(openwiretest.NewAck(d, wire.AckPoison)))
			}
			rejected = time.Now()
		}
		must(c.Close())
		n.expect(0, "ActiveMQ.DLQ", 3)
		n.expect(0, "orders", 0)
	})
}

func TestActiveMQExampleDiscardsExpiredAndNonPersistentMessages(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("app")
		c.Must(t, "SEND", "x", "destination", "/queue/orders", "persistent", "true", "expiration", "1000")
		time.Sleep(time.Minute)
		c.Subscribe(t, "orders", "client-individual")
		for _, persistent := range []string{"false", "true"} {
			c.Must(t, "SEND", "x", "destination", "/queue/orders", "persistent", persistent)
			c.Must(t, "NACK", "", "id", c.Next(t).Headers["ack"], "requeue", "false")
		}
		n.expect(time.Minute, "orders", 0)
		n.expect(0, "ActiveMQ.DLQ", 1)
	})
}

func TestActiveMQExampleRemovesDeadLettersIdleQueuesAndOfflineSubscribers(t *testing.T) {
	const day = 24 * time.Hour
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("app")
		c.Must(t, "SEND", "x", "destination", "/queue/orders,/queue/orders.kept", "persistent", "true")
		time.Sleep(2 * time.Hour)
		c.Subscribe(t, "orders", "client-individual")
		c.Must(t, "NACK", "", "id", c.Next(t).Headers["ack"], "requeue", "false")
		c.Subscribe(t, "orders.brief", "auto", "x-expires", "60000")
		c.Must(t, "SUBSCRIBE", "", "id", "d", "destination", "/topic/orders", "activemq.subscriptionName", "d")
		c.Must(t, "DISCONNECT", "")
		n.expect(time.Hour, "orders.brief", noQueue)
		n.publish(1)
		n.expect(3*day-2*time.Hour, "ActiveMQ.DLQ", 1)
		n.expect(2*time.Hour, "ActiveMQ.DLQ", 0)
		n.expect(4*day-2*time.Hour, "orders", 0)
		n.expect(0, "dsub/app/app/d", 1)
		n.expect(2*time.Hour, "orders", noQueue)
		n.expect(0, "dsub/app/app/d", noQueue)
		n.expect(0, "orders.kept", 1)
	})
}

func TestActiveMQExampleLimitsPrefetch(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("app")
		c.Subscribe(t, "VConsumers.a.orders", "client")
		c.Must(t, "SUBSCRIBE", "", "id", "durable", "destination", "/topic/orders", "ack", "client", "activemq.subscriptionName", "d")
		c.Must(t, "SUBSCRIBE", "", "id", "fast", "destination", "/topic/orders", "ack", "client")
		synctest.Wait()
		n.publish(1100)
		got := readUntilIdle(c)
		for id, want := range map[string]int{"VConsumers.a.orders": 1000, "durable": 200, "fast": 1100} {
			if len(got[id]) != want {
				t.Fatalf("subscription %s got %d messages, want %d", id, len(got[id]), want)
			}
		}
	}, "stomp.prefetch=5000")
}

func TestActiveMQExampleKeepsTheNewestMessagesForASlowSubscriber(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c, ack := n.login("app"), ""
		c.Must(t, "SUBSCRIBE", "", "id", "slow", "destination", "/topic/orders", "ack", "client", "prefetch-count", "300")
		synctest.Wait()
		n.publish(300)
		for range 300 {
			ack = c.Next(t).Headers["ack"]
		}
		synctest.Wait()
		n.publish(1000)
		c.Must(t, "ACK", "", "id", ack)
		for want := 1000 - 256; want < 1000; want++ {
			if got := c.Next(t).Body; got != strconv.Itoa(want) {
				t.Fatalf("got message %s, want %d", got, want)
			}
		}
	})
}

func TestActiveMQExampleTrimsABurstForAStalledSubscriber(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("app")
		c.Must(t, "SUBSCRIBE", "", "id", "auto", "destination", "/topic/orders")
		synctest.Wait()
		n.publish(9000)
		time.Sleep(2 * time.Second)
		if got := readUntilIdle(c)["auto"]; len(got) < 256 || len(got) == 9000 || got[len(got)-256] != "8744" {
			t.Errorf("got %d messages, want the newest 256 to be delivered and at least some of the older ones to be dropped", len(got))
		}
	})
}

func TestActiveMQExampleDeliversALargeBurstToAHealthySubscriber(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("app")
		c.Must(t, "SUBSCRIBE", "", "id", "auto", "destination", "/topic/orders")
		synctest.Wait()
		n.publish(15_000)
		if got := len(readUntilIdle(c)["auto"]); got != 15_000 {
			t.Errorf("got %d messages, want 15000", got)
		}
	})
}

func TestDeadLetterOfADurableSubscriptionNamesItsTopic(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c := n.login("admin")
		c.Must(t, "SUBSCRIBE", "", "id", "d", "destination", "/topic/orders", "ack", "client", "activemq.subscriptionName", "d")
		n.publish(1)
		c.Must(t, "NACK", "", "id", c.Next(t).Headers["ack"], "requeue", "false")
		c.Subscribe(t, "ActiveMQ.DLQ", "auto")
		if h := c.Next(t).Headers; h["original-destination"] != "/topic/orders" || h["x-first-death-queue"] != "dsub/admin/admin/d" {
			t.Errorf("the dead letter has headers %v, want them to name topic orders and queue dsub/admin/admin/d as its source", h)
		}
	})
}

func TestActiveMQExampleMakesEveryTopicVirtual(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		if _, _, err := n.Client().Declare(t.Context(), "VConsumers.b.orders.>", settings.QueueConfig{}); err != nil {
			t.Fatal(err)
		}
		c := n.login("app")
		c.Subscribe(t, "VConsumers.a.orders.eu", "auto")
		c.Must(t, "SEND", "x", "destination", "/topic/orders.eu")
		if h := c.Next(t).Headers; h["destination"] != "/queue/VConsumers.a.orders.eu" || h["original-destination"] != "/topic/orders.eu" {
			t.Errorf("the message has headers %v, want the consumer's queue in destination and the topic in original-destination", h)
		}
		n.expect(0, "VConsumers.b.orders.>", 1)
	})
}

func TestDelayedTopicMessageReachesANewNonDurableSubscriber(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c, start := n.login("app"), time.Now()
		c.Must(t, "SEND", "x", "destination", "/topic/orders.eu", "AMQ_SCHEDULED_DELAY", "3000")
		c.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/orders.*")
		if h := c.Next(t).Headers; h["destination"] != "/topic/orders.eu" || time.Since(start).Round(time.Second) != 3*time.Second {
			t.Errorf("got a message with headers %v after %v, want destination /topic/orders.eu after 3s", h, time.Since(start))
		}
	})
}

func TestActiveMQExampleGrantsPermissionsByGroup(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		n.login("admin").Must(t, "SEND", "x", "destination", "/queue/payroll")
		for user, destination := range map[string]string{"app": "/queue/payroll", "guest": "/topic/orders"} {
			c := n.login(user)
			c.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/orders")
			if c.Do("SEND", "x", "destination", destination) == nil {
				t.Errorf("user %s was allowed to send to %s, want an error", user, destination)
			}
		}
	})
}

// The example's limits are too large to reach in a test, so this test only checks their values. The next two tests
// check enforcement with smaller limits.
func TestActiveMQExampleSetsNodeLimits(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		if memory, store, conns := (*internal.Node)(n.Node).Limits(); memory != 2<<30 || store != 50<<30 || conns != 1000 {
			t.Errorf("the limits are %d bytes of memory, %d bytes of storage and %d connections; want 2 GiB, 50 GiB and 1000", memory, store, conns)
		}
	})
}

func TestConnectionLimitCoversAllProtocols(t *testing.T) {
	n := run(t, broker.Set("max_connections", "2"))
	first := stompAs(t, n, "ann", "a")
	mqttAs(t, n, "ann", "one", "\x00")
	dialWire(t, n.Addr("stomp")).exchange("CONNECT\n\n\x00", "max_connections")
	mqttAs(t, n, "bob", "two", "\x03")
	if _, metrics := get(t, "http://"+n.Addr("admin")+"/metrics"); !strings.Contains(metrics, `reason="max_connections"} 1`) {
		t.Error("the metrics do not count the connections refused because of max_connections")
	}
	first.exchange("DISCONNECT\nreceipt:1\n\n\x00", "RECEIPT").awaitClose()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		if _, err := harness.TryDialSTOMP(t, n.Addr("stomp")); err == nil {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("a closed connection still counts toward max_connections: %v", err)
		}
	}
}

func TestStoreLimitRefusesProducersUntilConsumersFreeSpace(t *testing.T) {
	withActiveMQExample(t, func(t *testing.T, n *exampleNode) {
		c, body, sent := n.login("app"), make([]byte, 64<<10), -1
		var err error
		for ; err == nil && sent < 100; sent++ {
			rand.Read(body)
			err = c.Do("SEND", string(body), "destination", "/queue/orders")
			time.Sleep(time.Second)
		}
		// With an ACL, one user gets three quarters of the store.
		if sent < 23 || sent > 36 || !strings.Contains(err.Error(), "storage.max_size") {
			t.Fatalf("sending failed after %d messages with %v; want a storage.max_size error after 23 to 36 messages", sent, err)
		}
		n.expect(time.Minute, "orders", int64(sent))
		c = n.login("admin")
		c.Subscribe(t, "orders", "auto")
		for range sent {
			c.Next(t)
		}
		n.expect(time.Minute, "orders", 0)
		c.Must(t, "SEND", "x", "destination", "/queue/other")
	}, "storage.max_size=2MiB")
}
