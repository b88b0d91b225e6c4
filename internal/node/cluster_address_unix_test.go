//go:build unix

package node_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// All nodes restart at new addresses. Two nodes learn the third one's address while their embedded NATS servers are
// still starting. The servers must still get the new address.
//
// To pause a server during startup, the test replaces the server's index file with a named pipe. The server then blocks
// when it reads the file.
func TestAddressesChangeDuringLogStartup(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	c.awaitStandby()
	for i := range c.nodes {
		c.stop(i)
	}
	addr := clustertest.FreeAddresses(t, 6)
	c.gossip, c.log = addr[:3], addr[3:]
	var pipes []string
	var disks []*os.File
	for i := range c.nodes {
		found, err := filepath.Glob(filepath.Join(c.dir, string(rune('a'+i)), "log", "jetstream", "*", "streams", "*", "msgs", "index.db"))
		if err != nil || len(found) != 1 {
			t.Fatalf("found log index files %v (error %v), want exactly one", found, err)
		}
		if err := errors.Join(os.Remove(found[0]), syscall.Mkfifo(found[0], 0o600)); err != nil {
			t.Fatal(err)
		}
		c.start(i)
		pipes = append(pipes, found[0])
		if i == 0 {
			continue // a node starts its server only once another node has responded
		}
		for _, pipe := range pipes[len(disks):] {
			disk, err := os.OpenFile(pipe, os.O_WRONLY, 0) // blocks until the server opens the pipe
			noError(t, err)
			disks = append(disks, disk)
		}
	}
	c.await("the nodes to discover each other", func(st status.Cluster) bool {
		for _, n := range st.Nodes {
			if n.Warning == "unreachable" {
				return false
			}
		}
		return len(st.Nodes) == len(c.nodes)
	})
	for _, disk := range disks {
		if err := disk.Close(); err != nil {
			t.Error(err)
		}
	}
	c.awaitStandby()
	c.expectMessages(0, "one")
}
