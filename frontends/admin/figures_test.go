package admin_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func (m monitored) queue(name string) (q adminapi.Queue) {
	m.get(200, "/api/v1/queues/"+name, &q)
	return q
}

func TestRateIsAbsentUntilItIsMeasured(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		if history := m.get(200, "/api/v1/history", nil); !strings.Contains(history, `"unmeasured":true`) {
			t.Errorf("history = %s, want an unmeasured first sample", history)
		}
		m.send("q", 30, 0)
		if s := m.queue("q").Stats; s.InRate != nil || *s.OutRate != 0 {
			t.Errorf("rates = %v and %v, want none and 0", s.InRate, *s.OutRate)
		}
		for _, want := range []float64{3, 0} {
			time.Sleep(10 * time.Second)
			if got := *m.queue("q").Stats.InRate; got != want {
				t.Errorf("rate = %v, want %v", got, want)
			}
		}
	})
}

func TestSlowPollingClientCountsWhileItHoldsAMessage(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		m.send("q", 2, 0)
		if _, err := m.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Visibility: 3 * time.Minute}, nil); err != nil {
			t.Fatal(err)
		}
		for _, holds := range []bool{true, false} {
			time.Sleep(2 * time.Minute)
			var history adminapi.History[adminapi.QueueSample]
			m.get(200, "/api/v1/queues/q/history", &history)
			if now, sampled := m.queue("q").Polling, history.Samples[len(history.Samples)-1].Polling; now != holds || sampled != holds {
				t.Errorf("polling = %v, and %v in the history, want %v", now, sampled, holds)
			}
			if text := m.get(200, "/api/v1/queues/q/explain", nil); strings.Contains(text, "but no consumer") == holds {
				t.Errorf("the client holds a message: %v, but the explanation is %s", holds, text)
			}
		}
	})
}

func TestOverviewSaysWhenItSkipsDeadLetterQueues(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		for i := range 101 {
			config := settings.DefaultQueueConfig(settings.KindStandard)
			config.Redelivery.DeadLetterQueue, config.Redelivery.MaxReceives = fmt.Sprint("dead", i), 1
			m.send(config.Redelivery.DeadLetterQueue, 1, 0)
			if _, _, err := m.client.Declare(t.Context(), fmt.Sprint("q", i), config); err != nil {
				t.Fatal(err)
			}
		}
		var o adminapi.Overview
		m.get(200, "/api/v1/overview", &o)
		if len(o.DeadLetters) != 100 || !o.MoreDeadLetters {
			t.Errorf("%d dead-letter queues are listed, and more = %v, want 100 and true", len(o.DeadLetters), o.MoreDeadLetters)
		}
	})
}
