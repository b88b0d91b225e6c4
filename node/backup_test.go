package node_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/storage"
)

// backUp creates a named backup through the admin API.
func backUp(t *testing.T, n *broker.Node, name string) adminapi.Backup {
	t.Helper()
	status, body := callAdmin(t, n, "POST", "/api/v1/backups", `{"name":"`+name+`"}`)
	var b adminapi.Backup
	if err := json.Unmarshal([]byte(body), &b); err != nil || status != http.StatusCreated {
		t.Fatalf("backup %s: status %d, %v; want 201", name, status, err)
	}
	return b
}

// A backup is taken while producers are publishing. A node started from that backup must have every message that was
// acknowledged before the backup began.
func TestBackupContainsAcknowledgedMessages(t *testing.T) {
	t.Parallel()
	n := run(t, broker.Data(t.TempDir()))
	if _, _, err := n.Client().Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	const enough = 500
	var acknowledged atomic.Int64
	var sending sync.WaitGroup
	busy, stop := make(chan struct{}), make(chan struct{})
	for range 8 {
		sending.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if _, err := n.Client().Publish(t.Context(), "q", []core.Message{{Body: make([]byte, 1000)}}, nil); err != nil {
					t.Error(err)
					return
				}
				if acknowledged.Add(1) == enough {
					close(busy)
				}
			}
		})
	}
	<-busy
	before := acknowledged.Load()
	b := backUp(t, n, "loaded")
	close(stop)
	sending.Wait()
	if b.Bytes < before*1000/10 {
		t.Errorf("the backup has %d bytes, which is too small for %d messages", b.Bytes, before)
	}

	st, err := run(t, broker.Data(b.Path)).Client().Stats(t.Context(), "q")
	if err != nil || st.Messages < before || st.Messages > acknowledged.Load() {
		t.Errorf("restored %d messages, want %d to %d; error %v", st.Messages, before, acknowledged.Load(), err)
	}
}

// A standalone broker can start from a backup of either the primary or the standby. Receipt handles that the cluster
// issued before the backup remain valid on that broker.
func TestClusterBackupRunsStandalone(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	c.awaitStandby()
	c.send(0, "one")
	got, err := c.nodes[c.primary()].Client().Receive(t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
	if err != nil || len(got) != 1 {
		t.Fatalf("received %d messages (error %v), want 1", len(got), err)
	}
	receipt := string(c.nodes[c.primary()].Client().AppendHandle(nil, got[0].Receipt))
	c.awaitStandby()
	for i := range 2 {
		b := backUp(t, c.nodes[i], "copy")
		standalone := run(t, broker.Data(b.Path)).Client()
		if _, err := standalone.Publish(t.Context(), "q", []core.Message{{Body: []byte("two")}}, nil); err != nil {
			t.Error(err)
		}
		errs, err := standalone.Settle(t.Context(), "q", []core.Settlement{{Handle: receipt, Action: core.SettleDelete}}, nil)
		if fmt.Sprint(errs, err) != "[<nil>] <nil>" {
			t.Errorf("node %d: delete with a receipt issued by the cluster: %v, %v; want no errors", i, errs, err)
		}
		if st, err := standalone.Stats(t.Context(), "q"); err != nil || st.Messages != 1 {
			t.Errorf("node %d: %d messages are left (error %v), want 1", i, st.Messages, err)
		}
	}
}

// callAdmin sends a request to the admin API, with the local token if there is one, and returns the status and the body.
func callAdmin(t testing.TB, n *broker.Node, method, path, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.Addr("admin")+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	operator := http.Client{Transport: &localtoken.Transport{Next: http.DefaultClient.Transport}}
	res, err := operator.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(b)
}

// withDiskFaults calls inject for each file system operation of the store, so that a test can make it fail.
func withDiskFaults(inject func(op errorfs.Op) error) broker.Option {
	return internal.WithStorage(func(o *storage.Options) { o.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(inject)) })
}

