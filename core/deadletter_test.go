package core_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// A receive that dead-letters a message returns only after the message is in the dead-letter queue.
func TestReceiveWaitsForDeadLettering(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem(), gate: newGate()}
	n.open()
	defer n.close()
	ctx := t.Context()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	if _, _, err := n.client.Declare(ctx, "dead", cfg); err != nil {
		t.Fatal(err)
	}
	cfg.Redelivery = settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "dead"}
	if _, _, err := n.client.Declare(ctx, "q", cfg); err != nil {
		t.Fatal(err)
	}
	if _, err := n.client.Publish(ctx, "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
		t.Fatal(err)
	}
	receive := func(queue string) int {
		got, err := n.client.Receive(ctx, queue, core.ReceiveOptions{Max: 1, Visibility: core.Immediately}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return len(got)
	}
	n.gate.slow(50 * time.Millisecond)
	if receive("q") != 1 || receive("q") != 0 || receive("dead") != 1 {
		t.Error("the message is not in the dead-letter queue")
	}
}

// Dead-lettering writes a message again, so it must be paced like a publish.
func TestExpiryOfLargeMessageWaitsForTheStore(t *testing.T) {
	const size = 200 << 10
	var waits atomic.Int64
	tune := func(o *core.Options) { o.AwaitStore = func(messageBytes int) { waits.Add(int64(messageBytes / size)) } }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-dead", settings.QueueConfig{}))
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5}}))
		n.ok(n.send("ann", "a-q", core.Message{Body: make([]byte, size), TTL: time.Second}))
		time.Sleep(10 * time.Second)
		if got := waits.Load(); got != 2 {
			t.Errorf("the engine waited for the store %d times, want once for the publish and once for the dead letter", got)
		}
	})
}

func TestDeadLetterName(t *testing.T) {
	if got, want := settings.DeadLetterName("{queue}.dead", "dsub/app/news"), "dsub.app.news.dead"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	long := strings.Repeat("é", 125)
	a, b := settings.DeadLetterName("DLQ{queue}", long+"a.fifo"), settings.DeadLetterName("DLQ{queue}", long+"b.fifo")
	if a == b || len(a) > settings.MaxQueueNameBytes || !utf8.ValidString(a) || !strings.HasSuffix(a, ".fifo") {
		t.Errorf("got %q and %q, want two valid FIFO queue names", a, b)
	}
}

func TestPersistentOnlyDiscardsNonPersistentMessages(t *testing.T) {
	n := &node{t: t, fs: vfs.NewMem()}
	n.open()
	defer n.close()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Redelivery = settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "dead", PersistentOnly: true}
	if _, _, err := n.client.Declare(t.Context(), "q", cfg); err != nil {
		t.Fatal(err)
	}
	if _, err := n.client.Publish(t.Context(), "q", []core.Message{
		{Origin: core.OriginSTOMP, Attributes: []core.Attribute{{Kind: core.AttributeProperty, Name: "persistent", Value: []byte("false")}}},
		{Origin: core.OriginMQTT, Attributes: []core.Attribute{{Kind: core.AttributeProperty, Name: "mqtt.qos", Value: []byte("0")}}},
		{Origin: core.OriginSQS},
	}, nil); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		queue string
		want  int
	}{{"q", 3}, {"q", 0}, {"dead", 1}} {
		if got, err := n.client.Receive(t.Context(), step.queue, core.ReceiveOptions{Visibility: core.Immediately, Max: 10}, nil); err != nil || len(got) != step.want {
			t.Fatalf("queue %s delivered %d messages and error %v, want %d", step.queue, len(got), err, step.want)
		}
	}
}

func TestImmediateMessageSurvivesSlowCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewMem()}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		publish := func(body string) {
			if _, err := n.client.Publish(t.Context(), "q", []core.Message{{Body: []byte(body), TTL: core.TTLImmediate}}, nil); err != nil {
				t.Error(err)
			}
		}
		publish("missed")
		n.gate.hold()
		time.AfterFunc(time.Second, func() { publish("awaited") })
		time.AfterFunc(2*time.Second, n.gate.release)
		got, err := n.client.Receive(t.Context(), "q", core.ReceiveOptions{Visibility: core.Immediately, Max: 10, Wait: time.Minute}, nil)
		if err != nil || len(got) != 1 || string(got[0].Body) != "awaited" {
			t.Errorf("Receive = %v, %v; want only the awaited message", got, err)
		}
	})
}
