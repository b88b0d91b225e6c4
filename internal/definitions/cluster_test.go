package definitions

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"syscall"
	"testing"
	"time"
)

// memoryStorage is the storage of one shard.
type memoryStorage map[string][]byte

func (m memoryStorage) Scan(visit func(string, []byte) error) (err error) {
	for name, value := range m {
		err = errors.Join(err, visit(name, value))
	}
	return err
}

func (m memoryStorage) Write(records map[string][]byte) error {
	maps.Copy(m, records)
	maps.DeleteFunc(m, func(_ string, value []byte) bool { return value == nil })
	return nil
}

// content is a version of a node's files. Each value is stored as the secret of an AccessKey, whatever its kind.
type content map[Key]string

// with returns a copy in which an entry has the value, or is missing if the value is empty.
func (c content) with(k Key, value string) content {
	next := content{}
	maps.Copy(next, c)
	next[k] = value
	maps.DeleteFunc(next, func(_ Key, value string) bool { return value == "" })
	return next
}

func (c content) files(path string) Files {
	f := Files{}
	for k, value := range c {
		f[k.Kind] = append(f[k.Kind], Entry{Key: k, Value: Encode(AccessKey{Secret: value}), Source: Source{File: path}})
	}
	return f
}

func valueOf(s *Store, k Key) string {
	e, _ := s.Get(k.Kind, k.Name)
	return Decode[AccessKey](e).Secret
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testCluster connects stores by function calls. Nothing happens unless the test calls a method.
type testCluster struct {
	t       *testing.T
	name    string
	storage memoryStorage // of shard 0
	writer  *testNode
	peers   []Peer
	secrets [][]byte
	now     time.Time
}

type testNode struct {
	*Store
	cluster *testCluster
	place   Cluster
	content content
	dir     string // if set, holds the key files
	skew    time.Duration

	cutOff bool
}

func newTestCluster(t *testing.T) *testCluster {
	return &testCluster{t: t, name: "production", storage: memoryStorage{}, secrets: [][]byte{[]byte("first")}, now: time.Unix(1e9, 0)}
}

// add starts a node with an empty data directory. The first one becomes the writer.
func (c *testCluster) add(place Cluster, files content) *testNode {
	n := &testNode{cluster: c, place: place, content: files}
	n.place.Call, n.place.Peers = n.send, func() []Peer { return append([]Peer(nil), c.peers...) }
	n.place.Discards = func(context.Context, []Entry) ([]string, error) { return nil, nil }
	if c.writer == nil {
		c.writer = n
	}
	n.restart()
	n.sync()
	return n
}

func (n *testNode) send(ctx context.Context, message []byte) ([]byte, error) {
	if n.cutOff {
		return nil, syscall.EHOSTUNREACH
	}
	return n.cluster.writer.Handle(ctx, message)
}

// restart is a crash and a start.
func (n *testNode) restart() {
	c, keys := n.cluster, &Keyring{shared: n.cluster.secrets == nil}
	if n.dir != "" {
		var err error
		keys, err = OpenKeyring(n.dir)
		must(c.t, err)
	}
	for _, secret := range c.secrets {
		must(c.t, keys.add(secret))
	}
	n.place.Name = c.name
	n.Store = New(Options{Cluster: &n.place, Keys: keys, Logger: slog.New(slog.DiscardHandler), Now: func() time.Time {
		c.now = c.now.Add(time.Second)
		return c.now.Add(n.skew)
	}})
	n.SetFiles(n.content.files("users"))
	if c.writer == n {
		n.promote()
	}
}

// withDir restarts the node with a real data directory.
func (n *testNode) withDir() *testNode {
	n.dir = n.cluster.t.TempDir()
	n.restart()
	return n
}

func (n *testNode) promote() {
	c := n.cluster
	c.writer.Detach()
	c.writer, n.cutOff = n, false
	n.lead(c.storage)
}

func (n *testNode) lead(storage Storage) {
	must(n.cluster.t, n.Open(n.cluster.t.Context(), storage))
	n.Attach(storage)
}

// sync fails the test on any error that the test has not caused.
func (n *testNode) sync() {
	err := n.Sync(n.cluster.t.Context())
	if !errors.As(err, new(syscall.Errno)) {
		must(n.cluster.t, err)
	}
}

// load makes a running node observe new files.
func (n *testNode) load(files content) {
	n.content = files
	n.SetFiles(files.files("users"))
	n.sync()
}

// apply applies files as an operator does, and returns the conflicts.
func (c *testCluster) apply(files content, force bool) []Key {
	plan, err := c.writer.PlanFiles(files.files("users"), force)
	must(c.t, err)
	_, err = c.writer.ApplyFiles(c.t.Context(), "root", plan)
	must(c.t, err)
	return plan.Conflicts
}

func (n *testNode) expect(k Key, want string) {
	n.cluster.t.Helper()
	if got := valueOf(n.Store, k); got != want {
		n.cluster.t.Fatalf("%s has %s = %q, want %q", n.place.Node, k, got, want)
	}
}
