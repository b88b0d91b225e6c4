package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/internal/testing/tier"
)

// The shutdown request of ext4, from the kernel's include/uapi/linux/ext4.h.
const (
	ext4Shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4NoLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH: write neither cached data nor the journal
)

// LoopDisk is an ext4 file system in an image file, whose power a test can cut.
type LoopDisk struct {
	Dir string // where the file system is mounted

	t     *testing.T
	image string
}

// NewLoopDisk creates a file system and mounts it until the test ends. It needs root.
//
// A process that creates a mount namespace meanwhile, as "ip netns exec" does, keeps a copy of the mount, which makes
// [CutPower] return the file system in its shut-down state.
func NewLoopDisk(t *testing.T) *LoopDisk {
	t.Helper()
	d := &LoopDisk{t: t, image: filepath.Join(t.TempDir(), "ext4.img"), Dir: t.TempDir()}
	if out, err := exec.Command("mkfs.ext4", "-q", d.image, "4G").CombinedOutput(); err != nil {
		tier.Unavailable(t, "mkfs.ext4: %v\n%s", err, out)
	}
	if out, err := d.mount(); err != nil {
		tier.Unavailable(t, "mounting an image needs root and a loop device: %v\n%s", err, out)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(d.Dir, unix.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", d.Dir, err)
		}
	})
	return d
}

// mount attaches a loop device, which the kernel releases when the file system is unmounted. The long commit interval
// keeps the journal's timer from saving what the broker did not sync. With noinit_itable, the kernel writes nothing
// in the background that a test could mistake for the broker's writes.
func (d *LoopDisk) mount() ([]byte, error) {
	return exec.Command("mount", "-t", "ext4", "-o", "loop,commit=600,noinit_itable", d.image, d.Dir).CombinedOutput()
}

// Sync writes all cached data to the image.
func (d *LoopDisk) Sync() { d.withRoot(unix.Syncfs) }

// CutPower stops the brokers and the file systems together, and mounts what has reached the images.
func CutPower(nodes []*Node, disks ...*LoopDisk) {
	// The signals come first, so that the brokers cannot react to I/O errors. Waiting for their exit here would let an
	// fsync in progress finish.
	for _, n := range nodes {
		_ = n.Cmd.Process.Kill()
	}
	for _, d := range disks {
		d.withRoot(func(fd int) error { return unix.IoctlSetPointerInt(fd, ext4Shutdown, ext4NoLogFlush) })
	}
	for _, n := range nodes {
		<-n.Exited
	}
	for _, d := range disks {
		if err := unix.Unmount(d.Dir, 0); err != nil {
			d.t.Fatalf("unmount after the power cut: %v", err)
		}
		if out, err := d.mount(); err != nil {
			d.t.Fatalf("mount after the power cut: %v\n%s", err, out)
		}
	}
}

// withRoot calls f with a descriptor of the file system's root directory. An error fails the test.
func (d *LoopDisk) withRoot(f func(fd int) error) {
	d.t.Helper()
	root, err := os.Open(d.Dir)
	if err != nil {
		d.t.Fatal(err)
	}
	defer root.Close()
	if err := f(int(root.Fd())); err != nil {
		d.t.Fatal(err)
	}
}
