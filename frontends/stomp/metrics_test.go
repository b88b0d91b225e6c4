package stomp

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// The counters reflect client activity.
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
	for _, end := range []string{frame.Abort, frame.Commit} {
		do(frame.Begin, "", "transaction", "t")
		do(frame.Ack, "", "id", token, "transaction", "t")
		do(end, "", "transaction", "t")
	}
	do(frame.Begin, "", "transaction", "abandoned")
	_ = p.write(&frame.Frame{Command: "FOO"})
	if _, err := p.read(); err == nil {
		t.Error("unknown command FOO was accepted")
	}
	p.HangUp()
	counts := plugin.host.Traffic
	for kind, want := range map[traffic.Kind]int64{
		traffic.Opened: 1, traffic.Closed: 1, traffic.Received: 3, traffic.Refused: 0, traffic.Delivered: 2,
		traffic.Acknowledged: 1, traffic.Rejected: 1, traffic.Errors: 1, traffic.Commits: 1, traffic.Rollbacks: 2,
	} {
		if !eventually(func() bool { return counts.Load(kind) == want }) {
			t.Errorf("the count of kind %d is %d, want %d", kind, counts.Load(kind), want)
		}
	}
}
