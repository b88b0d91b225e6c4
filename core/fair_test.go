package core_test

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// floodTenant sends n messages and uses the tenant's name as their group. An empty name means no group.
func floodTenant(t testing.TB, c *core.Client, tenant string, n int, delay time.Duration) {
	t.Helper()
	batch := make([]core.Message, 0, 1000)
	for i := range n {
		batch = append(batch, core.Message{Body: fmt.Appendf(nil, "%s-%d", tenant, i), Group: tenant, Delay: delay})
		if len(batch) == cap(batch) || i == n-1 {
			if _, err := c.Publish(t.Context(), "q", batch, nil); err != nil {
				t.Fatal(err)
			}
			batch = batch[:0]
		}
	}
}

// receivesUntil receives repeatedly until the message with the given body arrives. It returns the number of receives
// that did not deliver that message.
func receivesUntil(t testing.TB, c *core.Client, body string, batch int) int {
	t.Helper()
	for n := range 100 {
		got, err := c.Receive(t.Context(), "q", core.ReceiveOptions{Max: batch, Visibility: time.Hour}, nil)
		if err != nil {
			t.Fatal(err)
		}
		for i := range got {
			if string(got[i].Body) == body {
				return n
			}
		}
	}
	return 100
}

// A standard queue serves its message groups (tenants) in turn. Here, a noisy tenant has a large backlog, and a quiet
// tenant sends one message.
//
// The quiet tenant's message must be returned by the first or second receive. One case is slower: a backlog that has
// both delayed and ordinary messages. Delayed messages get every other turn, so the quiet tenant's message may then
// take up to four receives.
func TestAQuietTenantIsNotDelayed(t *testing.T) {
	tier.NoRace(t)
	noisy := 100_000
	if os.Getenv("LEASEMQ_SOAK") != "1" {
		noisy /= 10
	}
	for _, c := range []struct {
		name  string
		setup func(t *testing.T, n *node)
		limit int // how many receives may come before the one that returns the quiet tenant's message
	}{
		{name: "backlog", setup: func(t *testing.T, n *node) { floodTenant(t, n.client, "noisy", noisy, -1) }},
		{name: "without groups", setup: func(t *testing.T, n *node) { floodTenant(t, n.client, "", noisy/10, -1) }},
		{name: "after a restart", setup: func(t *testing.T, n *node) {
			floodTenant(t, n.client, "noisy", noisy, -1)
			n.close()
			n.open()
		}},
		{name: "expired leases", setup: func(t *testing.T, n *node) {
			floodTenant(t, n.client, "noisy", noisy/10, -1)
			for range noisy / 10 / 100 {
				take(t, n, core.ReceiveOptions{Max: 100, Visibility: 10 * time.Second})
			}
			time.Sleep(11 * time.Second)
		}},
		{name: "delayed", setup: func(t *testing.T, n *node) {
			floodTenant(t, n.client, "noisy", noisy/10, time.Second)
			time.Sleep(2 * time.Second)
		}},
		{name: "delayed and immediate", limit: 3, setup: func(t *testing.T, n *node) {
			floodTenant(t, n.client, "noisy", noisy/10, time.Second)
			floodTenant(t, n.client, "noisy", noisy/10, -1)
			time.Sleep(2 * time.Second)
		}},
	} {
		for _, batch := range []int{1, 10} {
			t.Run(fmt.Sprintf("%s/max=%d", c.name, batch), func(t *testing.T) {
				onNode(t, new(node), func(t *testing.T, n *node) {
					c.setup(t, n)
					for i := range 20 {
						body := fmt.Sprint("quiet-", i)
						m := text(body)
						m.Group = "quiet"
						publish(t, n, m)
						synctest.Wait()
						if waited := receivesUntil(t, n.client, body, batch); waited > max(c.limit, 1) {
							t.Fatalf("message %d waited for %d receives, want at most %d", i, waited, max(c.limit, 1))
						}
					}
				})
			})
		}
	}
}

// BenchmarkFairQueue measures a send and a receive for one message group while another group has a backlog. Commits use
// fsync.
func BenchmarkFairQueue(b *testing.B) {
	for _, noisy := range []int{0, 100_000} {
		b.Run(fmt.Sprint("noisy=", noisy), func(b *testing.B) {
			c := openBench(b, storage.Options{})
			if _, _, err := c.Declare(b.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
				b.Fatal(err)
			}
			floodTenant(b, c, "noisy", noisy, -1)
			waited := 0
			for b.Loop() {
				m := text("quiet")
				m.Group = "quiet"
				if _, err := c.Publish(b.Context(), "q", []core.Message{m}, nil); err != nil {
					b.Fatal(err)
				}
				waited += receivesUntil(b, c, "quiet", 1)
			}
			b.ReportMetric(float64(waited)/float64(b.N), "receives-waited/op")
		})
	}
}
