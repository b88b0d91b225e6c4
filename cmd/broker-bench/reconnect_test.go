package main

import (
	"os"
	"strings"
	"testing"
)

func TestReconnectLogsInEveryDevice(t *testing.T) {
	var out strings.Builder
	if code := run(t.Context(), []string{"reconnect", "--devices=1", "--retry=10ms", "--broker", os.Args[0]}, &out, &out); code != exitOK {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	wantText(t, out.String(), "devices    1", "displaced  0")
}
