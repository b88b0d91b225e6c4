package admin_test

import (
	"context"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/openapitest"
)

// monitored is a server that records its history in fake time. Requests reach it without a network.
type monitored struct {
	t      *testing.T
	client *core.Client
	server *admin.Server
}

func monitor(t *testing.T, o admin.Options, f func(t *testing.T, m monitored)) {
	synctest.Test(t, func(t *testing.T) {
		engine := openEngine(t)
		server, err := admin.New(engine, o)
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go server.RecordSamples(ctx)
		time.Sleep(time.Second) // run the test's steps between two samples
		f(t, monitored{t, engine.Client(core.Principal{Broker: true}), server})
	})
}

// get returns the body of a response, and decodes it into out unless out is nil.
func (m monitored) get(status int, path string, out any) string {
	m.t.Helper()
	w := httptest.NewRecorder()
	m.server.ServeLocal(w, httptest.NewRequest("GET", path, nil))
	if err := http.DefaultClient.Transport.(*openapitest.Validator).Check(httptest.NewRequest("GET", path, nil), w.Result()); err != nil {
		m.t.Error(err)
	}
	if w.Code != status || out != nil && json.Unmarshal(w.Body.Bytes(), out) != nil {
		m.t.Fatalf("GET %s = %d %s, want %d", path, w.Code, w.Body, status)
	}
	return w.Body.String()
}

// send creates a queue if necessary, publishes messages to it, and then acknowledges some of them.
func (m monitored) send(queue string, published, acknowledged int) {
	m.t.Helper()
	ctx := m.t.Context()
	_, _, err := m.client.Declare(ctx, queue, settings.DefaultQueueConfig(settings.KindStandard))
	for i := 0; i < published && err == nil; i++ {
		_, err = m.client.Publish(ctx, queue, []core.Message{{Body: []byte("x")}}, nil)
	}
	for i := 0; i < acknowledged && err == nil; i++ {
		var got []core.Delivery
		if got, err = m.client.Receive(ctx, queue, core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil); err == nil {
			_, err = m.client.Settle(ctx, queue, []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDelete}}, nil)
		}
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestHistoryKeepsOneHourOfRates(t *testing.T) {
	resources := adminapi.Resources{Disk: &adminapi.DiskUsage{StoreBytes: 7}, Connections: adminapi.ConnectionUsage{Total: 3}}
	monitor(t, admin.Options{Resources: func() adminapi.Resources { return resources }}, func(t *testing.T, m monitored) {
		m.send("q", 30, 10)
		subscriber, err := m.client.Attach("q", core.AttachOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer subscriber.Close()
		time.Sleep(10 * time.Second)
		sample := adminapi.Sample{Time: time.Now().Add(-time.Second).UTC(), Messages: 20, Published: 3, Delivered: 1, Acknowledged: 1}
		var node adminapi.History[adminapi.NodeSample]
		m.get(200, "/api/v1/history", &node)
		if want := (adminapi.NodeSample{Sample: sample, Connections: 3, DiskBytes: 7}); len(node.Samples) != 2 || node.Samples[1] != want {
			t.Errorf("node history = %+v, want two samples that end with %+v", node, want)
		}
		var queue adminapi.History[adminapi.QueueSample]
		m.get(200, "/api/v1/queues/q/history", &queue)
		if want := (adminapi.QueueSample{Sample: sample, Consumers: 1, Polling: true, OldestSeconds: 9}); len(queue.Samples) != 1 || queue.Samples[0] != want {
			t.Errorf("queue history = %+v, want only %+v", queue, want)
		}
		time.Sleep(time.Hour)
		m.get(200, "/api/v1/history", &node)
		if len(node.Samples) != 360 || !node.Samples[0].Time.After(sample.Time) || node.Samples[0].Published != 0 {
			t.Fatalf("history has %d samples starting with %+v, want 360 idle ones", len(node.Samples), node.Samples[0])
		}
		m.get(200, "/api/v1/queues/q/history?since="+node.Samples[357].Time.Format(time.RFC3339), &queue)
		if len(queue.Samples) != 2 {
			t.Errorf("got %d samples after the third newest, want 2", len(queue.Samples))
		}
		m.get(400, "/api/v1/history?since=yesterday", nil)
		m.get(404, "/api/v1/queues/missing/history", nil)
	})
}

func TestHistoryCoversOnlySelectedQueues(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		for i := range 200 {
			m.send(fmt.Sprint("q", i), 1, 0)
		}
		m.send("idle", 0, 0)
		time.Sleep(10 * time.Second)
		if err := m.client.Delete(t.Context(), "q0"); err != nil {
			t.Fatal(err)
		}
		m.send("q0", 0, 0)
		for queue, empty := range map[string]bool{"q1": false, "idle": true, "q0": true} {
			if body := m.get(200, queuePath(queue, "history"), nil); strings.Contains(body, `"samples":[]`) != empty {
				t.Errorf("history of %s = %s, want empty: %t", queue, body, empty)
			}
		}
	})
}

func TestMetricsPreferBusyQueuesAndDoNotFlap(t *testing.T) {
	monitor(t, admin.Options{MetricQueues: 1}, func(_ *testing.T, m monitored) {
		want := func(lines ...string) {
			t.Helper()
			body := m.get(200, "/metrics", nil)
			for _, line := range lines {
				if !strings.Contains(body, "\n"+line+"\n") {
					t.Errorf("metrics lack %s", line)
				}
			}
		}
		m.send("backlog", 5, 0)
		m.send("busy", 20, 20)
		want(`broker_queue_published_total{queue="busy"} 20`, `broker_queue_acknowledged_total{queue="busy"} 20`,
			`broker_queue_consumers{queue="busy"} 0`, "broker_messages_published_total 25", "broker_messages_stored 5")
		m.send("backlog", 25, 0) // now somewhat ahead of the selected queue
		want(`broker_queue_delivered_total{queue="busy"} 20`)
		time.Sleep(time.Hour)
		want(`broker_queue_published_total{queue="backlog"} 30`)
	})
}
