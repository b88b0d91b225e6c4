package storage

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

// countSurvivors returns the number of messages in the store after a crash that keeps a percentage of the unsynced blocks.
func countSurvivors(t *testing.T, fs *vfs.MemFS, percent int, seed uint64) int {
	t.Helper()
	clone := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(seed, 0))})
	d, _ := mustOpen(t, Options{FS: clone})
	n := len(seqs(t, d, 1))
	noError(t, d.Close())
	return n
}

func TestIntervalSyncLosesNothingWhenOnlyTheProcessEnds(t *testing.T) {
	fs := vfs.NewCrashableMem()
	d := openForTest(t, Options{FS: fs, Sync: SyncInterval, SyncInterval: time.Hour})
	before := d.Metrics().Syncs
	for i := 1; i <= 5; i++ {
		mustCommit(t, d, put(ref(1, change.Seq(i)), []byte("small")))
		if got := countSurvivors(t, fs, 100, 0); got != i {
			t.Fatalf("%d of %d acknowledged messages survived", got, i)
		}
	}
	if got := d.Metrics().Syncs - before; got != 0 {
		t.Errorf("%d fsyncs before the interval has passed, want 0", got)
	}
}

// A power failure can keep later blocks of the WAL and lose earlier ones.
func TestIntervalSyncOpensAfterAPowerFailure(t *testing.T) {
	const synced, total = 50, 300
	fs := vfs.NewCrashableMem()
	d := openForTest(t, Options{FS: fs, Sync: SyncInterval, SyncInterval: time.Hour})
	for i := range change.Seq(total) {
		if i == synced {
			noError(t, d.syncLog())
		}
		mustCommit(t, d, put(ref(1, i+1), make([]byte, 1000)))
	}
	for seed := range uint64(10) {
		if got := countSurvivors(t, fs, 80, seed); got < synced {
			t.Errorf("seed %d: %d messages survived, want at least the %d before the fsync", seed, got, synced)
		}
	}
}

// Pebble requires every WAL but the newest to be complete.
func TestIntervalSyncOpensAfterAPowerFailureBetweenWALs(t *testing.T) {
	for seed := range uint64(5) {
		if err := crashRun(t, seed, SyncInterval); err != nil {
			t.Logf("seed %d: as the policy allows, %v", seed, err) // crashRun fails the test for damage
		}
	}
}
