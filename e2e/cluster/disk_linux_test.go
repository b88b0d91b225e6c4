package cluster

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// clusterDiskBytes is the size of a node's dedicated disk.
const clusterDiskBytes = 384 << 20

// mountDisks mounts a disk for each named node and returns the mount points by name.
func mountDisks(t *testing.T, names ...string) map[string]string {
	t.Helper()
	disks := make(map[string]string)
	for _, name := range names {
		disks[name] = mountDisk(t, clusterDiskBytes)
	}
	return disks
}

// mountDisk mounts a loop device of the given size, which every user can reach. It formats the device as ext4, so that a
// test can block all writes with the FIFREEZE ioctl.
func mountDisk(t *testing.T, bytes int64) (dir string) {
	t.Helper()
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	must(t, os.Chmod(filepath.Dir(dir), 0o711))
	must(t, os.WriteFile(image, nil, 0o600))
	must(t, os.Truncate(image, bytes))
	for _, command := range [][]string{{"mkfs.ext4", "-q", image}, {"mount", "-o", "loop", image, dir}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			tier.Unavailable(t, "mounting a loop device requires root and %s: %v: %s", command[0], err, out)
		}
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", dir, err)
		}
	})
	return dir
}

// The FIFREEZE and FITHAW ioctl requests from linux/fs.h.
const (
	requestFreeze = 0xC0045877
	requestThaw   = 0xC0045878
)

// freezeDisk blocks all writes and fsyncs on a file system until thawDisk is called.
func freezeDisk(t *testing.T, dir string) {
	t.Helper()
	if err := diskIoctl(dir, requestFreeze); err != nil {
		t.Fatalf("freeze %s: %v", dir, err)
	}
}

func thawDisk(dir string) error { return diskIoctl(dir, requestThaw) }

func diskIoctl(dir string, request uint) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return unix.IoctlSetInt(int(d.Fd()), request, 0)
}

// TestClusterSurvivesASlowDisk first slows down the primary's disk. It then blocks all writes to that disk for three
// times the length of the primary lease.
//
// The primary cannot renew its lease while its disk is blocked, so the test expects the standby to be promoted.
func TestClusterSurvivesASlowDisk(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	disks := mountDisks(t, "a", "b")
	tc := startClusterAt(t, func(name string) placement { return placement{dir: disks[name]} }, "--cluster-log-size", diskLogSize)
	t.Cleanup(func() { // Unblock the disks before the nodes are killed. A process that is blocked on a write cannot exit.
		for _, dir := range disks {
			_ = thawDisk(dir) // The error is ignored because the disk may not be frozen.
		}
	})
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	l.awaitProgress(loadStep)
	primary, _ := tc.awaitPrimary("")
	tc.logEvent("slowed down the disk of the primary, " + primary.name)
	for range slowDiskTimes {
		freezeDisk(t, disks[primary.name])
		time.Sleep(slowDisk)
		if err := thawDisk(disks[primary.name]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(slowDisk)
	}
	l.awaitProgress(loadStep)
	primary, _ = tc.awaitPrimary("")
	freezeDisk(t, disks[primary.name])
	tc.logEvent("froze the disk of the primary, " + primary.name)
	tc.awaitPrimary(primary.name)
	l.awaitProgress(loadStep)
	time.Sleep(3 * clusterLease)
	if err := thawDisk(disks[primary.name]); err != nil {
		t.Fatal(err)
	}
	tc.logEvent("thawed the disk")
	tc.awaitStandby()
	l.awaitProgress(loadStep)
	l.finish()
	tc.verifyReplicas(tc.a)
}

const (
	diskLogSize = "64MiB"
	// To simulate a slow disk, the test alternately blocks and allows disk writes, each for this long.
	slowDisk      = 50 * time.Millisecond
	slowDiskTimes = 100
	corruptions   = 3 // number of times a node's log is corrupted
)

// TestClusterSurvivesAFullDisk fills a broker's disk with an unrelated file, first on the standby and then on the
// primary. A full disk on the primary causes a handover. In both cases, the broker must recover once the test has
// deleted the file.
func TestClusterSurvivesAFullDisk(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	disks := mountDisks(t, "a", "b")
	tc := startClusterAt(t, func(name string) placement { return placement{dir: disks[name]} }, "--cluster-log-size", diskLogSize)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	l.awaitProgress(loadStep)
	for _, which := range []string{"standby", "primary"} {
		m, standby := tc.awaitPrimary("")
		if which == "standby" {
			m = standby
		}
		filler := filepath.Join(disks[m.name], "ballast")
		fillDisk(t, filler)
		tc.logEvent("filled the disk of the " + which + ", " + m.name)
		tc.awaitPrimary(m.name)
		l.awaitProgress(loadStep)
		if err := os.Remove(filler); err != nil {
			t.Fatal(err)
		}
		tc.logEvent("freed the disk of " + m.name)
		tc.awaitProblems()
		l.awaitProgress(loadStep)
	}
	l.finish()
	tc.verifyReplicas(tc.a)
}

// fillDisk appends to a file until there is no space left.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for size := 1 << 20; size > 0; {
		if _, err := file.Write(make([]byte, size)); errors.Is(err, unix.ENOSPC) {
			size /= 2
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// TestClusterSurvivesFlippedBytes corrupts a stopped node's log. The corruption must not spread: the node
// must recover the log from its peers or report a failure.
func TestClusterSurvivesFlippedBytes(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	r := harness.NewRand(t)
	tc := startCluster(t)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for range corruptions {
		l.awaitProgress(loadStep)
		primary, m := tc.awaitPrimary("")
		m.stop()
		flipped := flipBytes(t, r, filepath.Join(m.dir, "data", "log"))
		tc.logEvent("flipped bytes in " + strings.Join(flipped, ", ") + " of " + m.name)
		m.start()
		tc.awaitStandby()
		l.awaitProgress(loadStep)
		primary.kill()
		tc.logEvent("killed the primary, " + primary.name)
		tc.awaitPrimary(primary.name)
		l.awaitProgress(loadStep)
		primary.start()
		tc.awaitStandby()
	}
	l.finish()
	tc.verifyReplicas(tc.a)
}

// flipBytes corrupts the replication log, which is stored in *.seg files. It changes one byte in each such
// file under dir and returns the file names.
func flipBytes(t *testing.T, r *rand.Rand, dir string) (flipped []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".seg") {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil || len(b) == 0 {
			return err
		}
		used := len(bytes.TrimRight(b, "\x00")) // zeros may follow the last frame
		b[r.IntN(used)] ^= byte(1 + r.IntN(255))
		flipped = append(flipped, strings.TrimPrefix(path, dir))
		return os.WriteFile(path, b, 0o600)
	})
	if err != nil || len(flipped) == 0 {
		t.Fatalf("corrupted %d log files (error %v), want at least one", len(flipped), err)
	}
	slices.Sort(flipped)
	return flipped
}
