package limits

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// memoryMetric returns the value of the metric broker_memory_NAME.
func memoryMetric(t *testing.T, n *harness.Node, name string) int64 {
	t.Helper()
	_, body, err := harness.Get(t, "http://"+n.Admin+"/metrics")
	match := regexp.MustCompile(`(?m)^broker_memory_` + name + ` (.*)$`).FindSubmatch(body)
	if match == nil {
		t.Fatalf("metric broker_memory_%s is missing (error from GET /metrics: %v)", name, err)
	}
	value, _ := strconv.ParseFloat(string(match[1]), 64)
	return int64(value)
}

// awaitClientMemory waits until client connections use at most the given number of bytes of the broker's memory.
func awaitClientMemory(t *testing.T, n *harness.Node, limit int64) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		used := memoryMetric(t, n, "client_bytes")
		if used >= 0 && used <= limit {
			return
		} else if time.Now().After(end) {
			t.Fatalf("client connections use %d bytes of the broker's memory, want 0 to %d", used, limit)
		}
	}
}

func TestTemporaryQueuesShareConnectionBudget(t *testing.T) {
	n := harness.StartNode(t, "--memory", "--memory-limit", "1GiB")
	c, body := harness.DialSTOMP(t, n.STOMP), strings.Repeat("x", 1<<20)
	var err error
	for i := 0; i < 100 && err == nil; i++ {
		err = c.Do("SEND", body, "destination", fmt.Sprint("/temp-queue/t", i/15))
	}
	if evictions := memoryMetric(t, n, "evictions_total"); err == nil || evictions != 1 {
		t.Fatalf("got send error %v and %d evictions, want the broker to close the connection once for using too much memory", err, evictions)
	}
	t.Log(err)
	awaitClientMemory(t, n, 0)
}

func TestDeliveredMessagesReleaseClientMemory(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	stomp, mqtt := harness.DialSTOMP(t, n.STOMP), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "c"})
	sqs, body := harness.DialSQS(t, n), strings.Repeat("x", 512<<10)
	url := sqs.CreateQueue(t, "q", nil)
	mqtt.Subscribe(t, "t", 1)
	stomp.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/t")
	stomp.Must(t, "BEGIN", "", "transaction", "x")
	stomp.Must(t, "SEND", body, "destination", "/topic/t", "transaction", "x")
	if used := memoryMetric(t, n, "client_bytes"); used < int64(len(body)) {
		t.Errorf("the broker counts only %d bytes of client memory, want at least the size of the message in the open transaction", used)
	}
	stomp.Must(t, "COMMIT", "", "transaction", "x")
	stomp.Next(t)
	mqtt.Next(t)
	_, sendErr := sqs.Send(harness.SQSSend{QueueUrl: url, MessageBody: body})
	if got, err := sqs.Receive(url, 1, 20); len(got) != 1 {
		t.Fatalf("the SQS message did not arrive; send error: %v, receive error: %v", sendErr, err)
	}
	awaitClientMemory(t, n, 256<<10)
}

// An attack is a group of clients that send requests and never read a response.
type attack struct {
	name, address string
	clients       int
	hello         []byte
	requests      int
	request       func(i int) []byte
}

// run simulates one hostile client until ctx is done. It keeps each connection open for up to ten seconds, then
// reconnects.
func (a attack) run(ctx context.Context) {
	for ctx.Err() == nil {
		round, cancel := context.WithTimeout(ctx, 10*time.Second)
		conn, err := new(net.Dialer).DialContext(round, "tcp", a.address)
		if err == nil {
			context.AfterFunc(round, func() { _ = conn.Close() })
			_, err = conn.Write(a.hello)
		}
		for i := 0; i < a.requests && err == nil; i++ {
			_, err = conn.Write(a.request(i))
		}
		if err != nil {
			time.AfterFunc(2*time.Second, cancel)
		}
		<-round.Done()
		cancel()
	}
}

