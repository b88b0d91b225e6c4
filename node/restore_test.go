package node_test

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/archive"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/node/offline"
	"github.com/leasemq/broker/storage"
)

func restoreTo(dir, node string) *offline.Restore {
	return &offline.Restore{Dir: dir, Node: node, Logger: slog.New(slog.DiscardHandler)}
}

func beginDownload(t *testing.T, n *broker.Node) *http.Response {
	t.Helper()
	res, err := http.Post("http://"+n.Addr("admin")+"/api/v1/backups/download", "", nil)
	noError(t, err)
	t.Cleanup(func() { _ = res.Body.Close() })
	if res.StatusCode != http.StatusOK {
		t.Fatalf("download: status %d, want 200", res.StatusCode)
	}
	return res
}

func download(t *testing.T, n *broker.Node) []byte {
	t.Helper()
	b, err := io.ReadAll(beginDownload(t, n).Body)
	noError(t, err)
	return b
}

func declare(t *testing.T, c *core.Client, name string, kind settings.QueueKind) {
	t.Helper()
	_, _, err := c.Declare(t.Context(), name, settings.DefaultQueueConfig(kind))
	noError(t, err)
}

// sendAndReceive publishes a message to a queue that has no other ready message, and leaves it in flight.
func sendAndReceive(t *testing.T, c *core.Client, queue, body string) (core.Receipt, string) {
	t.Helper()
	_, err := c.Publish(t.Context(), queue, []core.Message{{Body: []byte(body), Group: body, DedupID: body}}, nil)
	noError(t, err)
	got, err := c.Receive(t.Context(), queue, core.ReceiveOptions{Max: 1, Visibility: time.Hour}, nil)
	if err != nil || len(got) != 1 || string(got[0].Body) != body {
		t.Fatalf("received %d messages from %s (error %v), want %q", len(got), queue, err, body)
	}
	return got[0].Receipt, string(c.AppendHandle(nil, got[0].Receipt))
}

// deletes reports whether a receipt handle removes a message from a queue.
func deletes(t *testing.T, c *core.Client, queue, handle string) bool {
	t.Helper()
	before, err := c.Stats(t.Context(), queue)
	noError(t, err)
	_, err = c.Settle(t.Context(), queue, []core.Settlement{{Handle: handle, Action: core.SettleDelete}}, nil)
	noError(t, err)
	after, err := c.Stats(t.Context(), queue)
	noError(t, err)
	return after.Messages < before.Messages
}

// One state is put in place again and again, in every supported way. Each time, the broker does the same work.
func TestRestoredStoreRepeatsNoIdentifier(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	n := run(t, broker.Data(data))
	declare(t, n.Client(), "q", settings.KindStandard)
	declare(t, n.Client(), "q.fifo", settings.KindFIFO)
	_, saved := sendAndReceive(t, n.Client(), "q", "saved")
	backup, tarball, snapshot := backUp(t, n, "b").Path, download(t, n), t.TempDir()
	noError(t, n.Close())
	noError(t, os.CopyFS(snapshot, os.DirFS(data)))

	fromArchive := func(dir string) error { return restoreTo(dir, "").FromArchive(t.Context(), bytes.NewReader(tarball)) }
	var highest core.Seq
	var lost []string
	for _, way := range []struct {
		name string
		put  func(dir string) error
	}{
		{"restart", func(dir string) error { return os.Symlink(data, dir) }},
		{"snapshot", func(dir string) error { return os.CopyFS(dir, os.DirFS(snapshot)) }},
		{"copy of a backup", func(dir string) error { return os.CopyFS(dir, os.DirFS(backup)) }},
		{"archive", fromArchive},
		{"same archive again", fromArchive},
		{"salvage", func(dir string) error {
			_, err := offline.Salvage(t.Context(), snapshot, dir, slog.New(slog.DiscardHandler))
			return err
		}},
	} {
		dir := filepath.Join(t.TempDir(), "data")
		noError(t, way.put(dir))
		n := run(t, broker.Data(dir))
		c := n.Client()
		if !deletes(t, c, "q", saved) {
			t.Errorf("%s: the handle of a message in the backup no longer works", way.name)
		}
		declare(t, c, "new", settings.KindStandard)
		first, handle := sendAndReceive(t, c, "q", "m")
		fifo, _ := sendAndReceive(t, c, "q.fifo", "m")
		queue, _ := sendAndReceive(t, c, "new", "m")
		numbers := []core.Seq{first.Ref.Seq, fifo.Ref.Seq, core.Seq(queue.Queue), queue.Ref.Seq}
		if slices.Min(numbers) <= highest {
			t.Errorf("%s: issued %v, but a lost history had reached %d", way.name, numbers, highest)
		}
		highest = slices.Max(numbers)
		_, err := c.Publish(t.Context(), "q", []core.Message{{Body: []byte("never delivered")}}, nil)
		noError(t, err)
		if slices.ContainsFunc(lost, func(handle string) bool { return deletes(t, c, "q", handle) }) {
			t.Fatalf("%s: a handle of a lost history deleted a new message", way.name)
		}
		got, err := c.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
		noError(t, err)
		lost = append(lost, handle, string(c.AppendHandle(nil, got[0].Receipt)))
		noError(t, n.Close())
	}
}

