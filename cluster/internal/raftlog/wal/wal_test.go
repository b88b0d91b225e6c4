package wal

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/birthtime"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func smallOptions(dir string) Options {
	return Options{Dir: dir, Owner: "a", SegmentBytes: 300, BlockBytes: 100, CacheBytes: 500}
}

func open(t testing.TB, o Options) *Log {
	t.Helper()
	l, err := Open(o)
	must(t, err)
	return l
}

// entryAfter returns an entry with one record, which names its sequence number and term.
func entryAfter(p Point, term uint64) *pb.Entry {
	p.Last++
	record := fmt.Appendf(nil, "%d/%d", p.Last, term)
	return &pb.Entry{Index: new(p.Index + 1), Term: new(term), Data: EncodeEntry(p.Bounds, [][]byte{record})}
}

// extend saves n entries, one by one.
func extend(t testing.TB, l *Log, term uint64, n int) (entries []*pb.Entry) {
	t.Helper()
	for range n {
		e := entryAfter(l.Last(), term)
		must(t, l.Save([]Write{{State: State{Term: term}, Entries: []*pb.Entry{e}}}))
		entries = append(entries, e)
	}
	return entries
}

// writtenLog returns the directory of a closed log with 20 records in several segments, and the names of those.
func writtenLog(t testing.TB) (dir string, segments []string) {
	dir = t.TempDir()
	l := open(t, smallOptions(dir))
	l.Apply(extend(t, l, 2, 20))
	must(t, l.Close())
	segments, err := filepath.Glob(filepath.Join(dir, "*"+segmentSuffix))
	must(t, err)
	return dir, segments
}

func allRecords(t testing.TB, l *Log, from uint64) (all []string) {
	t.Helper()
	for last := l.Last(); from <= last.Last; {
		records, err := l.Records(last.Generation, from, last.Last, 100)
		must(t, err)
		for _, r := range records {
			all = append(all, string(r))
			from++
		}
	}
	return all
}

func storedRecords(dir string, generation uint32) (all []string) {
	for _, r := range StoredRecords(dir, generation) {
		all = append(all, string(r))
	}
	return all
}

func TestConflictingEntriesAreReplaced(t *testing.T) {
	dir := t.TempDir()
	l := open(t, smallOptions(dir))
	extend(t, l, 2, 20)
	after, err := l.pointAt(3)
	must(t, err)
	must(t, l.Save([]Write{{State: State{Term: 3, Vote: 1}, Entries: []*pb.Entry{entryAfter(after, 3)}}}))
	want := []string{"1/2", "2/2", "3/3"}
	for range 2 {
		if got := allRecords(t, l, 1); !slices.Equal(got, want) || l.State() != (State{Term: 3, Vote: 1}) {
			t.Errorf("the log has %q and the state %+v, want %q", got, l.State(), want)
		}
		must(t, l.Close())
		l = open(t, smallOptions(dir))
	}
	must(t, l.Close())
	if got := storedRecords(dir, 0); !slices.Equal(got, want) {
		t.Errorf("StoredRecords = %q, want %q", got, want)
	}
}

func TestTrimmingRemovesSegmentsButNoUntrimmedRecord(t *testing.T) {
	dir := t.TempDir()
	l := open(t, smallOptions(dir))
	l.Apply(extend(t, l, 2, 50))
	before := l.Bytes()
	trim := []*pb.Entry{{Index: new(l.Last().Index + 1), Term: new(uint64(2)), Data: EncodeEntry(Bounds{1, 45, 50}, nil)}}
	must(t, l.Save([]Write{{State: l.State(), Entries: trim}}))
	l.Apply(trim)
	must(t, l.Prune())
	if segments, _ := l.dir.segments(); len(segments) > 3 || l.Bytes() > before/4 {
		t.Errorf("%d segments and %d of %d bytes remain", len(segments), l.Bytes(), before)
	}
	if _, err := l.Entries(2, 100); !errors.Is(err, raft.ErrCompacted) {
		t.Errorf("reading a trimmed entry returned %v, want ErrCompacted", err)
	}
	must(t, l.Close())
	l = open(t, smallOptions(dir))
	defer l.Close()
	if got := allRecords(t, l, 46); len(got) != 5 || l.State().Fence != 0 {
		t.Errorf("after a restart, the log has %q and the state %+v", got, l.State())
	}
}

