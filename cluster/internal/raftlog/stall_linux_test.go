package raftlog_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
)

// hangReads replaces a file with a named pipe, which blocks whoever opens it. The returned function restores the file.
func hangReads(t *testing.T, path string) (heal func()) {
	must(t, os.Rename(path, path+".intact"))
	must(t, syscall.Mkfifo(path, 0o600))
	return func() {
		pipe, err := os.OpenFile(path, os.O_RDWR, 0)
		must(t, err)
		must(t, os.Rename(path+".intact", path))
		must(t, pipe.Close())
	}
}

func TestHungReadStopsOnlyTheReplica(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	write(t, c.open("a", 1), 1, 20)
	c.awaitHealthy(c.open("a", 1))
	segment := filepath.Join(c.dir, "a", "0000000001.seg")
	hang := func() (heal func()) {
		t.Helper()
		c.stop("a") // empties the cache
		c.start("a")
		l := c.open("a", 1)
		c.awaitHealthy(l)
		c.expectRecords(l, 20, 20)
		heal = hangReads(t, segment)
		c.expectRecords(l, 1, 20)
		replica := c.node("a").replica
		c.await("the replica to stop", replica.Stopped)
		if problem := replica.Problem(); replica.DiskStall() < time.Second || !strings.Contains(problem, "a read of the log") {
			t.Errorf("the stall is %v and the problem is %q, want a stalled read", replica.DiskStall(), problem)
		}
		return heal
	}

	hang()()
	c.awaitHealthy(c.open("a", 1))
	if _, err := os.Stat(filepath.Join(c.dir, "a.damaged")); err == nil {
		t.Error("the log was taken for damaged")
	}

	defer hang()()
	write(t, c.open("a", 1), 21, 25)
	c.stop("a") // must not wait for the read
}