func TestRefusedRestoreChangesNothing(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	data := filepath.Join(root, "data")
	n := run(t, broker.Data(data))
	declare(t, n.Client(), "q", settings.KindStandard)
	good, backup := download(t, n), backUp(t, n, "b").Path
	restore := func(dir string, confirmed bool, b []byte) (*offline.Restore, error) {
		r := restoreTo(dir, "")
		if confirmed {
			r.Confirm = func() error { return nil }
		}
		return r, r.FromArchive(t.Context(), bytes.NewReader(b))
	}
	if _, err := restore(data, true, good); !errors.Is(err, storage.ErrLocked) {
		t.Errorf("restore into a directory in use: %v, want ErrLocked", err)
	}
	declare(t, n.Client(), "later", settings.KindStandard)
	noError(t, n.Close())

	// This archive has a correct hash, but its store lacks a table.
	tables, _ := filepath.Glob(filepath.Join(backup, "*.sst"))
	noError(t, os.Remove(tables[0]))
	var incomplete, empty bytes.Buffer
	for dir, w := range map[string]io.Writer{backup: &incomplete, t.TempDir(): &empty} {
		files, err := archive.List(dir)
		noError(t, err)
		noError(t, files.Write(w))
	}
	flipped := bytes.Clone(good)
	flipped[len(good)/2] ^= 1
	contents := func() map[string]string {
		all := map[string]string{}
		noError(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			b, _ := os.ReadFile(path) // nil for a directory
			all[path] = string(b)
			return err
		}))
		return all
	}
	before := contents()
	if _, err := restore(data, false, good); err == nil {
		t.Error("existing data was replaced without confirmation")
	}
	for name, b := range map[string][]byte{"truncated": good[:len(good)-1], "damaged": flipped, "incomplete": incomplete.Bytes(), "empty": empty.Bytes()} {
		for _, dir := range []string{data, filepath.Join(root, "new", "data")} {
			if _, err := restore(dir, true, b); err == nil {
				t.Errorf("the %s archive was restored to %s", name, dir)
			}
		}
	}
	failLate(t, data, good)
	if !maps.Equal(before, contents()) {
		t.Fatal("a refused restore changed files")
	}

	noError(t, os.Mkdir(filepath.Join(data, ".restore-install"), 0o700))
	if err := startError(t, broker.Data(data)); err == nil || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("start after an interrupted restore: %v, want a refusal", err)
	}
	r, err := restore(data, true, good)
	noError(t, err)
	if _, err := os.Stat(backup); err != nil {
		t.Errorf("the restore moved the broker's backups: %v", err)
	}
	for dir, want := range map[string]error{data: core.ErrNoQueue, r.Replaced: nil} {
		if _, err := run(t, broker.Data(dir)).Client().Stats(t.Context(), "later"); !errors.Is(err, want) {
			t.Errorf("the queue that is newer than the backup, in %s: %v, want %v", dir, err, want)
		}
	}
}

// failLate attempts two restores that fail although their backups are intact.
func failLate(t *testing.T, data string, good []byte) {
	t.Helper()
	// The last entry cannot be moved aside, because it vanishes after it has been listed.
	noError(t, os.Mkdir(filepath.Join(data, "zz"), 0o700))
	stuck := restoreTo(data, "")
	stuck.Confirm = func() error { return os.Remove(filepath.Join(data, "zz")) }
	if err := stuck.FromArchive(t.Context(), bytes.NewReader(good)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("restore with an entry that cannot be moved: %v, want ErrNotExist", err)
	}
	replicated := t.TempDir()
	db, _, err := storage.Open(storage.Options{Dir: replicated, Logger: stuck.Logger})
	noError(t, err)
	noError(t, errors.Join(db.Adopt(1), db.Close()))
	stuck.Confirm = func() error { return nil }
	if err := stuck.FromDirectory(t.Context(), replicated); !errors.Is(err, storage.ErrReplicated) {
		t.Errorf("restore of a cluster node's store: %v, want ErrReplicated", err)
	}
}

