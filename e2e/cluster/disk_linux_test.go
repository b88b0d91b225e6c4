package cluster

import (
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
)

// clusterDiskBytes is the size of a disk that a node has for itself.
const clusterDiskBytes = 384 << 20

// ownDisks gives some nodes of a cluster a disk each, and returns where they are by the
// names of the nodes. They are files with ext4 on them, since that can be frozen.
func ownDisks(t *testing.T, names ...string) map[string]string {
	t.Helper()
	disks := make(map[string]string)
	for _, name := range names {
		image, dir := filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "disk")
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(image, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(image, clusterDiskBytes); err != nil {
			t.Fatal(err)
		}
		for _, command := range [][]string{{"mkfs.ext4", "-q", image}, {"mount", "-o", "loop", image, dir}} {
			if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
				harness.Unavailable(t, "a disk of its own needs root and %s: %v: %s", command[0], err, out)
			}
		}
		t.Cleanup(func() {
			if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
				t.Errorf("unmount %s: %v", dir, err)
			}
		})
		disks[name] = dir
	}
	return disks
}

// Requests to a file system, of linux/fs.h.
const (
	requestFreeze = 0xC0045877
	requestThaw   = 0xC0045878
)

// freezeDisk lets all that is written to a disk wait, fsyncs too, until thawDisk.
func freezeDisk(t *testing.T, dir string) {
	t.Helper()
	if err := onDisk(dir, requestFreeze); err != nil {
		t.Fatalf("freeze %s: %v", dir, err)
	}
}

func thawDisk(dir string) error { return onDisk(dir, requestThaw) }

func onDisk(dir string, request uint) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return unix.IoctlSetInt(int(d.Fd()), request, 0)
}

// longAlone skips a test that takes long, and that only the long run has.
func longAlone(t *testing.T) {
	t.Helper()
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("a part of LEASEMQ_SOAK=1")
	}
}

// TestClusterSurvivesASlowDisk has the disk of the primary take long for everything, and
// then stand still for three leases: another one leads, as the lease needs what is written.
func TestClusterSurvivesASlowDisk(t *testing.T) {
	longAlone(t)
	t.Parallel()
	disks := ownDisks(t, "a", "b")
	f := startFleetAt(t, func(name string) place { return place{dir: disks[name]} }, "--cluster-log-size", diskLogSize)
	t.Cleanup(func() { // before the nodes are killed, which a frozen disk would hold up
		for _, dir := range disks {
			_ = thawDisk(dir) // it may not be frozen
		}
	})
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	l.more(loadStep)
	primary, _ := f.awaitPrimary("")
	f.did("slowed down the disk of the primary, " + primary.name)
	for range slowDiskTimes {
		freezeDisk(t, disks[primary.name])
		time.Sleep(slowDisk)
		if err := thawDisk(disks[primary.name]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(slowDisk)
	}
	l.more(loadStep)
	primary, _ = f.awaitPrimary("")
	freezeDisk(t, disks[primary.name])
	f.did("froze the disk of the primary, " + primary.name)
	f.awaitPrimary(primary.name)
	l.more(loadStep)
	time.Sleep(3 * clusterLease)
	if err := thawDisk(disks[primary.name]); err != nil {
		t.Fatal(err)
	}
	f.did("thawed it")
	f.awaitBoth()
	l.more(loadStep)
	l.finish()
	f.wantEqual(f.a)
}

const (
	diskLogSize   = "64MiB"
	slowDisk      = 50 * time.Millisecond // that a slow disk does nothing, of twice as long
	slowDiskTimes = 100
	flips         = 3 // nodes that are damaged, one after the other
)

// TestClusterSurvivesAFullDisk has somebody else take all space of the standby, and then
// of the primary, which hands over. When there is space again, a restart is all that may
// be needed.
func TestClusterSurvivesAFullDisk(t *testing.T) {
	longAlone(t)
	t.Parallel()
	disks := ownDisks(t, "a", "b")
	f := startFleetAt(t, func(name string) place { return place{dir: disks[name]} }, "--cluster-log-size", diskLogSize)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	l.more(loadStep)
	for _, which := range []string{"standby", "primary"} {
		m, standby := f.awaitPrimary("")
		if which == "standby" {
			m = standby
		}
		ballast := filepath.Join(disks[m.name], "ballast")
		fillDisk(t, ballast)
		f.did("filled the disk of the " + which + ", " + m.name)
		f.awaitPrimary(m.name)
		l.more(loadStep)
		if err := os.Remove(ballast); err != nil {
			t.Fatal(err)
		}
		m.kill()
		m.start()
		f.did("made room, and restarted " + m.name)
		f.awaitBoth()
		l.more(loadStep)
	}
	l.finish()
	f.wantEqual(f.a)
}

// fillDisk writes a file until there is no space left.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	file, err := os.Create(path)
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

// TestClusterSurvivesFlippedBytes damages what a node has of the log while it is down.
// It must not spread: the node gets the log from the others, or says that it cannot go on.
func TestClusterSurvivesFlippedBytes(t *testing.T) {
	longAlone(t)
	t.Parallel()
	r := harness.NewRand(t)
	f := startFleet(t)
	l := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	for range flips {
		l.more(loadStep)
		primary, m := f.awaitPrimary("")
		m.stop()
		flipped := flipBytes(t, r, filepath.Join(m.dir, "data", "log"))
		f.did("flipped bytes in " + strings.Join(flipped, ", ") + " of " + m.name)
		m.start()
		f.awaitBoth()
		l.more(loadStep)
		primary.kill()
		f.did("killed the primary, " + primary.name)
		f.awaitPrimary(primary.name)
		l.more(loadStep)
		primary.start()
		f.awaitBoth()
	}
	l.finish()
	f.wantEqual(f.a)
}

// flipBytes changes a byte in each file of records below dir, and names the files.
func flipBytes(t *testing.T, r *rand.Rand, dir string) (flipped []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".blk") {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil || len(b) == 0 {
			return err
		}
		b[r.IntN(len(b))] ^= byte(1 + r.IntN(255))
		flipped = append(flipped, strings.TrimPrefix(path, dir))
		return os.WriteFile(path, b, 0o600)
	})
	if err != nil || len(flipped) == 0 {
		t.Fatalf("%d files were damaged, %v", len(flipped), err)
	}
	slices.Sort(flipped)
	return flipped
}
