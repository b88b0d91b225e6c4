package relay

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
)

// rejections receives the log lines about rejected connections.
type rejections chan string

func (r rejections) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "rejected") && len(r) == 0 {
		r <- string(line)
	}
	return len(line), nil
}

func TestMissingInternalListenerIsNoWarning(t *testing.T) {
	for name, want := range map[string]string{"_definitions": "level=DEBUG", "mqtt": "level=WARN"} {
		lines := make(rejections, 8)
		p := start(t, func(_ *ForwarderOptions, o *ReceiverOptions) {
			o.Logger = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelDebug}))
		})
		p.forwarder.SetPrimary(p.primary)
		c, err := net.Dial("tcp", run(t, func(ctx context.Context, ln net.Listener) error { return p.forwarder.Serve(ctx, name, ln) }))
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write([]byte("x"))
		if line := <-lines; !strings.Contains(line, want) {
			t.Errorf("got %q, want %s", line, want)
		}
		_ = c.Close()
	}
}

func TestAbandonedHandshakeIsNoWarning(t *testing.T) {
	lines := make(rejections, 8)
	p := start(t, func(_ *ForwarderOptions, o *ReceiverOptions) {
		o.Logger = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelDebug}))
	})
	_ = dial(t, p.primary.Address).Close()
	if line := <-lines; !strings.Contains(line, "level=DEBUG") {
		t.Errorf("got %q, want a debug message", line)
	}
}