func TestAbandonedDownloadLeavesNoCheckpoint(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	n := run(t, broker.Data(data))
	declare(t, n.Client(), "q", settings.KindStandard)
	random, body := rand.NewChaCha8([32]byte{}), make([]byte, 200<<10)
	for range 80 { // more than the sockets can buffer
		_, _ = random.Read(body)
		_, err := n.Client().Publish(t.Context(), "q", []core.Message{{Body: body}}, nil)
		noError(t, err)
	}
	noError(t, beginDownload(t, n).Body.Close())
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		if left, err := os.ReadDir(filepath.Join(data, "backups")); err == nil && len(left) == 0 {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the backups directory still has %v (error %v)", left, err)
		}
	}
	noError(t, archive.Check(beginDownload(t, n).Body))
}

// A standalone broker becomes a cluster, which is then restored from a backup of its standby. Neither step needs
// anything but starting the nodes.
func TestRestoreStartsACluster(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	old, dir := t.TempDir(), t.TempDir()
	n := run(t, broker.Data(old))
	declare(t, n.Client(), "q", settings.KindStandard)
	_, saved := sendAndReceive(t, n.Client(), "q", "saved")
	noError(t, n.Close())
	before := treeOf(t, old)
	noError(t, restoreTo(filepath.Join(dir, "a"), "a").FromDirectory(t.Context(), old))
	if !maps.Equal(before, treeOf(t, old)) {
		t.Error("the restore changed its source")
	}

	c := startClusterIn(t, dir)
	c.awaitStandby()
	c.send(c.primary(), "one")
	tarball := download(t, c.nodes[1-c.primary()])
	lost, err := c.nodes[c.primary()].Client().Publish(t.Context(), "q", []core.Message{{Body: []byte("lost")}}, nil)
	noError(t, err)
	var epoch uint64
	c.await("the status", func(st status.Cluster) bool { epoch = st.Epoch; return true })
	for i := range c.nodes {
		c.stop(i)
	}

	// While the other nodes still have their data, the restored node must not join them.
	noError(t, os.RemoveAll(c.nodeDir(1)))
	noError(t, restoreTo(c.nodeDir(1), "b").FromArchive(t.Context(), bytes.NewReader(tarball)))
	c.restartWithout()
	awaitAdmin(t, c.nodes[1], "/readyz", 503, "log members of the previous cluster are running")
	c.restartWithout("a", "c")
	c.awaitStandby()
	c.await("a later epoch", func(st status.Cluster) bool { return st.Epoch > epoch })
	client := c.nodes[c.primary()].Client()
	if !deletes(t, client, "q", saved) {
		t.Error("the handle that the standalone broker issued no longer works")
	}
	sent, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("two")}}, nil)
	if err != nil || sent[0].Seq <= lost[0].Seq {
		t.Errorf("published %v (error %v), want a sequence number above those of the lost cluster", sent, err)
	}
	c.expectMessages(0, "one", "two")
}

// The salvaged store has lost its limit on sequence numbers, and its numbers are ahead of the clock.
func TestSalvageKeepsSequenceNumbersIncreasing(t *testing.T) {
	t.Parallel()
	const ahead = 1 << 62
	dir, out, log := t.TempDir(), filepath.Join(t.TempDir(), "out"), slog.New(slog.DiscardHandler)
	db, _, err := storage.Open(storage.Options{Dir: dir, Logger: log})
	noError(t, err)
	done := make(chan error, 1)
	db.Submit(&change.Change{Edits: []change.Edit{{Kind: change.EditPutName, Ref: change.Ref{QID: ahead}, Key: []byte("q")}}},
		func(_ change.Pos, err error) { done <- err })
	noError(t, errors.Join(<-done, db.Close()))
	_, err = offline.Salvage(t.Context(), dir, out, log)
	noError(t, err)
	if got, _ := sendAndReceive(t, run(t, broker.Data(out)).Client(), "q", "m"); got.Ref.Seq <= ahead {
		t.Errorf("a new message got the number %d, want more than %d", got.Ref.Seq, core.Seq(ahead))
	}
}
