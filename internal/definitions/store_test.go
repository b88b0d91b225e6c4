package definitions

import (
	"bytes"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
)

func set(t *testing.T, s *Store, k Key, value string) Result {
	t.Helper()
	op := Remove(k.Kind, k.Name)
	if value != "" {
		op = Put(k.Kind, k.Name, AccessKey{Secret: value})
	}
	result, err := s.Apply(t.Context(), "root", op)
	must(t, err)
	return result
}

type fullStorage struct{ memoryStorage }

func (fullStorage) Write(map[string][]byte) error { return syscall.ENOSPC }

func TestAFailedWriteChangesNothing(t *testing.T) {
	s, ann := New(Options{}), Key{KindUser, "ann"}
	s.SetFiles(content{{KindUser, "dev"}: "1"}.files("/etc/users"))
	set(t, s, ann, "1")
	s.Attach(fullStorage{})
	for want, op := range map[error]Op{
		ErrFromFile:    Remove(KindUser, "dev"),
		ErrInvalid:     Remove(kindSeeded, "user"),
		ErrNotFound:    {Key: Key{KindUser, "nobody"}, MustExist: true},
		ErrExists:      {Key: ann, Value: Encode(User{}), Create: true},
		ErrChanged:     {Key: ann, IfVersion: 1},
		syscall.ENOSPC: {Key: ann},
	} {
		_, err := s.Apply(t.Context(), "root", Put(KindUser, "bob", User{}), op)
		if !errors.Is(err, want) || s.Count(KindUser) != 2 || valueOf(s, ann) != "1" {
			t.Errorf("got %v and %d users, want %v and no change", err, s.Count(KindUser), want)
		}
	}
}

func TestStandaloneFilesAreAuthoritative(t *testing.T) {
	var log bytes.Buffer
	storage, ann, rules := memoryStorage{}, Key{KindUser, "ann"}, Key{KindPermission, "user:ann"}
	start := func(c content) *Store {
		s := New(Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		s.SetFiles(c.files("/etc/file"))
		must(t, s.Open(t.Context(), storage))
		s.Attach(storage)
		return s
	}
	set(t, start(nil), ann, "from the API")
	if got := valueOf(start(nil), ann); got != "from the API" {
		t.Fatalf("after a restart, the user is %q", got)
	}
	s := start(content{ann: "from a file", rules: "1"})
	if got := valueOf(s, ann); got != "from a file" {
		t.Fatalf("after an edit, the user is %q", got)
	}
	s.Attach(fullStorage{})
	s.SetFiles(content{rules: "1"}.files("/etc/file"))
	if got := valueOf(s, ann); got != "" {
		t.Fatalf("after a removal on a full disk, the user is %q", got)
	}
	if s = start(nil); s.Count(KindPermission) > 0 || s.Count(KindUser) > 0 || !strings.Contains(log.String(), "kind=permission file=/etc/file") {
		t.Errorf("dropping the settings must remove their entries, with a warning; log: %s", &log)
	}
}

func TestShardZeroTakesBackWhatItHasLost(t *testing.T) {
	for _, empty := range []bool{false, true} {
		c, key, jobs := newTestCluster(t), Key{KindAccessKey, "AK"}, Key{KindPolicy, "jobs"}
		old, copied := content{jobs: "40s"}, memoryStorage{}
		a, other := c.add(Cluster{Node: "a"}, old), c.add(Cluster{Node: "a1", Shard: 1}, old)
		other.lead(copied)
		set(t, a.Store, key, "secret")
		backup := maps.Clone(c.storage)
		if empty {
			clear(backup)
		}
		set(t, a.Store, key, "")
		c.apply(content{jobs: "14d"}, false)
		other.sync()

		c.secrets = [][]byte{[]byte("second"), c.secrets[0]} // the restored writer rewrites the key
		c.storage = backup
		a.restart()
		other.restart()
		other.lead(copied)
		other.expect(jobs, "14d")
		if empty {
			other.expectRefusal()
			a.confirmReplacement()
		}
		other.sync()
		a.restart()
		a.expect(jobs, "14d")
		a.expect(key, "")
	}
}

func TestAClusterWithoutASecretSharesARandomKey(t *testing.T) {
	c, key := newTestCluster(t), Key{KindAccessKey, "AK"}
	c.secrets = nil
	a, b := c.add(Cluster{Node: "a"}, nil).withDir(), c.add(Cluster{Node: "b"}, nil).withDir()
	set(t, a.Store, key, "first")
	b.promote()
	b.expect(key, "") // the store alone does not reveal it
	other := Key{KindAccessKey, "OTHER"}
	set(t, b.Store, other, "second")
	a.sync()
	b.expect(key, "first")
	for _, n := range []*testNode{b, a} {
		n.restart()
		n.promote()
		n.expect(key, "first")
		n.expect(other, "second")
	}
}

func TestAccessKeysSurviveARotationButNotALostSecret(t *testing.T) {
	c, inFile, created := newTestCluster(t), Key{KindAccessKey, "FILE"}, Key{KindAccessKey, "API"}
	a := c.add(Cluster{Node: "a"}, content{inFile: "hunter2"})
	set(t, a.Store, created, "hunter3")
	if all := bytes.Join(slices.Collect(maps.Values(c.storage)), nil); bytes.Contains(all, []byte("hunter")) {
		t.Fatalf("a secret is stored in plain text: %s", all)
	}
	for _, secrets := range []string{"first second", "second first", "second"} {
		c.secrets = bytes.Fields([]byte(secrets))
		a.restart()
		a.expect(created, "hunter3")
	}
	c.secrets = [][]byte{[]byte("another")}
	a.restart()
	a.expect(inFile, "")
	c.apply(a.content, false)
	a.expect(inFile, "hunter2")
	a.expect(created, "")
	if p := a.Problems(); len(p) != 1 || !strings.HasPrefix(p[0].String(), `cannot decrypt access key "API":`) {
		t.Errorf("problems: %v", p)
	}
}

func TestACopyOfTheKeyFileDecrypts(t *testing.T) {
	dir := t.TempDir()
	keys, err := OpenKeyring(dir)
	must(t, err)
	sealed, err := keys.seal("AK", []byte("secret"))
	must(t, err)
	other := t.TempDir()
	must(t, CopyKeyFiles(dir, other))
	keys, err = OpenKeyring(other)
	must(t, err)
	for id, want := range map[string]string{"AK": "secret", "OTHER": ""} {
		if got, _ := keys.open(id, sealed); string(got) != want {
			t.Errorf("as %s: got %q, want %q", id, got, want)
		}
	}
}

func TestAWriteNamesThoseThatHaveNotAppliedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ann := newTestCluster(t), Key{KindUser, "ann"}
		a, primary, standby := c.add(Cluster{Node: "a"}, nil), c.add(Cluster{Node: "a1", Shard: 1}, nil), c.add(Cluster{Node: "b2", Shard: 2}, nil)
		primary.lead(memoryStorage{})
		c.peers = []Peer{{"", 1, true}, {"", 2, true}, {"a1", 1, true}, {"a2", 2, false}, {"b2", 2, true}}
		go primary.Follow(t.Context())
		go standby.Follow(t.Context())
		synctest.Wait()
		if got := set(t, a.Store, ann, "1"); !slices.Equal(got.PendingShards, []int{2}) || !slices.Equal(got.PendingNodes, []string{"a2"}) {
			t.Errorf("got %+v, want shard 2 and node a2", got)
		}
		primary.expect(ann, "1")
		standby.expect(ann, "1")
	})
}

