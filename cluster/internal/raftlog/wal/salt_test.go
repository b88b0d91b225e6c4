package wal

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// unsaltedLog returns a copy of a log with 20 records that release 0.1.0 wrote, and the path of its last segment.
func unsaltedLog(t *testing.T) (dir, last string) {
	dir = t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata/v0.1.0")))
	numbers, err := directory{fs: vfs.Default, path: dir}.segments()
	must(t, err)
	return dir, filepath.Join(dir, segmentName(slices.Max(numbers)))
}

// forgingEntry returns the entry after p. Its record contains a frame with the only checksum that a client can compute.
func forgingEntry(p Point) *pb.Entry {
	forged := appendEntryFrame([]byte("body"), noSeed, 3, 2, EncodeEntry(Bounds{Generation: 9, Last: 1}, [][]byte{[]byte("forged")}))
	p.Last++
	return &pb.Entry{Index: new(p.Index + 1), Term: new(p.Term), Data: EncodeEntry(p.Bounds, [][]byte{append(forged, "rest"...)})}
}

func zeroBytes(t *testing.T, path string, from, to int64) {
	b, err := os.ReadFile(path)
	must(t, err)
	clear(b[from:to])
	must(t, os.WriteFile(path, b, 0o600))
}

func TestUnsaltedLogOpensAndContinues(t *testing.T) {
	dir, _ := unsaltedLog(t)
	must(t, CheckFormat(dir))
	for want := 20; want < 35; want += 5 {
		if got := storedRecords(dir, 0); len(got) != want {
			t.Errorf("StoredRecords = %q, want %d records", got, want)
		}
		l := open(t, smallOptions(dir))
		if got := allRecords(t, l, 1); len(got) != want {
			t.Errorf("the log has %q, want %d records", got, want)
		}
		l.Apply(extend(t, l, 2, 5))
		must(t, l.Close())
	}
}

func TestStoredRecordsTakeNoRecordForAFrame(t *testing.T) {
	for name, c := range map[string]struct{ upgraded, header, synced bool }{
		"start of the frame":     {},
		"header too":             {header: true},
		"header and synced file": {header: true, synced: true},
		"upgraded":               {upgraded: true},
		"upgraded, header too":   {upgraded: true, header: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := writtenLog(t)
			if c.upgraded {
				dir, _ = unsaltedLog(t)
			}
			l := open(t, Options{Dir: dir})
			start := l.length
			must(t, l.Save([]Write{{State: l.State(), Entries: []*pb.Entry{forgingEntry(l.Last())}}}))
			extend(t, l, 2, 1)
			must(t, l.Close())

			segment := filepath.Join(dir, segmentName(l.segment))
			zeroBytes(t, segment, start, start+frameOverhead)
			if c.header {
				zeroBytes(t, segment, 0, start)
			}
			if c.synced {
				must(t, os.Remove(filepath.Join(dir, syncedName)))
			}
			if got := storedRecords(dir, 0); len(got) != 21 || got[20] != "22/2" {
				t.Errorf("StoredRecords = %q, want all records but the 21st", got)
			}
		})
	}
}

func TestStoredRecordsNeedACopyOfTheSalt(t *testing.T) {
	dir := t.TempDir()
	l := open(t, Options{Dir: dir})
	start := l.length
	must(t, l.Save([]Write{{State: l.State(), Entries: []*pb.Entry{forgingEntry(l.Last())}}}))
	must(t, l.Close())
	zeroBytes(t, filepath.Join(dir, segmentName(1)), 0, start+frameOverhead)
	must(t, os.Remove(filepath.Join(dir, syncedName)))
	if got := storedRecords(dir, 0); got != nil {
		t.Errorf("StoredRecords = %q, want none", got)
	}
}

func TestStoredRecordsOfAnUnsaltedLogFollowTheLengthsOfFrames(t *testing.T) {
	e := forgingEntry(Point{Index: 21, Term: 2, Bounds: Bounds{Generation: 1, Last: 20}})
	outer := appendEntryFrame(nil, noSeed, e.GetIndex(), e.GetTerm(), e.GetData())
	flipped := slices.Clone(outer)
	flipped[0] ^= 1
	for name, tail := range map[string][]byte{"torn": outer[:len(outer)-1], "flipped": flipped} {
		dir, last := unsaltedLog(t)
		if name == "flipped" {
			must(t, os.Remove(filepath.Join(dir, syncedName))) // so that it does not count as torn
		}
		b, err := os.ReadFile(last)
		must(t, err)
		must(t, os.WriteFile(last, append(b, tail...), 0o600))
		if got := storedRecords(dir, 0); len(got) != 20 {
			t.Errorf("%s: StoredRecords = %q, want the 20 intact records", name, got)
		}
	}
}
