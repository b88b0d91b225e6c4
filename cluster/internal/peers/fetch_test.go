package peers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// state is a database and its last applied sequence number.
type state struct {
	t    *testing.T
	db   *storage.DB
	last uint64
}

func storageOptions(dir string) storage.Options {
	return storage.Options{
		Dir: dir, Replicated: true, Logger: discardLogger(),
		Profile: storage.Profile{MemTableBytes: 256 << 10, CacheBytes: 1 << 20},
	}
}

func openState(t *testing.T, dir string) *state {
	t.Helper()
	db, _, err := storage.Open(storageOptions(dir))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
	return &state{t: t, db: db, last: db.Applied().Seq}
}

// record generates the log position and change of the test record with the given sequence number. The same number
// always gives the same result.
func record(seq uint64) (change.LogPosition, *change.Change) {
	body := make([]byte, seq%5000)
	_, _ = rand.NewChaCha8([32]byte{byte(seq), byte(seq >> 8), byte(seq >> 16)}).Read(body) // incompressible
	return change.LogPosition{Generation: 1, Epoch: 3, Seq: seq, Hash: [16]byte{byte(seq), byte(seq >> 8)}, Time: int64(seq)},
		&change.Change{Time: int64(seq), Edits: []change.Edit{{
			Kind: change.EditPutMessage, Ref: change.Ref{QID: 1, Seq: change.Seq(seq)}, Value: body,
		}}}
}

// applyTo applies all records up to seq.
func (s *state) applyTo(seq uint64) {
	s.t.Helper()
	for s.last < seq {
		s.last++
		at, c := record(s.last)
		if err := s.db.Apply(at, []*change.Change{c}); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *state) digest() Digest {
	s.t.Helper()
	at, sum, err := s.db.DigestAt(s.t.Context(), 0, 0)
	if err != nil {
		s.t.Fatal(err)
	}
	return Digest{At: at, Sum: sum}
}

// serve starts a Server on node i that offers this database to its peers.
func (s *state) serve(w *testCluster, i int, o Options) *Server {
	o.Checkpoint, o.Digest = s.db.Checkpoint, s.db.DigestAt
	if o.Dir == "" {
		o.Dir = filepath.Join(w.t.TempDir(), "checkpoints")
	}
	o.Status = func() Status {
		st := Status{Role: RoleStandby, Durable: s.db.Durable().Seq}
		st.SetApplied(s.db.Applied())
		return st
	}
	return w.serve(i, o)
}

// isEmpty reports whether dir is empty or does not exist.
func isEmpty(t *testing.T, dir string) bool {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Fatal(err)
	}
	return len(entries) == 0
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for range 1000 {
		if cond() {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
	t.Errorf("timed out waiting for: %s", what)
}

// The test fetches a snapshot from a node that is still applying writes. A store opened from that snapshot must be able
// to catch up by applying the log from the position that Fetch returned.
func TestFetchedSnapshotCanCatchUp(t *testing.T) {
	tier.Integration(t)
	w := newTestCluster(t)
	origin := openState(t, t.TempDir())
	origin.applyTo(2000) // about 2 MB, in several tables
	served := filepath.Join(t.TempDir(), "checkpoints")
	server := origin.serve(w, 1, Options{Dir: served})

	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
				origin.applyTo(origin.last + 1)
			}
		}
	}()
	dir := filepath.Join(t.TempDir(), "new", "store")
	var done, total int64
	at, err := w.peers.Fetch(testContext(t), "n1", dir, func(d, of int64) {
		if d <= done || d > of {
			t.Errorf("Fetch reported progress of %d out of %d bytes, after previously reporting %d; want more than before and at most the total",
				d, of, done)
		}
		done, total = d, of
	})
	close(stop)
	<-stopped
	if err != nil {
		t.Fatal(err)
	}
	if done != total || total < 1<<20 || at.Seq < 2000 || at.Seq > origin.last {
		t.Errorf("fetched %d of %d bytes at position %+v, want a complete snapshot between records 2000 and %d", done, total, at, origin.last)
	}
	copied := openState(t, dir)
	if got := copied.db.Applied(); got != at {
		t.Errorf("the copy is at %+v, want %+v", got, at)
	}
	origin.applyTo(origin.last + 100)
	copied.applyTo(origin.last)
	if a, b := origin.digest(), copied.digest(); a != b {
		t.Errorf("digests differ after catching up: origin %+v, copy %+v", a, b)
	}
	eventually(t, "the checkpoint is released", func() bool { return isEmpty(t, served) })
	if !isEmpty(t, dir+partSuffix) {
		t.Error("the partial download directory was not removed")
	}
	if pinned := server.Pinned(); pinned == nil || *pinned != at.Seq {
		t.Errorf("Pinned() on the serving node = %v, want the snapshot's position %d", pinned, at.Seq)
	}
	if _, err := w.peers.Fetch(testContext(t), "n1", dir, nil); !errors.Is(err, os.ErrExist) {
		t.Errorf("Fetch into an existing directory returned %v, want ErrExist", err)
	}
}