func memoryAttacks(n *harness.Node, body, backlogURL string) []attack {
	stomp := harness.EncodeSTOMP
	same := func(b []byte) func(int) []byte { return func(int) []byte { return b } }
	unfinished := func(b []byte) func(int) []byte { return same(b[:len(b)-1]) }
	mqtt := func(p *packets.ControlPacket) []byte {
		var b bytes.Buffer
		_, _ = p.WriteTo(&b)
		return b.Bytes()
	}
	subscribe := func(filter string) []byte {
		p := packets.NewControlPacket(packets.SUBSCRIBE)
		s := p.Content.(*packets.Subscribe)
		s.PacketID, s.Subscriptions = 1, []packets.SubOptions{{Topic: filter}}
		return mqtt(p)
	}
	stompHello := stomp("CONNECT", "", "accept-version", "1.2", "host", "h")
	begin := append(bytes.Clone(stompHello), stomp("BEGIN", "", "transaction", "x")...)
	mqttHello := mqtt(packets.NewControlPacket(packets.CONNECT))
	publish := mqtt(harness.Publication{Topic: "flood", Body: body}.Packet())
	receive := fmt.Appendf(nil, `{"QueueUrl":%q,"MaxNumberOfMessages":10,"VisibilityTimeout":0}`, backlogURL)
	return []attack{
		{"temporary", n.STOMP, 20, stompHello, 450, func(i int) []byte {
			return stomp("SEND", body, "destination", fmt.Sprint("/temp-queue/", i/15))
		}},
		{"transactions", n.STOMP, 40, begin, 15, same(stomp("SEND", body, "destination", "/topic/x", "transaction", "x"))},
		{"stomp-uploads", n.STOMP, 150, stompHello, 1, unfinished(stomp("SEND", body+body+body, "destination", "/topic/x"))},
		{"stomp-idle", n.STOMP, 200, stompHello, 1, same(stomp("SEND", body+body, "destination", "/topic/x", "a", "b"))},
		{"selectors", n.STOMP, 10, stompHello, 1000, func(i int) []byte {
			return stomp("SUBSCRIBE", "", "id", fmt.Sprint(i), "destination", "/topic/y", "selector", strings.Repeat("a=1 OR ", 1000)+"a=2")
		}},
		{"flood-stomp", n.STOMP, 200, stompHello, 1, same(stomp("SUBSCRIBE", "", "id", "1", "destination", "/topic/flood"))},
		{"flood-mqtt", n.MQTT, 200, mqttHello, 1, same(subscribe("flood"))},
		{"flood-publishers", n.MQTT, 4, mqttHello, 100, same(publish)},
		{"mqtt-uploads", n.MQTT, 300, mqttHello, 1, unfinished(publish)},
		{"filters", n.MQTT, 10, mqttHello, 10_000, func(i int) []byte { return subscribe(fmt.Sprint(i, strings.Repeat("/level", 120))) }},
		{"sqs-uploads", n.SQS, 150, nil, 1, unfinished(harness.SQSRequest(n.SQS, "SendMessage", []byte(body+body+body)))},
		{"sqs-responses", n.SQS, 150, nil, 10, same(harness.SQSRequest(n.SQS, "ReceiveMessage", receive))},
		{"connections", n.MQTT, 2000, mqttHello, 0, nil},
	}
}

// roundTrip connects with every protocol, sends a message with each, and checks that all three arrive.
func roundTrip(t *testing.T, n *harness.Node, url, body string) {
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	mqtt := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "good"})
	defer func() { _, _, _ = sqs.Conn.Close(), stomp.Conn.Close(), mqtt.Conn.Close() }()
	mqtt.Subscribe(t, "good", 1)
	mqtt.MustPublish(t, harness.Publication{Topic: "good", Body: body, QoS: 1})
	if got := mqtt.Next(t); string(got.Payload) != body {
		t.Fatalf("MQTT delivered %q, want %q", got.Payload, body)
	}
	stomp.Must(t, "SEND", body, "destination", "/queue/good")
	if _, err := sqs.Send(harness.SQSSend{QueueUrl: url, MessageBody: body}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		got, err := sqs.Receive(url, 1, 10)
		if len(got) != 1 || got[0].Body != body {
			t.Fatalf("SQS delivered %v with error %v, want %q", got, err, body)
		}
		if err := sqs.Delete(url, got[0].ReceiptHandle); err != nil {
			t.Fatal(err)
		}
	}
}

// TestMemoryLimitUnderAbuse limits a broker to 512 MiB and attacks it over every protocol, while one client behaves
// normally. All clients are anonymous, so the broker cannot tell them apart by user name.
//
// LEASEMQ_ABUSE_TIME sets the duration. LEASEMQ_ABUSE_ONLY selects the attacks whose names contain the given text.
func TestMemoryLimitUnderAbuse(t *testing.T) {
	soakOnly(t)
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("LEASEMQ_ABUSE_TIME"), "5m"))
	if err != nil {
		t.Fatal(err)
	}
	n := harness.StartNode(t, "--data", t.TempDir(), "--memory-limit", "512MiB")
	sqs, body := harness.DialSQS(t, n), harness.RandomText(harness.NewRand(t), 1_000_000)
	url, backlogURL := sqs.CreateQueue(t, "good", nil), sqs.CreateQueue(t, "backlog", nil)
	const backlog = 200 // number of 1 MB messages to queue; enough to fill the store's caches
	for range backlog {
		if _, err := sqs.Send(harness.SQSSend{QueueUrl: backlogURL, MessageBody: body}); err != nil {
			t.Fatal(err)
		}
	}
	var attackers sync.WaitGroup
	defer attackers.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	for _, a := range memoryAttacks(n, body, backlogURL) {
		for i := 0; i < a.clients && strings.Contains(a.name, os.Getenv("LEASEMQ_ABUSE_ONLY")); i++ {
			attackers.Go(func() { a.run(ctx) })
		}
	}
	rounds, slowest := 0, time.Duration(0)
	for ; ctx.Err() == nil; rounds++ {
		began := time.Now()
		roundTrip(t, n, url, fmt.Sprint("message ", rounds))
		slowest = max(slowest, time.Since(began))
		time.Sleep(50 * time.Millisecond)
	}
	usage, err := harness.ProcessMemory(n.PID())
	t.Logf("peak RSS %d MiB, %d round trips, slowest %v, %d evictions, %d refusals", usage.Peak>>20, rounds, slowest,
		memoryMetric(t, n, "evictions_total"), memoryMetric(t, n, "refusals_total"))
	if err != nil || usage.Peak >= 512<<20 {
		t.Errorf("the broker's peak memory use reached its limit of 512 MiB (error: %v)", err)
	}
	awaitClientMemory(t, n, 256<<10)
	if got := harness.DialSQS(t, n).Attributes(t, backlogURL)["ApproximateNumberOfMessages"]; got != fmt.Sprint(backlog) {
		t.Errorf("the backlog has %s messages, want %d", got, backlog)
	}
}