func FuzzHandle(f *testing.F) {
	e := Entry{Key: Key{KindUser, "ann"}}
	f.Add([]byte(Encode(request{Returned: [][]byte{Encode(e)}})))
	f.Fuzz(func(t *testing.T, message []byte) {
		a := newTestCluster(t).add(Cluster{Node: "a"}, content{e.Key: "1"})
		_, _ = a.Handle(t.Context(), message)
		a.restart() // whatever was stored must be readable
	})
}

func TestShardsThatAreRestoredWithANewSecretStillMerge(t *testing.T) {
	c, ann, copied := newTestCluster(t), Key{KindUser, "ann"}, memoryStorage{}
	a, shard := c.add(Cluster{Node: "a"}, nil), c.add(Cluster{Node: "a1", Shard: 1}, nil)
	shard.lead(copied)
	set(t, a.Store, ann, "1")
	backup := maps.Clone(c.storage)
	set(t, a.Store, ann, "")
	shard.sync()
	c.storage, c.secrets = backup, [][]byte{[]byte("new")}
	a.restart()
	shard.restart()
	shard.lead(copied)
	shard.sync()
	a.expect(ann, "")
}

func TestAStandbyReadsWhatTheWriterCannotSend(t *testing.T) {
	c, eve := newTestCluster(t), Key{KindUser, "eve"}
	c.add(Cluster{Node: "a"}, content{eve: "1"})
	b := c.add(Cluster{Node: "b"}, nil)
	older := maps.Clone(c.storage)
	c.apply(nil, false)

	// A node that has definitions takes newer ones from any replica, and never older ones.
	b.expect(eve, "1")
	must(t, b.ReadReplicated(t.Context(), c.storage, false))
	b.expect(eve, "")
	must(t, b.ReadReplicated(t.Context(), older, true))
	b.expect(eve, "")

	b.restart()
	must(t, b.ReadReplicated(t.Context(), older, false))
	if b.Loaded() {
		t.Error("a replica that has not caught up supplied the first definitions")
	}
	must(t, b.ReadReplicated(t.Context(), c.storage, true))
	if !b.Loaded() {
		t.Error("a replica that has caught up supplied no definitions")
	}
}

func TestOnlyAnEmptyNodeNeedsTheWriterForALogin(t *testing.T) {
	c, eve := newTestCluster(t), Key{KindUser, "eve"}
	c.add(Cluster{Node: "a"}, content{eve: "1"})
	b := c.add(Cluster{Node: "b"}, content{eve: "1"})
	c.apply(nil, false)
	b.cutOff = true
	b.restart()
	if b.SyncIfNew(t.Context()) == nil {
		t.Error("a node that has only its files passes for current")
	}
	for _, b.cutOff = range []bool{false, true} {
		must(t, b.SyncIfNew(t.Context()))
		b.expect(eve, "")
	}
}