func TestEveryFlippedOrMissingByteOfASegmentIsDamage(t *testing.T) {
	dir, segments := writtenLog(t)
	for _, path := range segments {
		intact, err := os.ReadFile(path)
		must(t, err)
		expectDamage := func(what string, at int) {
			if l, err := Open(smallOptions(dir)); !errors.Is(err, ErrDamaged) {
				t.Fatalf("%s %s at byte %d: Open = %v, %v, want ErrDamaged", what, filepath.Base(path), at, l, err)
			}
		}
		for i := range bytes.TrimRight(intact, "\x00") { // no record ends in a zero
			flipped := slices.Clone(intact)
			flipped[i] ^= 1 << (i % 8)
			must(t, os.WriteFile(path, flipped, 0o600))
			expectDamage("flipped", i)
			must(t, os.WriteFile(path, intact[:i], 0o600))
			expectDamage("truncated", i)
			zeroed := slices.Clone(intact)
			clear(zeroed[i:])
			must(t, os.WriteFile(path, zeroed, 0o600))
			expectDamage("zeroed", i)
		}
		must(t, os.Remove(path))
		expectDamage("removed", 0)
		must(t, os.WriteFile(path, intact, 0o600))
	}
	must(t, open(t, smallOptions(dir)).Close())
}

func TestOnlyALogThatMayHaveForgottenIsFenced(t *testing.T) {
	synced := func(o *Options) string { return filepath.Join(o.Dir, syncedName) }
	for name, c := range map[string]struct {
		change func(t *testing.T, o *Options, segments []string)
		want   Fence
	}{
		"unchanged": {func(*testing.T, *Options, []string) {}, 0},
		"torn tail": {func(t *testing.T, _ *Options, segments []string) {
			last := segments[len(segments)-1]
			b, err := os.ReadFile(last)
			must(t, err)
			b = bytes.TrimRight(b, "\x00")
			must(t, os.WriteFile(last, append(b, appendEntryFrame(nil, noSeed, 22, 2, make([]byte, 40))[:30]...), 0o600))
		}, 0},
		"torn new segment": {func(t *testing.T, o *Options, segments []string) {
			must(t, os.WriteFile(filepath.Join(o.Dir, segmentName(uint64(len(segments)+1))), []byte("torn"), 0o600))
		}, 0},
		"no synced file":      {func(t *testing.T, o *Options, _ []string) { must(t, os.Remove(synced(o))) }, FenceUnverified},
		"damaged synced file": {func(t *testing.T, o *Options, _ []string) { must(t, os.Truncate(synced(o), 9)) }, FenceUnverified},
		"another owner":       {func(_ *testing.T, o *Options, _ []string) { o.Owner = "b" }, FenceCopied},
		"copy": {func(t *testing.T, o *Options, _ []string) {
			if runtime.GOOS != "linux" {
				t.Skip("copies are recognized only on Linux")
			}
			original := o.Dir
			// The copy must be created in a later tick of the file system's clock.
			for o.Dir == original || birthtime.Of(synced(o)) == birthtime.Of(filepath.Join(original, syncedName)) {
				if birthtime.Of(original) == 0 {
					t.Skip("the file system has no creation times")
				}
				o.Dir = filepath.Join(t.TempDir(), "copy")
				must(t, os.CopyFS(o.Dir, os.DirFS(original)))
			}
		}, FenceCopied},
	} {
		t.Run(name, func(t *testing.T) {
			dir, segments := writtenLog(t)
			o := smallOptions(dir)
			c.change(t, &o, segments)
			for range 2 { // the fence outlasts its evidence
				l := open(t, o)
				if got := l.State().Fence; got != c.want || len(allRecords(t, l, 1)) != 20 {
					t.Errorf("the fence is %d and the log has %q, want %d and 20 records", got, allRecords(t, l, 1), c.want)
				}
				must(t, l.Close())
			}
		})
	}
}

