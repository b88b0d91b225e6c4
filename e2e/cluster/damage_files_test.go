package cluster

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

// storeFiles lists the glob patterns for each type of file in a store. The patterns are relative to the store's
// directory.
var storeFiles = map[string][]string{
	"wal":        {"*.log"},
	"table":      {"*.sst", "*.blob"},
	"manifest":   {"MANIFEST-*"},
	"store-meta": {"OPTIONS-*", "marker.*", "SYNCED"},
}

// nodeFiles lists the glob patterns for each type of file that a cluster node keeps outside its store. The patterns are
// relative to the node's data directory.
var nodeFiles = map[string][]string{
	"raft-log":   {"log/*.seg"},
	"raft-state": {"log/synced"},
	"node-meta":  {"*"},
}

// Kinds of damage.
const (
	flip     = "flip"
	truncate = "truncate"
	remove   = "delete"
)

// target is a file that a test can damage.
type target struct {
	path string
	used int // file size, excluding trailing zeros because they may be preallocated space
}

// findTargets returns the files in dir that match one of the patterns.
//
// Files that are empty or all zeros have no data to corrupt, so they are included only when the damage is a removal.
//
// findTargets fails the test if no file matches. Without this check, a test with an outdated pattern would damage
// nothing and still pass.
func findTargets(t *testing.T, dir string, patterns []string, damage string) (found []target) {
	t.Helper()
	for _, pattern := range patterns {
		paths, err := filepath.Glob(filepath.Join(dir, pattern))
		must(t, err)
		for _, path := range paths {
			info, err := os.Stat(path)
			must(t, err)
			if info.IsDir() {
				continue
			}
			content, err := os.ReadFile(path)
			must(t, err)
			if used := len(bytes.TrimRight(content, "\x00")); used > 0 || damage == remove {
				found = append(found, target{path, used})
			}
		}
	}
	if len(found) == 0 {
		t.Fatalf("cannot apply the damage %q: no suitable file matches %q in %s", damage, patterns, dir)
	}
	return found
}

// damageRandomFile damages one of the matching files at a random offset.
func damageRandomFile(t *testing.T, r *rand.Rand, dir string, patterns []string, damage string) {
	t.Helper()
	file := oneOf(r, findTargets(t, dir, patterns, damage))
	offset := int(r.Float64() * float64(file.used))
	file.damage(t, damage, offset)
}

// damageLargestFile damages the largest file in dir that matches one of the patterns. The percent argument says where
// in the file to apply the damage: 50 means the middle. Trailing zeros do not count toward a file's size.
func damageLargestFile(t *testing.T, dir string, patterns []string, damage string, percent int) {
	t.Helper()
	var largest target
	for _, file := range findTargets(t, dir, patterns, damage) {
		if file.used >= largest.used {
			largest = file
		}
	}
	largest.damage(t, damage, largest.used*percent/100)
}

func (f target) damage(t *testing.T, damage string, offset int) {
	t.Helper()
	t.Logf("%s %s at byte %d of %d", damage, f.path, offset, f.used)
	switch damage {
	case flip:
		content, err := os.ReadFile(f.path)
		must(t, err)
		content[offset] ^= 1 << (offset % 8)
		must(t, os.WriteFile(f.path, content, 0o600))
	case truncate:
		must(t, os.Truncate(f.path, int64(offset)))
	case remove:
		must(t, os.Remove(f.path))
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
