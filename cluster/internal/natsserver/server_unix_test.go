//go:build unix

package natsserver

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
)

// The time spent reading the log at startup must not count toward the startup timeout. To simulate a slow disk, the
// test replaces the stream's index file with a named pipe.
func TestSlowLogRecoveryDoesNotTimeOut(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	const limit = time.Second
	s := startServers(t, nil)
	s.open(0)
	s.stop(0)
	index, err := filepath.Glob(filepath.Join(s.options[0].Dir, "jetstream", "*", "streams", "*", "msgs", "index.db"))
	if err != nil || len(index) != 1 {
		t.Fatalf("found index files %v, error %v; want exactly one file", index, err)
	}
	if err := errors.Join(os.Remove(index[0]), syscall.Mkfifo(index[0], 0o600)); err != nil {
		t.Fatal(err)
	}
	go func() {
		w, err := os.OpenFile(index[0], os.O_WRONLY, 0) // blocks until the server opens the pipe for reading
		time.Sleep(limit + limit/2)
		if err = errors.Join(err, w.Close()); err != nil {
			t.Error(err)
		}
	}()
	s.options[0].startWait = limit
	s.start(0)
	s.open(0)
}