func TestLogWithoutItsBeginningIsDamaged(t *testing.T) {
	dir, segments := writtenLog(t)
	must(t, errors.Join(os.Remove(segments[0]), os.Remove(filepath.Join(dir, syncedName))))
	if _, err := Open(smallOptions(dir)); !errors.Is(err, ErrDamaged) {
		t.Errorf("Open returned %v, want ErrDamaged", err)
	}
}

func TestDamageWhileOpenIsReported(t *testing.T) {
	dir, segments := writtenLog(t)
	l := open(t, smallOptions(dir))
	defer l.Close()
	must(t, os.Truncate(segments[0], 100))
	if _, err := l.Entries(2, 100); !errors.Is(err, ErrDamaged) {
		t.Errorf("Entries returned %v, want ErrDamaged", err)
	}
}

func TestAnotherFormatIsRefused(t *testing.T) {
	dir := t.TempDir()
	b := appendFrame(nil, noSeed, kindHeader, &header{Format: dirFormat + 1})
	must(t, os.WriteFile(filepath.Join(dir, segmentName(1)), b, 0o600))
	if _, err := Open(smallOptions(dir)); !errors.Is(err, cluster.ErrFormat) {
		t.Errorf("Open returned %v, want ErrFormat", err)
	}
}

func TestStoredRecordsSkipOnlyTheDamagedEntry(t *testing.T) {
	dir, segments := writtenLog(t)
	b, err := os.ReadFile(segments[1])
	must(t, err)
	b[len(b)/2] ^= 1
	must(t, os.WriteFile(segments[1], b, 0o600))
	got := maps.Collect(StoredRecords(dir, 1))
	if len(got) != 19 || string(got[20]) != "20/2" || storedRecords(dir, 2) != nil {
		t.Errorf("StoredRecords returned %d records, want 19 of generation 1: %v", len(got), got)
	}
}

// FuzzOpen damages a log. Open must refuse it, fence it, or return all of its records.
func FuzzOpen(f *testing.F) {
	dir, segments := writtenLog(f)
	names := []string{syncedName}
	for _, path := range segments {
		names = append(names, filepath.Base(path))
	}
	intact := map[string][]byte{}
	for _, name := range names {
		b, err := os.ReadFile(filepath.Join(dir, name))
		must(f, err)
		intact[name] = b
		for other := range names {
			f.Add(uint8(other), b)
		}
	}
	f.Fuzz(func(t *testing.T, file uint8, content []byte) {
		files := maps.Clone(intact)
		files[names[int(file)%len(names)]] = content
		o := smallOptions("")
		o.FS = vfs.NewMem()
		for name, b := range files {
			w, err := o.FS.Create(name, vfs.WriteCategoryUnspecified)
			must(t, err)
			_, err = w.Write(slices.Clone(b))
			must(t, errors.Join(err, w.Close()))
		}
		for data := range storedEntries(directory{fs: o.FS}) {
			_, _, _ = entryRecords(data, 1)
		}
		l, err := Open(o)
		if errors.Is(err, ErrDamaged) || errors.Is(err, cluster.ErrFormat) {
			return
		}
		must(t, err)
		defer l.Close()
		if l.State().Fence == 0 && len(allRecords(t, l, 1)) < 20 {
			t.Errorf("the log has lost records unnoticed: %q", allRecords(t, l, 1))
		}
	})
}

func FuzzDecodeRecords(f *testing.F) {
	f.Add(AppendRecords(nil, [][]byte{[]byte("one"), nil, []byte("three")}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if records, err := DecodeRecords(b); err == nil && !slices.Equal(AppendRecords(nil, records), b) {
			t.Errorf("%q was decoded as %q", b, records)
		}
	})
}
