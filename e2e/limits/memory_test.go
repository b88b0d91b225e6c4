package limits

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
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
	tier.Integration(t)
	n := harness.StartNode(t, "--memory", "--memory-limit", "2GiB") // with less, the backlogs would shrink first
	c, body := harness.DialSTOMP(t, n.STOMP), strings.Repeat("x", 1<<20)
	var err error
	for i := 0; i < 220 && err == nil; i++ { // the limit is 192 MiB
		err = c.Do("SEND", body, "destination", fmt.Sprint("/temp-queue/t", i/15))
	}
	if evictions := memoryMetric(t, n, "evictions_total"); err == nil || evictions != 1 {
		t.Fatalf("got send error %v and %d evictions, want the broker to close the connection once for using too much memory", err, evictions)
	}
	t.Log(err)
	awaitClientMemory(t, n, 0)
}

func TestDeliveredMessagesReleaseClientMemory(t *testing.T) {
	tier.Integration(t)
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
	tier.Integration(t)
	n := harness.StartNode(t, "--memory", "--memory-limit", "128MiB")
	c, selector := harness.DialSTOMP(t, n.STOMP), strings.Repeat("a=1 OR ", 1000)+"a=2"
	var err error
	for i := 0; i < 70 && err == nil; i++ {
		err = c.Do("SUBSCRIBE", "", "id", fmt.Sprint(i), "destination", "/topic/t", "durable", "true", "selector", selector)
	}
	if !strings.Contains(fmt.Sprint(err), "Quota exceeded") || memoryMetric(t, n, "refusals_total") != 1 {
		t.Fatalf("got error %v, want \"Quota exceeded\" and broker_memory_refusals_total = 1", err)
	}
	harness.DialSTOMP(t, n.STOMP).Must(t, "SUBSCRIBE", "", "id", "small", "destination", "/topic/t", "durable", "true")
}