func TestFullMemoryStoreRefusesPublishesUntilDrained(t *testing.T) {
	soakOnly(t)
	n := harness.StartNode(t, "--memory", "--memory-limit", "256MiB")
	sqs, body := harness.DialSQS(t, n), harness.RandomText(harness.NewRand(t), 500_000)
	url, stored := sqs.CreateQueue(t, "q", nil), 0
	send := func() bool {
		_, err := sqs.Send(harness.SQSSend{QueueUrl: url, MessageBody: body})
		return err == nil
	}
	for ; send(); stored++ {
		if stored > 400 {
			t.Fatal("the broker accepted more than 400 messages, want it to reject sends once its store is full")
		}
	}
	for range stored {
		if got, err := sqs.Receive(url, 1, 10); len(got) != 1 || sqs.Delete(url, got[0].ReceiptHandle) != nil {
			t.Fatalf("an accepted message is missing: %v", err)
		}
	}
	for end := time.Now().Add(time.Minute); !send(); time.Sleep(time.Second) {
		if time.Now().After(end) {
			t.Fatal("the empty store still refuses publishes")
		}
	}
	if usage, err := harness.ProcessMemory(n.PID()); err != nil || usage.Peak >= 256<<20 {
		t.Errorf("peak resident memory is %d MiB (error: %v), want less than 256 MiB", usage.Peak>>20, err)
	}
}

func TestFanOutLargerThanMemoryLimitEvictsNobody(t *testing.T) {
	soakOnly(t)
	n := harness.StartNode(t, "--memory", "--memory-limit", "256MiB")
	var readers sync.WaitGroup
	for i := range 400 {
		c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint(i)})
		c.Subscribe(t, "t", 1)
		readers.Go(func() {
			if _, err := c.Await(packets.PUBLISH); err != nil {
				t.Error(err)
			}
		})
	}
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", strings.Repeat("x", 1<<20), "destination", "/topic/t")
	readers.Wait()
}

func soakOnly(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("set LEASEMQ_SOAK=1 to run this test")
	}
}

func TestLargeStoredBindingsLeaveRoomForOrdinaryOnes(t *testing.T) {
	n := harness.StartNode(t, "--memory", "--memory-limit", "128MiB")
	c, selector := harness.DialSTOMP(t, n.STOMP), strings.Repeat("a=1 OR ", 1000)+"a=2"
	var err error
	for i := 0; i < 30 && err == nil; i++ {
		err = c.Do("SUBSCRIBE", "", "id", fmt.Sprint(i), "destination", "/topic/t", "durable", "true", "selector", selector)
	}
	if !strings.Contains(fmt.Sprint(err), "Quota exceeded") || memoryMetric(t, n, "refusals_total") != 1 {
		t.Fatalf("got error %v, want \"Quota exceeded\" and broker_memory_refusals_total = 1", err)
	}
	harness.DialSTOMP(t, n.STOMP).Must(t, "SUBSCRIBE", "", "id", "small", "destination", "/topic/t", "durable", "true")
}

func TestMessageGroupsCannotExhaustMemory(t *testing.T) {
	soakOnly(t)
	n := harness.StartNode(t, "--data", t.TempDir(), "--memory-limit", "256MiB")
	c := harness.DialSTOMP(t, n.STOMP)
	for i := 0; c.Write(harness.EncodeSTOMP("SEND", "x", "destination", "/queue/q", "JMSXGroupID", fmt.Sprint(i))) == nil; i++ {
		if i > 2_000_000 {
			t.Fatal("publishes were never refused")
		}
	}
	usage, err := harness.ProcessMemory(n.PID())
	if t.Logf("peak RSS %d MiB", usage.Peak>>20); err != nil || usage.Peak >= 256<<20 {
		t.Errorf("the broker's peak memory use reached its limit of 256 MiB (error: %v)", err)
	}
	if memoryMetric(t, n, "refusals_total") == 0 {
		t.Error("a publish was refused, but the metric broker_memory_refusals_total is still 0")
	}
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "x", "destination", "/queue/other", "JMSXGroupID", "g")
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "x", "destination", "/queue/q")
}
