package mqtt

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

// logBuffer collects log output. A test may read it while the server is writing to it.
type logBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

// The broker must log why it disconnected a client, because MQTT 3 has no way to tell the client.
func TestDisconnectReasonIsLogged(t *testing.T) {
	var log logBuffer
	address, s := listenAndServe(t, "mqtt", func(p *Plugin) { p.host.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	odd := dialPeer(t, address)
	if err := odd.connect("v=5 id=odd clean"); err != nil {
		t.Fatal(err)
	}
	if err := odd.write("CONNECT v=5 id=odd"); err != nil {
		t.Fatal(err)
	}
	odd.HangUp() // close now, or the server would wait a while for the client to close its side
	for range 2 {
		if err := dialPeer(t, address).connect("v=5 id=twin clean"); err != nil {
			t.Fatal(err)
		}
	}
	for deadline := time.Now().Add(testTimeout); s.traffic.Sockets() > 1; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("connections are still open")
		}
	}
	for _, want := range []string{
		`client=odd reason="duplicate CONNECT (0x82)"`,
		`client=twin reason="another connection took over the client identifier (0x8E)"`,
	} {
		if got := log.String(); strings.Count(got, want) != 1 {
			t.Errorf("want exactly one %s in the log:\n%s", want, got)
		}
	}
}
