package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
)

func TestHungReadOfTheLogIsADiskStall(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t)
	tc.awaitFullRedundancy()
	tc.w.stop()
	segment := filepath.Join(tc.w.dataDir(), "log", "0000000001.seg")
	must(t, os.Remove(segment))
	must(t, syscall.Mkfifo(segment, 0o600)) // blocks whoever opens it
	tc.w.start()

	tc.a.awaitAdminText("/api/v1/cluster", "w is not ready: this node's disk is stalled")
	if strings.Contains(tc.w.adminText("/metrics"), "\nbroker_disk_stall_seconds 0") {
		t.Error("the metrics show no stall")
	}
	tc.w.awaitAdminText("/livez", "503 Service")
	began := time.Now()
	tc.w.stop()
	if took := time.Since(began); took > 15*time.Second {
		t.Errorf("the node took %v to stop", took)
	}
}
