package storage

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
)

// chunkForQueue9 returns a WAL chunk that adds a message to queue 9. It has the oldest format, which needs no WAL number.
// Its first byte is zero.
func chunkForQueue9(t *testing.T) []byte {
	for i := 0; ; i++ {
		var batch pebble.Batch
		noError(t, Encode(changeOf(put(ref(9, 1), fmt.Append(nil, "forged", i))), &batch))
		binary.LittleEndian.PutUint64(batch.Repr(), 1000) // Pebble's sequence number
		var chunk bytes.Buffer
		w := record.NewWriter(&chunk)
		_, err := w.WriteRecord(batch.Repr())
		noError(t, err)
		noError(t, w.Close())
		if chunk.Bytes()[0] == 0 {
			return chunk.Bytes()
		}
	}
}

func TestReplayTakesNoOldBodyInAReusedWALForARecord(t *testing.T) {
	forged := chunkForQueue9(t)
	fs := vfs.NewCrashableMem()
	d := openForTest(t, Options{FS: fs})
	currentWAL := func() syncedLength { return d.guard.tracker.snapshot()[1] }
	for range 3 {
		mustCommit(t, d, put(ref(1, 1), bytes.Repeat(forged, 20000/len(forged))))
		noError(t, d.pebble.Flush())
	}
	const size = 200
	mustCommit(t, d, put(ref(2, 1), make([]byte, size)))
	first := currentWAL()
	if first.recycled == 0 {
		t.Fatal("Pebble has not reused a WAL file")
	}

	// Make the log end exactly where a forged chunk starts.
	wal, err := readWholeFile(fs, fmt.Sprintf("data/%06d.log", first.num))
	noError(t, err)
	const skip = 10000
	target := int64(skip + bytes.Index(wal[skip:], forged))
	overhead := first.length - size
	mustCommit(t, d, put(ref(2, 2), make([]byte, target-first.length-overhead)))
	if end := currentWAL().length; end != target || target < skip {
		t.Fatalf("the log ends at %d, want a forged chunk's offset, %d", end, target)
	}

	crashed := fs.CrashClone(vfs.CrashCloneCfg{RNG: rand.New(rand.NewPCG(0, 0))})
	d2 := openForTest(t, Options{FS: crashed})
	if got := seqs(t, d2, 9); len(got) > 0 {
		t.Errorf("queue 9 has the messages %v, which were never committed", got)
	}
	if got := seqs(t, d2, 2); len(got) != 2 {
		t.Errorf("queue 2 has the messages %v, want 1 and 2", got)
	}
}

func TestPowerFailureExposesNoOldBodyInAReusedWAL(t *testing.T) {
	last := func(t *testing.T, d *DB, c *change.Change) { mustCommit(t, d, c.Edits...) }
	followed := func(t *testing.T, d *DB, c *change.Change) {
		batch, _, err := d.encode(c)
		noError(t, err)
		noError(t, d.pebble.Apply(batch, pebble.NoSync)) // stays in Pebble's buffer
		mustCommit(t, d, put(ref(2, 3), make([]byte, 100)))
	}
	t.Run("behind a write that ends with a page", func(t *testing.T) { testOldBodyAt(t, pageBytes, last) })
	t.Run("behind a write that ends just before a page", func(t *testing.T) { testOldBodyAt(t, pageBytes-1, last) })
	t.Run("behind a write that ends just after a page", func(t *testing.T) { testOldBodyAt(t, pageBytes+1, last) })
	t.Run("between the records of one write", func(t *testing.T) { testOldBodyAt(t, pageBytes, followed) })
}

// testOldBodyAt cuts the power while commit writes a record that ends at the offset of a chunk in an old body.
func testOldBodyAt(t *testing.T, offset int64, commit func(*testing.T, *DB, *change.Change)) {
	fs := vfs.NewCrashableMem()
	var cutting atomic.Bool
	var crashed []*vfs.MemFS
	d := openForTest(t, Options{FS: faulty(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".log") && cutting.Load() {
			for seed := range uint64(20) {
				rng := rand.New(rand.NewPCG(seed, 0))
				crashed = append(crashed, fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng}))
			}
		}
		return nil
	}))})
	currentWAL := func() syncedLength { return d.guard.tracker.snapshot()[1] }
	for range 3 {
		mustCommit(t, d, put(ref(1, 1), make([]byte, 20000)))
		noError(t, d.pebble.Flush())
	}
	const size = 200
	mustCommit(t, d, put(ref(2, 1), make([]byte, size)))
	first := currentWAL()
	name := fmt.Sprintf("data/%06d.log", first.num)
	wal, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	noError(t, err)
	const lastByteOfRecord = 1 // that of the commit's time
	oldBody := append([]byte{lastByteOfRecord}, chunkForQueue9(t)...)
	_, err = wal.WriteAt(oldBody, offset-1)
	noError(t, err)
	noError(t, wal.Sync())
	noError(t, wal.Close())

	cutting.Store(true)
	overhead := first.length - size
	commit(t, d, changeOf(put(ref(2, 2), make([]byte, offset-first.length-overhead))))
	cutting.Store(false)
	if got := currentWAL(); got.recycled == 0 || len(crashed) == 0 {
		t.Fatalf("the WAL is %+v after %d crashes, want a reused file", got, len(crashed))
	}
	ends := []int64{currentWAL().length}
	_, err = scanRecords(fs, name, first.num, func(r logRecord) { ends = append(ends, r.offset) })
	noError(t, err)
	if !slices.Contains(ends, offset) {
		t.Fatalf("the records end at %v, want one at %d", ends, offset)
	}
	for _, fs := range crashed {
		if got := seqs(t, openForTest(t, Options{FS: fs}), 9); len(got) > 0 {
			t.Fatalf("queue 9 has the messages %v, which were never committed", got)
		}
	}
}
