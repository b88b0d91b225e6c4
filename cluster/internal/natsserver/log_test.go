package natsserver

import (
	"log/slog"
	"strings"
	"testing"
)

func TestRoutineMessagesAreNotWarnings(t *testing.T) {
	for text, want := range map[string]bool{
		"Waiting for routing to be established...":                           false,
		"JetStream has not established contact with a meta leader":           false,
		"JetStream is not current with the meta leader":                      false,
		"JetStream stream 's' is not current: monitor goroutine not running": false,
		"JetStream stream 's' is not current: stream write error: EIO":       true,
		"RAFT [a - _meta_] Falling behind in health check, processed 4":      false,
		"RAFT [a - _meta_] Health check OK, no longer falling behind":        false,
		"Catchup for stream '$G > s' stalled":                                false,
		"Metalayer blocking snapshot starting":                               false,
		"RAFT [a - _meta_] Corrupt WAL, will truncate":                       true,
	} {
		var out strings.Builder
		serverLog{log: slog.New(slog.NewTextHandler(&out, nil)), guard: func(string, []any) {}}.Warnf("%s", text)
		if got := strings.Contains(out.String(), "WARN"); got != want {
			t.Errorf("%q is a warning: %v, want %v", text, got, want)
		}
	}
}

func TestWriteToAStoppedPeerIsNoError(t *testing.T) {
	var out strings.Builder
	log := serverLog{log: slog.New(slog.NewTextHandler(&out, nil)), guard: func(string, []any) {}}
	log.Errorf("rid:13 - Error flushing: %v", "write tcp 127.0.0.1:1->127.0.0.1:2: write: broken pipe")
	if out.Len() > 0 {
		t.Errorf("logged %q, want only a debug message", out.String())
	}
}
