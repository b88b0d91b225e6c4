package printable_test

import (
	"encoding/json"
	"log/slog"
	"strings"
	"testing"

	"github.com/leasemq/broker/internal/printable"
)

func TestLogsHaveNoControlCharacters(t *testing.T) {
	const user = "ö\n\x1b\x7f\u009b\u2028\u2029\u202e\u2066"
	var text, encoded strings.Builder
	slog.New(slog.NewTextHandler(&text, nil)).Info("login", "user", user)
	slog.New(slog.NewJSONHandler(printable.JSONWriter{To: &encoded}, nil)).Info("login", "user", user)
	for _, line := range []string{text.String(), encoded.String()} {
		if strings.IndexFunc(line, printable.IsControl) != len(line)-1 {
			t.Errorf("got %q, want no control character but the final newline", line)
		}
	}
	var entry struct{ User string }
	if err := json.Unmarshal([]byte(encoded.String()), &entry); err != nil || entry.User != user {
		t.Errorf("decoded %q with error %v, want %q", entry.User, err, user)
	}
}
