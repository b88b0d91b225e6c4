//go:build unix

package node_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// All nodes restart at new addresses. Two nodes learn the third one's address while they are still checking their logs.
// Their replicas must still get the new address.
//
// To pause that check, the test puts a named pipe in the place of the next segment, which blocks a node that opens it.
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
		pipe := filepath.Join(c.nodeDir(i), "log", "0000000002.seg")
		noError(t, syscall.Mkfifo(pipe, 0o600))
		c.start(i)
		pipes = append(pipes, pipe)
		if i == 0 {
			continue // a node starts its replica only once another node has responded
		}
		for _, pipe := range pipes[len(disks):] {
			disk, err := os.OpenFile(pipe, os.O_WRONLY, 0) // blocks until the node opens the pipe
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
