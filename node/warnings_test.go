package node_test

import (
	"crypto/rand"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/storage"
)

// lowDisk is 92% full, but has enough room for producers.
type lowDisk struct{ vfs.FS }

func (lowDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{TotalBytes: 100 << 30, UsedBytes: 92 << 30, AvailBytes: 8 << 30}, nil
}

func withLowDisk() broker.Option {
	return internal.WithStorage(func(o *storage.Options) { o.FS = lowDisk{vfs.Default} })
}

func TestStandaloneNodeReportsAndLogsWarnings(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	var log logs
	dir := t.TempDir()
	n := run(t, broker.Data(dir), withLowDisk(), broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))),
		broker.Edit(func(c *configs.Config) { c.Storage.MaxSize = 64 << 20 }))
	awaitAdmin(t, n, "/api/v1/node", http.StatusOK, `"warnings":["the disk is more than 90% full"]`)
	eventually(t, "the warning is logged", func() bool { return strings.Contains(log.String(), "more than 90% full") })

	_, _, err := n.Client().Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
	noError(t, err)
	for err == nil {
		body := make([]byte, 200<<10)
		_, _ = rand.Read(body) // never fails
		_, err = n.Client().Publish(t.Context(), "q", []core.Message{{Body: body}}, nil)
	}
	eventually(t, "the full store is logged", func() bool { return strings.Contains(log.String(), "90% of storage.max_size") })
	if count := strings.Count(log.String(), "more than 90% full"); count != 1 {
		t.Errorf("the disk's warning was logged %d times, want once", count)
	}

	// A slow compaction of the full store outlives Close, and would create files while the directory is being removed.
	noError(t, n.Close())
	var db *storage.DB
	eventually(t, "the directory is unlocked", func() bool {
		db, _, err = storage.Open(storage.Options{Dir: dir, Logger: slog.New(slog.DiscardHandler)})
		return err == nil
	})
	noError(t, db.Close())
}

func TestEveryNodeReportsTheWarningsOfAllNodes(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	expiring := withListeners(tlsFiles(t, newAuthority(t, "ca"), 2), "127.0.0.1")
	c := startSteadyCluster(t, expiring, expiring, withLowDisk())
	c.primary()
	noError(t, os.MkdirAll(filepath.Join(c.dir, "b", "quarantine", "store"), 0o700))
	for i := range c.nodes {
		c.polled = i
		for _, want := range []string{"a: renew the TLS", "b: renew the TLS", "b: damaged or replaced data", "c: the disk is more"} {
			c.await(want, func(st status.Cluster) bool {
				return len(st.Problems) == 0 && strings.Contains(strings.Join(st.Warnings, "\n"), want)
			})
		}
	}
}

func TestDifferingFilesAreLoggedOnce(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	var log logs
	logged := broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil)))
	c := startSteadyCluster(t, logged, logged, logged)
	c.primary()
	c.await("a healthy cluster", func(st status.Cluster) bool { return len(st.Problems) == 0 })
	config := c.nodes[0].Config()
	noError(t, config.Set("policies", "[{match: unused, delay: 1s}]"))
	noError(t, c.nodes[0].Reload(config))
	const text = "this node's files differ"
	eventually(t, "the warning is logged", func() bool { return strings.Contains(log.String(), `warning="`+text) })
	if count := strings.Count(log.String(), text); count != 1 {
		t.Errorf("the difference was logged %d times, want once:\n%s", count, log.String())
	}
}

// fillingDisk is almost empty until low is set.
type fillingDisk struct {
	lowDisk
	low atomic.Bool
}

func (d *fillingDisk) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	if d.low.Load() {
		return d.lowDisk.GetDiskUsage(dir)
	}
	return vfs.DiskUsage{TotalBytes: 100 << 30, UsedBytes: 1 << 30, AvailBytes: 99 << 30}, nil
}

func TestIdleNodeMeasuresItsDisk(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	disk := &fillingDisk{lowDisk: lowDisk{vfs.Default}}
	n := run(t, broker.Data(t.TempDir()), internal.WithStorage(func(o *storage.Options) { o.FS = disk }))
	disk.low.Store(true)
	awaitAdmin(t, n, "/api/v1/node", http.StatusOK, "the disk is more than 90% full")
	disk.low.Store(false) // the writes of the start may have caused the first measurement
	awaitAdmin(t, n, "/api/v1/resources", http.StatusOK, `"free_bytes":106300440576`)
}
