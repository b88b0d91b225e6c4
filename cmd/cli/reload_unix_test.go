//go:build unix

package cli

import (
	"bufio"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// On SIGHUP, the node applies a valid configuration file and logs an error for an invalid one. It keeps running in both
// cases.
func TestSIGHUPReloadsConfiguration(t *testing.T) {
	file := filepath.Join(t.TempDir(), "broker.yaml")
	write := func(keys string, more ...string) {
		t.Helper()
		if err := os.WriteFile(file, []byte("sqs: { listen: ':0', access_keys: ["+keys+"]"+strings.Join(more, "")+" }\nadmin: { listen: ':0' }\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("{id: a, secret: x}")
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	r, w := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		code := run(ctx, []string{"serve", "--memory", "--frontends", "sqs", "--config", file}, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: w}, broker.Standard()...)
		_ = w.Close()
		ended <- code
	}()
	lines := bufio.NewScanner(r)
	next := func(word string) string {
		t.Helper()
		for lines.Scan() {
			if strings.Contains(lines.Text(), word) {
				return lines.Text()
			}
		}
		t.Fatalf("the log ends without %q", word)
		return ""
	}
	hangup := func() {
		t.Helper()
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
	}
	next("msg=ready")
	write("{id: a, secret: y}, {id: b, secret: z}")
	hangup()
	if got := next(`msg="configuration`); !strings.Contains(got, "configuration reloaded") {
		t.Errorf("after a valid change, the node logged %s; want a successful reload", got)
	}
	write("{id: a, secret: y}", ", region: eu-west-1")
	hangup()
	next(`msg="configuration`)
	if got := next(`msg="configuration`); !strings.Contains(got, "need a restart") || !strings.Contains(got, "keys=sqs.region") {
		t.Errorf("after changing sqs.region, the node logged %s; want a restart warning for that key", got)
	}
	// Remove some settings from the file. The reload must reset them to their defaults, not to their startup values.
	if err := os.WriteFile(file, []byte("sqs: { access_keys: [{id: a, secret: y}] }\nadmin: { listen: ':0' }"), 0o600); err != nil {
		t.Fatal(err)
	}
	hangup()
	next(`msg="configuration`)
	if got := next(`msg="configuration`); !strings.HasSuffix(got, "keys=sqs.listen") {
		t.Errorf("after removing keys, the node logged %s; want a restart warning for sqs.listen only", got)
	}
	write("{id: a}")
	hangup()
	if got := next(`msg="configuration`); !strings.Contains(got, "reload failed") || !strings.Contains(got, "sqs.access_keys") {
		t.Errorf("after an invalid change, the node logged %s; want a reload failure that names sqs.access_keys", got)
	}
	// Replace the file with a named pipe so that the next reload blocks while reading it. The node must still be able
	// to shut down.
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mkfifo(file, 0o600); err != nil {
		t.Fatal(err)
	}
	hangup()
	opened, err := os.OpenFile(file, os.O_WRONLY, 0) // the file is a named pipe, so this blocks until the node opens it
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = opened.Close() }()
	stop()
	go func() { _, _ = io.Copy(io.Discard, r) }()
	if code := <-ended; code != 0 {
		t.Errorf("broker exited with code %d, want 0", code)
	}
}
