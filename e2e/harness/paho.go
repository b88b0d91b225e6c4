package harness

import (
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/autopaho/queue/memory"
	"github.com/eclipse/paho.golang/paho"
)

// Collector records the messages a subscriber receives. It is safe for concurrent use.
type Collector struct {
	mu  sync.Mutex
	got map[string][]string // bodies by topic
}

// Add records a received message.
func (a *Collector) Add(topic, body string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.got == nil {
		a.got = make(map[string][]string)
	}
	a.got[topic] = append(a.got[topic], body)
}

// Has reports whether the given body was received on the topic.
func (a *Collector) Has(topic, body string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Contains(a.got[topic], body)
}

// AwaitOne waits until the given body is received on the topic.
func (a *Collector) AwaitOne(t *testing.T, topic, body string) {
	t.Helper()
	if err := Eventually(MQTTTimeout, func() (bool, error) { return a.Has(topic, body), nil }); err != nil {
		t.Fatalf("did not receive %s on %s: %v", body, topic, err)
	}
}

// Await waits for n distinct bodies on each topic and returns all received bodies by topic.
func (a *Collector) Await(t *testing.T, topics []string, n int) map[string][]string {
	t.Helper()
	distinct := func(bodies []string) int {
		return len(slices.Compact(slices.Sorted(slices.Values(bodies))))
	}
	err := Eventually(MQTTTimeout, func() (bool, error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		for _, topic := range topics {
			if distinct(a.got[topic]) < n {
				return false, nil
			}
		}
		return true, nil
	})
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		for _, topic := range topics {
			t.Errorf("%s: received %d of %d messages", topic, distinct(a.got[topic]), n)
		}
	}
	all := make(map[string][]string)
	for topic, bodies := range a.got {
		all[topic] = slices.Clone(bodies)
	}
	return all
}

// Check verifies that the bodies 0 to n-1 arrive in order on each topic. By convention, a topic whose name ends in "2"
// is used with QoS 2, so a duplicate on that topic fails the test. Other topics may have duplicates.
func (a *Collector) Check(t *testing.T, topics []string, n int) {
	t.Helper()
	for topic, bodies := range a.Await(t, topics, n) {
		seen := 0
		for _, body := range bodies {
			switch i, err := strconv.Atoi(body); {
			case err != nil || i > seen:
				t.Fatalf("%s: got message %s, want %d; received %v", topic, body, seen, bodies)
			case i == seen:
				seen++
			case strings.HasSuffix(topic, "2"):
				t.Errorf("%s: duplicate message %s", topic, body)
			}
		}
	}
}

// DialPaho connects a Paho MQTT client to the first available host. The client has a persistent session and reconnects
// automatically.
func DialPaho(
	ctx context.Context, t *testing.T, id string, hosts []string, received func(topic, body string),
) *autopaho.ConnectionManager {
	t.Helper()
	var urls []*url.URL
	for _, host := range hosts {
		urls = append(urls, &url.URL{Scheme: "mqtt", Host: host})
	}
	cm, err := autopaho.NewConnection(ctx, autopaho.ClientConfig{
		ServerUrls: urls, KeepAlive: 30, SessionExpiryInterval: 3600, Queue: memory.New(),
		ReconnectBackoff: func(int) time.Duration { return 50 * time.Millisecond },
		ClientConfig: paho.ClientConfig{
			ClientID: id,
			OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) {
				received(p.Packet.Topic, string(p.Packet.Payload))
				return true, nil
			}},
		},
	})
	if err == nil {
		err = cm.AwaitConnection(ctx)
	}
	if err != nil {
		t.Fatalf("connect %s: %v", id, err)
	}
	return cm
}
