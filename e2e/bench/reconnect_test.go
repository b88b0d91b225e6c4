package main

import (
	"strings"
	"testing"
)

func TestReconnectLogsInEveryDevice(t *testing.T) {
	var out strings.Builder
	if code := run(t.Context(), []string{"reconnect", "--devices=1", "--retry=10ms", "--broker", testBroker}, &out, &out); code != exitOK {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	wantText(t, out.String(), "devices    1", "displaced  0")
}
