package stomp

import (
	"maps"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/frontends/stomp/frame"
)

// The counters reflect client activity, and the gauges return to zero after the clients disconnect.
func TestMetrics(t *testing.T) {
	e := newEngine(t)
	plugin := newPlugin(t, func(p *Plugin) { p.config.MaxConnections = 1 })
	address := serveTCP(t, plugin, e)
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	if _, err := dialPeer(address); err == nil {
		t.Error("a connection over the limit was accepted")
	}
	do := func(command string, body string, pairs ...string) {
		t.Helper()
		if err := p.do(&frame.Frame{Command: command, Headers: headers(pairs...), Body: []byte(body)}); err != nil {
			t.Fatal(err)
		}
	}
	take := func() string {
		t.Helper()
		p.subs["s"] = true // the test sends its own SUBSCRIBE, so Receive must not send one
		m, ok, err := p.Receive("s", time.Minute)
		if !ok || err != nil {
			t.Fatalf("Receive returned no message: %v", err)
		}
		return m.Token
	}
	for range 2 {
		do(frame.Send, "x", "destination", "/topic/t")
	}
	do(frame.Send, "x", "destination", "/queue/q")
	do(frame.Subscribe, "", "id", "s", "destination", "/queue/q", "ack", "client-individual", "prefetch-count", "1")
	do(frame.Nack, "", "id", take())
	token := take()
	got := gather(t, plugin)
	for _, name := range []string{"connections", "sessions", "subscriptions", "unacknowledged_messages", "subscriptions_at_prefetch_limit"} {
		if got[name] != 1 {
			t.Errorf("with one unacknowledged message, %s = %v, want 1", name, got[name])
		}
	}
	do(frame.Ack, "", "id", token)
	_ = p.write(&frame.Frame{Command: "FOO"})
	if _, err := p.read(); err == nil {
		t.Error("unknown command FOO was accepted")
	}
	p.HangUp()
	want := map[string]float64{
		"connections_refused_total": 1, "delivered_messages_total": 2, "acked_messages_total": 1, "nacked_messages_total": 1,
		"frames_total CONNECT in": 1, "frames_total SEND in": 3, "frames_total SUBSCRIBE in": 1,
		"frames_total ACK in": 1, "frames_total NACK in": 1, "frames_total other in": 1, "frames_total CONNECTED out": 1,
		"frames_total MESSAGE out": 2, "frames_total RECEIPT out": 6, "frames_total ERROR out": 1,
	}
	if !eventually(func() bool { return maps.Equal(gather(t, plugin), want) }) {
		t.Errorf("after disconnect: got %v, want %v", gather(t, plugin), want)
	}
}

// gather returns the plugin's nonzero metrics, keyed by name and label values.
func gather(t *testing.T, p *Plugin) map[string]float64 {
	families, err := p.host.Metrics.(prometheus.Gatherer).Gather()
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]float64{}
	for _, family := range families {
		for _, m := range family.Metric {
			key := family.GetName()
			for _, label := range m.Label {
				key += " " + label.GetValue()
			}
			if v := m.GetGauge().GetValue() + m.GetCounter().GetValue(); v != 0 {
				values[key] = v
			}
		}
	}
	return values
}
