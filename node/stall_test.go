package node_test

import (
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestHungDiskFailsLiveness(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	skipIfShort(t)
	var disk sync.RWMutex
	n := run(t, broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.DiscardHandler)), withDiskFaults(func(op errorfs.Op) error {
		if strings.HasSuffix(op.Path, ".log") {
			disk.RLock()
			defer disk.RUnlock()
		}
		return nil
	}))
	disk.Lock()
	release := sync.OnceFunc(disk.Unlock)
	defer release()
	declared := make(chan error, 1)
	go func() {
		_, _, err := n.Client().Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
		declared <- err
	}()
	for start := time.Now(); ; time.Sleep(time.Second) {
		status, body := callAdmin(t, n, "GET", "/livez", "")
		if status == http.StatusServiceUnavailable && strings.Contains(body, "the disk has not completed") {
			break
		}
		if time.Since(start) > 2*time.Minute {
			t.Fatalf("/livez = %d %s, want 503", status, body)
		}
	}
	if _, body := callAdmin(t, n, "GET", "/metrics", ""); !strings.Contains(body, "\nbroker_disk_stall_seconds ") || strings.Contains(body, "stall_seconds 0\n") {
		t.Error("the metrics do not show the stall")
	}
	release()
	if err := <-declared; err != nil {
		t.Fatal(err)
	}
	if status, body := callAdmin(t, n, "GET", "/livez", ""); status != http.StatusOK {
		t.Errorf("/livez = %d %s after the stall, want 200", status, body)
	}
}