// Fetch is canceled at several points during the download. Neither node may be left with temporary files.
func TestAbortedFetchLeavesNothing(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	origin := openState(t, t.TempDir())
	origin.applyTo(400)
	served := filepath.Join(t.TempDir(), "checkpoints")
	s := origin.serve(w, 1, Options{Dir: served})
	parent := t.TempDir()
	dir := filepath.Join(parent, "store")
	for _, n := range []int{0, 1, 4} {
		ctx, cancel := context.WithCancel(testContext(t))
		chunks := 0
		_, err := w.peers.Fetch(ctx, "n1", dir, func(done, total int64) {
			chunks++
			if chunks == n || done == total {
				cancel()
			}
		})
		cancel()
		if err == nil { // the download finished before the cancellation
			if err := os.RemoveAll(dir); err != nil {
				t.Fatal(err)
			}
			continue
		}
		if !errors.Is(err, context.Canceled) && !errors.Is(err, ErrGone) || !isEmpty(t, parent) {
			t.Errorf("Fetch was canceled after %d chunks and returned %v; want Canceled or ErrGone, and no leftover files", n, err)
		}
		eventually(t, "the checkpoint is released", func() bool { return isEmpty(t, served) })
	}
	// The serving node stops during the download.
	var once sync.Once
	_, err := w.peers.Fetch(testContext(t), "n1", dir, func(int64, int64) {
		once.Do(func() {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		})
	})
	if !errors.Is(err, change.ErrStopped) && !errors.Is(err, ErrNoNode) && !errors.Is(err, ErrGone) || !isEmpty(t, parent) || !isEmpty(t, served) {
		t.Errorf("Fetch from a stopping node returned %v, want a shutdown error and no leftover files", err)
	}
	// A crash can leave a partial download on one node and an old checkpoint on the other. Neither may affect the next
	// fetch.
	if err := os.MkdirAll(filepath.Join(dir+partSuffix, "x"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(served, "y"), 0o700); err != nil {
		t.Fatal(err)
	}
	origin.serve(w, 1, Options{Dir: served})
	if !isEmpty(t, served) {
		t.Error("Serve did not remove leftover checkpoints")
	}
	if _, err := w.peers.Fetch(testContext(t), "n1", dir, nil); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "x")); err == nil {
		t.Error("the snapshot contains leftover files")
	}
}

