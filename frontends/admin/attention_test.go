package admin_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func (m monitored) wantAttention(want string) {
	m.t.Helper()
	var o adminapi.Overview
	m.get(200, "/api/v1/overview?limit=1", &o)
	var got []string
	for _, q := range o.Attention {
		got = append(got, q.Name+":"+q.Code)
	}
	if strings.Join(got, " ") != want {
		m.t.Errorf("got %+v, want %s", o.Attention, want)
	}
}

func TestOverviewListsQueuesThatNeedAttention(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		m.send("forgotten", 3, 0)
		m.wantAttention("")
		time.Sleep(10 * time.Minute) // the queue leaves memory
		m.send("failing", 5, 0)
		m.send("draining", 200, 0)
		m.send("scheduled", 0, 0)
		for range 70 {
			m.send("growing", 3, 1)
			m.send("healthy", 2, 2)
			m.send("draining", 0, 1)
			if _, err := m.client.Publish(t.Context(), "scheduled", []core.Message{{Delay: time.Hour}}, nil); err != nil {
				t.Fatal(err)
			}
			if _, err := m.client.Receive(t.Context(), "failing", core.ReceiveOptions{Visibility: time.Second}, nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		m.wantAttention("failing:deliveries_failing growing:backlog_growing forgotten:stalled")
		var x adminapi.Explanation
		m.get(200, "/api/v1/queues/draining/explain", &x)
		if x.Findings[0].Code != "ok" || math.Abs(x.Traffic.DrainSeconds-130) > 5 {
			t.Errorf("got %+v, want 130 seconds for 130 messages", x)
		}
		for _, name := range []string{"failing", "growing", "forgotten"} {
			if err := m.client.Purge(t.Context(), name); err != nil {
				t.Fatal(err)
			}
		}
		m.wantAttention("")
	})
}

func TestAttentionListsTheLargestStalledQueues(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		for i := range 300 {
			m.send(fmt.Sprint("q", i), 1+i/299, 0)
		}
		time.Sleep(10 * time.Minute)
		var o adminapi.Overview
		m.get(200, "/api/v1/overview?limit=1", &o)
		if len(o.Attention) != 20 || !o.MoreAttention || o.Attention[0].Name != "q299" {
			t.Errorf("got %+v", o)
		}
	})
}

func TestExplainNamesAMissingForwardingTarget(t *testing.T) {
	n := start(t)
	n.create("source", `"forward_to":"target"`)
	for _, want := range []string{"forward_target_missing", "ok"} {
		var x adminapi.Explanation
		n.want(200, "GET", queuePath("source", "explain"), "", &x)
		if x.Findings[0].Code != want {
			t.Errorf("got %+v, want %s", x.Findings, want)
		}
		if want != "ok" {
			n.create("target", "")
		}
	}
}
