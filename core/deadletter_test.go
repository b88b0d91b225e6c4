package core_test

import (
	"bytes"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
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
	tune := func(o *core.Options) {
		o.AwaitStore = func(_ <-chan struct{}, messageBytes int) { waits.Add(int64(messageBytes / size)) }
	}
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

// An expiry scan must not leave a large message in a full cache. After waiting for the store on behalf of one message, it
// must wait again before it dead-letters a much larger one.
func TestExpiryOfLargeMessagesWithFullCache(t *testing.T) {
	tier.SlowRace(t)
	for _, delay := range []time.Duration{0, time.Second} {
		var waits atomic.Int64
		tune := func(o *core.Options) {
			o.WindowBytes, o.AwaitStore = 1, func(_ <-chan struct{}, messageBytes int) { waits.Add(min(int64(messageBytes/1e6), 1)) }
		}
		withUsers(t, tune, func(t *testing.T, n *aclNode) {
			n.ok(n.declare("ann", "a-dead", settings.QueueConfig{}))
			n.ok(n.declare("ann", "a-q", settings.QueueConfig{
				Delay: delay, ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5},
			}))
			for _, size := range []int{11e5, 2e5, 23e5} {
				n.ok(n.send("ann", "a-q", core.Message{Body: make([]byte, size), TTL: time.Hour}))
			}
			n.restart()
			time.Sleep(5*time.Minute + time.Second)
			if got := n.engine.CachedBytes(); got != 0 {
				t.Errorf("delay %v: the sweep left %d bytes in the cache", delay, got)
			}
			waits.Store(0)
			time.Sleep(time.Hour)
			n.holds("a-dead", 3)
			if got := waits.Load(); got != 2 {
				t.Errorf("delay %v: the scan waited for %d of the 2 largest messages", delay, got)
			}
		})
	}
}

func TestSmallExpiredMessagesDoNotStarveALargeOne(t *testing.T) {
	tune := func(o *core.Options) {
		o.WindowBytes, o.AwaitStore = 1, func(<-chan struct{}, int) { time.Sleep(2 * time.Second) }
	}
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-dead", settings.QueueConfig{}))
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5}}))
		n.ok(n.send("ann", "a-q", core.Message{Body: make([]byte, 11e5), Delay: time.Second, TTL: 2 * time.Second}))
		for range 30 {
			n.ok(n.send("ann", "a-q", core.Message{TTL: 100 * time.Millisecond}))
			time.Sleep(700 * time.Millisecond)
		}
		if st, err := n.as("ann").Stats(t.Context(), "a-dead"); err != nil || st.Bytes < 11e5 {
			t.Errorf("the dead-letter queue holds %d bytes (error %v), so the large message is missing", st.Bytes, err)
		}
		time.Sleep(time.Minute)
		n.holds("a-dead", 31)
	})
}

// While large expired messages wait for the store, everything else must go on as usual.
func TestExpiryWaitsWithoutHoldingMessages(t *testing.T) {
	const large = 10 // messages of 1 MB, which take more than one batch
	dead := settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5}
	for name, during := range map[string]func(n *aclNode, resume func()){
		"length limit": func(n *aclNode, _ func()) {
			for range 30 {
				n.ok(n.send("ann", "a-q", core.Message{}))
			}
			n.holds("a-q", 20)
			n.discarded(discard.Overflow, large+10)
		},
		"small message in another queue": func(n *aclNode, _ func()) {
			n.ok(n.declare("ann", "a-retry", settings.QueueConfig{ExpiredToDLQ: true, Redelivery: dead}))
			n.ok(n.send("ann", "a-retry", core.Message{TTL: time.Second}))
			time.Sleep(3 * time.Second)
			n.holds("a-retry", 0)
		},
		"order across a sweep": func(n *aclNode, resume func()) {
			n.ok(n.send("ann", "a-q", core.Message{Body: []byte{large}, TTL: time.Second}))
			time.Sleep(5 * time.Minute)
			resume()
			n.holds("a-q", 0)
			for want := byte(0); want <= large; {
				got, err := n.receive("ann", "a-dead", nil)
				n.ok(err)
				if len(got) == 0 {
					n.t.Fatalf("dead letter %d is missing", want)
				}
				for _, d := range got {
					if d.Body[0] != want {
						n.t.Fatalf("got dead letter %d, want %d", d.Body[0], want)
					}
					want++
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			var stalled atomic.Pointer[chan struct{}]
			tune := func(o *core.Options) {
				o.AwaitStore = func(<-chan struct{}, int) {
					if c := stalled.Load(); c != nil {
						<-*c
					}
				}
			}
			withUsers(t, tune, func(t *testing.T, n *aclNode) {
				n.ok(n.declare("ann", "a-dead", settings.QueueConfig{}))
				n.ok(n.declare("ann", "a-q", settings.QueueConfig{
					ExpiredToDLQ: true, Redelivery: dead, MaxMessages: 20, Overflow: settings.OverflowDropOldest,
				}))
				for i := range byte(large) {
					n.ok(n.send("ann", "a-q", core.Message{Body: bytes.Repeat([]byte{i}, 1e6), TTL: time.Second}))
				}
				c := make(chan struct{})
				resume := sync.OnceFunc(func() { close(c) })
				defer resume()
				stalled.Store(&c)
				time.Sleep(3 * time.Second)
				during(n, resume)
			})
		})
	}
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