// A node serves at most maxCheckpoints checkpoints at once. A checkpoint that its client never releases counts toward
// that limit until IdleTimeout has passed.
func TestCheckpointsAreBounded(t *testing.T) {
	w := newTestCluster(t)
	origin := openState(t, t.TempDir())
	origin.applyTo(10)
	served := filepath.Join(t.TempDir(), "checkpoints")
	// The idle timeout must be long enough that the first checkpoint still exists when the last one has been created,
	// even on a busy machine.
	const idle = 3 * time.Second
	server := origin.serve(w, 1, Options{Dir: served, IdleTimeout: idle})
	for range maxCheckpoints {
		if _, err := w.peers.call(testContext(t), "n1", &request{Op: opCheckpoint}, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	dir := filepath.Join(t.TempDir(), "store")
	if _, err := w.peers.Fetch(testContext(t), "n1", dir, nil); !errors.Is(err, ErrBusy) || !isEmpty(t, filepath.Dir(dir)) {
		t.Errorf("Fetch beyond the checkpoint limit returned %v, want ErrBusy and no leftover files", err)
	}
	if pinned := server.Pinned(); pinned == nil || *pinned != 10 {
		t.Errorf("Pinned() on the serving node = %v, want the checkpoints' position 10", pinned)
	}
	eventually(t, "idle checkpoints are removed", func() bool { return isEmpty(t, served) })
	if _, err := w.peers.Fetch(testContext(t), "n1", dir, nil); err != nil {
		t.Errorf("fetch after idle checkpoints were removed: %v", err)
	}
}

// If the destination disk has no space for the snapshot, Fetch returns ErrNoRoom and releases the peer's checkpoint.
func TestFetchChecksDiskSpace(t *testing.T) {
	w := newTestCluster(t)
	origin := openState(t, t.TempDir())
	origin.applyTo(10)
	served, dir := filepath.Join(t.TempDir(), "checkpoints"), filepath.Join(t.TempDir(), "store")
	origin.serve(w, 1, Options{Dir: served})
	w.peers.free = func(string) (uint64, error) { return diskReserve, nil }
	if _, err := w.peers.Fetch(testContext(t), "n1", dir, nil); !errors.Is(err, ErrNoRoom) || !isEmpty(t, filepath.Dir(dir)) {
		t.Errorf("Fetch onto a full disk returned %v, want ErrNoRoom and no leftover files", err)
	}
	eventually(t, "the checkpoint is released", func() bool { return isEmpty(t, served) })
}

// Requests for files or ranges outside the checkpoint must fail.
func TestCheckpointRequestsAreChecked(t *testing.T) {
	w := newTestCluster(t)
	origin := openState(t, t.TempDir())
	origin.applyTo(10)
	served := filepath.Join(t.TempDir(), "checkpoints")
	origin.serve(w, 1, Options{Dir: served})
	data, err := w.peers.call(testContext(t), "n1", &request{Op: opCheckpoint}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	var a checkpointResponse
	if err := json.Unmarshal(data, &a); err != nil {
		t.Fatal(err)
	}
	secret := filepath.Join(filepath.Dir(served), "secret")
	if err := os.WriteFile(secret, make([]byte, 100), 0o600); err != nil {
		t.Fatal(err)
	}
	var list []fileInfo
	if data, err = w.peers.call(testContext(t), "n1", &request{Op: opFiles, Checkpoint: a.ID}, time.Minute); err == nil {
		err = json.Unmarshal(data, &list)
	}
	if err != nil || len(list) != a.Files {
		t.Fatalf("%d files, want %d: %v", len(list), a.Files, err)
	}
	big := list[0]
	for _, file := range list {
		if file.Bytes > big.Bytes {
			big = file
		}
	}
	for _, r := range []request{
		{Op: opFiles, From: a.Files},
		{Op: opFiles, From: -1},
		{Op: opChunk, File: "../../secret", Bytes: 10},
		{Op: opChunk, File: secret, Bytes: 10},
		{Op: opChunk, File: "", Bytes: 10},
		{Op: opChunk, File: big.Name, Bytes: 0},
		{Op: opChunk, File: big.Name, Bytes: -1},
		{Op: opChunk, File: big.Name, Bytes: maxChunkBytes + 1},
		{Op: opChunk, File: big.Name, Bytes: 10, Offset: -1},
		{Op: opChunk, File: big.Name, Bytes: 10, Offset: big.Bytes - 9},
		{Op: opChunk, File: big.Name, Bytes: 10, Offset: 1<<63 - 5},
		{Op: opSum, File: "../../secret"},
		{Op: opSum, File: "."},
	} {
		r.Checkpoint = a.ID
		if _, err := w.peers.call(testContext(t), "n1", &r, time.Minute); !errors.Is(err, errRequest) {
			t.Errorf("invalid request %+v returned %v, want errRequest", r, err)
		}
	}
	for _, id := range []string{"", "..", "../" + a.ID, strings.ToLower(a.ID)} {
		if _, err := w.peers.call(testContext(t), "n1", &request{Op: opChunk, Checkpoint: id, File: big.Name, Bytes: 1}, time.Minute); !errors.Is(err, ErrGone) {
			t.Errorf("reading unknown checkpoint %q returned %v, want ErrGone", id, err)
		}
	}
}

// In each case, the serving node fails to create a checkpoint or creates one that cannot be transferred. Fetch must
// fail and leave no files behind.
func TestInvalidCheckpointsAreNotServed(t *testing.T) {
	w := newTestCluster(t)
	served := filepath.Join(t.TempDir(), "checkpoints")
	var made atomic.Value
	w.serve(1, Options{Dir: served, Checkpoint: func(dir string) (change.LogPosition, error) {
		return change.LogPosition{}, made.Load().(func(string) error)(dir)
	}})
	dir := filepath.Join(t.TempDir(), "store")
	for name, c := range map[string]struct {
		make func(dir string) error
		want error
	}{
		"disk full": {func(dir string) error { return errors.Join(os.Mkdir(dir, 0o700), change.ErrDiskFull) }, change.ErrDiskFull},
		"panic":     {func(dir string) error { _ = os.Mkdir(dir, 0o700); panic("a bug") }, errInternal},
		"no folder": {func(string) error { return nil }, errInternal},
		"a folder in it": {func(dir string) error {
			return os.MkdirAll(filepath.Join(dir, "sub"), 0o700)
		}, errInternal},
		"a link in it": {func(dir string) error {
			return errors.Join(os.Mkdir(dir, 0o700), os.Symlink("/etc/passwd", filepath.Join(dir, "link")))
		}, errInternal},
		"nothing in it": {func(dir string) error { return os.Mkdir(dir, 0o700) }, errInternal},
	} {
		made.Store(c.make)
		if _, err := w.peers.Fetch(testContext(t), "n1", dir, nil); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		eventually(t, name, func() bool { return isEmpty(t, served) })
	}
	if !isEmpty(t, filepath.Dir(dir)) {
		t.Error("failed fetches left files behind")
	}
}

// fakePeer sends scripted responses.
type fakePeer struct {
	mu        sync.Mutex
	responses map[string]string // response body for each operation name
	errors    map[string]string
}

func (l *fakePeer) respond(m *nats.Msg) {
	var r request
	_ = json.Unmarshal(m.Data, &r)
	l.mu.Lock()
	defer l.mu.Unlock()
	a := nats.NewMsg(m.Reply)
	a.Data = []byte(l.responses[r.Op])
	if e := l.errors[r.Op]; e != "" {
		a.Header.Set(headerError, e)
	}
	_ = m.RespondMsg(a)
}

// fail makes one operation return an error.
func (l *fakePeer) fail(op, header string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors = map[string]string{op: header}
}

// When the peer sends a malformed or inconsistent response, Fetch must fail and leave no files behind.
func TestFetchValidatesResponses(t *testing.T) {
	w := newTestCluster(t)
	l := &fakePeer{}
	if _, err := w.conns[0].Subscribe("lease.peer.test.node.n9", l.respond); err != nil {
		t.Fatal(err)
	}
	if err := w.conns[0].Flush(); err != nil { // the first request uses another connection
		t.Fatal(err)
	}
	checkpoint := func(files, bytes int) string {
		return fmt.Sprintf(`{"id":"ABC","at":{"generation":1,"seq":5,"hash":"%s"},"files":%d,"bytes":%d}`, strings.Repeat("0", 32), files, bytes)
	}
	const sum = `{"sha256":"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"}` // hash of "abc"
	parent := t.TempDir()
	dir := filepath.Join(parent, "store")
	try := func(name string, mutate map[string]string, want error) {
		t.Helper()
		l.mu.Lock()
		l.responses = map[string]string{opCheckpoint: checkpoint(1, 3), opFiles: `[{"name":"f","bytes":3}]`, opChunk: "abc", opSum: sum}
		for op, a := range mutate {
			l.responses[op] = a
		}
		l.mu.Unlock()
		at, err := w.peers.Fetch(testContext(t), "n9", dir, nil)
		switch {
		case want == nil && (err != nil || at.Seq != 5):
			t.Errorf("%s: Fetch = %+v, %v, want sequence 5", name, at, err)
		case want != nil && (!errors.Is(err, want) || !isEmpty(t, parent) || at != change.LogPosition{}):
			t.Errorf("%s: Fetch returned %v, want %v", name, err, want)
		}
	}
	for name, files := range map[string]string{
		"path":      `[{"name":"../f","bytes":3}]`,
		"absolute":  `[{"name":"/tmp/f","bytes":3}]`,
		"parent":    `[{"name":"..","bytes":3}]`,
		"hidden":    `[{"name":".f","bytes":3}]`,
		"other":     `[{"name":"a\\f","bytes":3}]`,
		"zero":      `[{"name":"f\u0000","bytes":3}]`,
		"empty":     `[{"name":"","bytes":3}]`,
		"long":      `[{"name":"` + strings.Repeat("f", 256) + `","bytes":3}]`,
		"negative":  `[{"name":"f","bytes":-3}]`,
		"larger":    `[{"name":"f","bytes":4}]`,
		"smaller":   `[{"name":"f","bytes":2}]`,
		"more":      `[{"name":"f","bytes":3},{"name":"g","bytes":0}]`,
		"none":      `[]`,
		"no list":   `{}`,
		"not JSON":  `x`,
		"huge page": `[` + strings.Repeat(`{"name":"f","bytes":0},`, maxFilesPage) + `{"name":"g","bytes":3}]`,
	} {
		try("files: "+name, map[string]string{opFiles: files}, ErrMalformed)
	}
	try("files: twice", map[string]string{opCheckpoint: checkpoint(2, 6)}, ErrMalformed)
	for name, c := range map[string]string{
		"no files": checkpoint(0, 0), "negative": checkpoint(1, -3), "too many": checkpoint(maxFiles+1, 3),
		"no id": strings.Replace(checkpoint(1, 3), "ABC", "", 1), "bad id": strings.Replace(checkpoint(1, 3), "ABC", "../x", 1),
		"no position": `{"id":"ABC","files":1,"bytes":3}`, "not JSON": "x",
	} {
		try("checkpoint: "+name, map[string]string{opCheckpoint: c}, ErrMalformed)
	}
	try("chunk: short", map[string]string{opChunk: "ab"}, ErrMalformed)
	try("chunk: long", map[string]string{opChunk: "abcd"}, ErrMalformed)
	try("chunk: huge", map[string]string{opChunk: strings.Repeat("x", maxResponseBytes+1)}, ErrMalformed)
	try("chunk: other bytes", map[string]string{opChunk: "abd"}, change.ErrCorrupt)
	try("sum: malformed", map[string]string{opSum: `{"sha256":"12"}`}, ErrMalformed)
	try("sum: not JSON", map[string]string{opSum: `x`}, ErrMalformed)
	for _, op := range []string{opCheckpoint, opFiles, opChunk, opSum} {
		l.fail(op, "corrupt it is damaged")
		try("error of "+op, nil, change.ErrCorrupt)
	}
	l.fail(opRelease, "internal no")
	try("nothing", nil, nil)
	if b, err := os.ReadFile(filepath.Join(dir, "f")); err != nil || string(b) != "abc" {
		t.Errorf("fetched file contains %q (error %v), want abc", b, err)
	}
	blocked := filepath.Join(dir, "f", "store")
	if _, err := w.peers.Fetch(testContext(t), "n9", blocked, nil); err == nil {
		t.Error("Fetch succeeded although the destination's parent is a file, not a directory")
	}
}