// Deleting an old backup must not wait until a new backup is finished, because the new one may need the disk space.
func TestDeleteBackupDuringCreate(t *testing.T) {
	t.Parallel()
	var hold atomic.Bool
	held, release := make(chan struct{}), make(chan struct{})
	n := run(t, broker.Data(t.TempDir()), withDiskFaults(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpLink && hold.CompareAndSwap(true, false) {
			close(held)
			<-release
		}
		return nil
	}))
	// The first backup flushes the store, which creates a table file. The test pauses the second backup while it
	// hard-links that file.
	backUp(t, n, "old")
	hold.Store(true)
	made := make(chan struct{})
	go func() {
		defer close(made)
		if status, body := callAdmin(t, n, "POST", "/api/v1/backups", `{"name":"new"}`); status != http.StatusCreated {
			t.Errorf("creating a backup returned %d %s, want 201", status, body)
		}
	}()
	<-held
	if status, body := callAdmin(t, n, "DELETE", "/api/v1/backups/old", ""); status != http.StatusNoContent {
		t.Errorf("deleting a backup returned %d %s, want 204", status, body)
	}
	close(release)
	<-made
	if _, body := callAdmin(t, n, "GET", "/api/v1/backups", ""); strings.Contains(body, `"old"`) || !strings.Contains(body, `"new"`) {
		t.Errorf("backup list is %s, want only the new backup", body)
	}
}

// At startup, a node removes backups that were only partly created or deleted. A second node that fails to lock the
// data directory must not remove them, because the running node may still be working on them.
func TestStartupRemovesIncompleteBackups(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	left := func(name string) string { return filepath.Join(data, "backups", name) }
	leave := func() {
		for _, name := range []string{".partial", ".removed", ".download", "whole"} {
			if err := os.MkdirAll(left(name), 0o700); err != nil {
				t.Fatal(err)
			}
		}
	}
	gone := func(name string) bool { _, err := os.Stat(left(name)); return os.IsNotExist(err) }
	leave()
	run(t, broker.Data(data))
	if !gone(".partial") || !gone(".removed") || gone("whole") {
		t.Errorf("after startup: .partial deleted = %v, .removed deleted = %v, complete backup deleted = %v; want true, true, false", gone(".partial"), gone(".removed"), gone("whole"))
	}
	if !gone(".download") {
		t.Error("after startup: .download still exists")
	}
	leave()
	if err := startError(t, broker.Data(data)); gone(".partial") {
		t.Errorf("a second node failed to start (%v), but removed the running node's unfinished backup", err)
	}
}

// An operator who restores a backup with cp -r into an existing data directory ends up with the backup in a
// subdirectory. The node must warn about this mistake at startup.
func TestNestedStoreWarns(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	b := backUp(t, run(t, broker.Data(t.TempDir())), "monday")
	if err := os.CopyFS(filepath.Join(data, "monday"), os.DirFS(b.Path)); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{data, filepath.Join(data, "monday")} {
		var log bytes.Buffer
		n := run(t, broker.Data(dir), broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		if logged := strings.Contains(log.String(), "folder="+filepath.Join(data, "monday")); logged != (dir == data) {
			t.Errorf("start in %s: warning about a store in a subdirectory logged = %v, want the opposite\n%s", dir, logged, &log)
		}
	}
}

// The disk fills up, so a publish cannot be written to the write-ahead log. The node must report that it is not ready,
// shut down promptly when asked, and never acknowledge that publish.
func TestStalledNodeIsUnreadyAndStops(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	skipIfShort(t)
	var full atomic.Bool
	data := t.TempDir()
	n, err := broker.Run(t.Context(), broker.Data(data), broker.WithLogger(slog.New(slog.DiscardHandler)), withDiskFaults(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".log") {
			return syscall.ENOSPC
		}
		return nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	client := n.Client()
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
		t.Fatal(err)
	}
	full.Store(true)
	published := make(chan error, 1)
	go func() {
		_, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("b")}}, nil)
		published <- err
	}()
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		status, body := callAdmin(t, n, "GET", "/readyz", "")
		if status == http.StatusServiceUnavailable && strings.Contains(body, "[-] storage: a commit has been waiting") {
			break
		}
		if time.Since(start) > time.Minute {
			t.Fatalf("/readyz = %d %s, want 503 for a stalled commit", status, body)
		}
	}
	start := time.Now()
	_ = n.Close() // returns an error about the stalled commits
	if took := time.Since(start); took > 30*time.Second {
		t.Errorf("shutdown took %v, want at most 30s", took)
	}
	if err := <-published; err == nil {
		t.Error("an unstored message was acknowledged")
	}
	// The stalled store still holds the lock on its directory, so the restart has to use a copy of the directory.
	copied := filepath.Join(t.TempDir(), "copy")
	if err := os.CopyFS(copied, os.DirFS(data)); err != nil {
		t.Fatal(err)
	}
	st, err := run(t, broker.Data(copied)).Client().Stats(t.Context(), "q")
	if err != nil || st.Messages == 0 {
		t.Errorf("the queue has %d messages after the restart (error %v), want it to keep the acknowledged message", st.Messages, err)
	}
}
