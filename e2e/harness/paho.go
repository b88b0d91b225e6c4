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

// Arrivals collects what a subscriber gets.
type Arrivals struct {
	mu  sync.Mutex
	got map[string][]string // bodies by topic
}

func (a *Arrivals) Add(topic, body string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.got == nil {
		a.got = make(map[string][]string)
	}
	a.got[topic] = append(a.got[topic], body)
}

func (a *Arrivals) Has(topic, body string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Contains(a.got[topic], body)
}

// AwaitOne waits until a topic has that body.
func (a *Arrivals) AwaitOne(t *testing.T, topic, body string) {
	t.Helper()
	if err := Eventually(MQTTTimeout, func() (bool, error) { return a.Has(topic, body), nil }); err != nil {
		t.Fatalf("%s of %s has not come: %v", body, topic, err)
	}
}

// Await waits until each topic has that many different bodies, and returns all that
// have come by then.
func (a *Arrivals) Await(t *testing.T, topics []string, n int) map[string][]string {
	t.Helper()
	different := func(bodies []string) int {
		return len(slices.Compact(slices.Sorted(slices.Values(bodies))))
	}
	err := Eventually(MQTTTimeout, func() (bool, error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		for _, topic := range topics {
			if different(a.got[topic]) < n {
				return false, nil
			}
		}
		return true, nil
	})
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		for _, topic := range topics {
			t.Errorf("%s has %d of %d", topic, different(a.got[topic]), n)
		}
	}
	all := make(map[string][]string)
	for topic, bodies := range a.got {
		all[topic] = slices.Clone(bodies)
	}
	return all
}

// Check wants the bodies 0 to n-1 of each topic: in order, and those of QoS 2
// once.
func (a *Arrivals) Check(t *testing.T, topics []string, n int) {
	t.Helper()
	for topic, bodies := range a.Await(t, topics, n) {
		seen := 0
		for _, body := range bodies {
			switch i, err := strconv.Atoi(body); {
			case err != nil || i > seen:
				t.Fatalf("%s: %s came where %d is due, of %v", topic, body, seen, bodies)
			case i == seen:
				seen++
			case strings.HasSuffix(topic, "2"):
				t.Errorf("%s: %s came again", topic, body)
			}
		}
	}
}

// DialPaho connects a client with a session that stays to the first of hosts
// that takes it.
func DialPaho(ctx context.Context, t *testing.T, id string, hosts []string, received func(topic, body string)) *autopaho.ConnectionManager {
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
