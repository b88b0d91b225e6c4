package durability

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// The shutdown request of ext4, from the kernel's include/uapi/linux/ext4.h.
const (
	ext4Shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4NoLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH: write neither cached data nor the journal
)

// crashWorkload is the load and the checker of one protocol's crash test.
type crashWorkload struct {
	name string
	run  func(t *testing.T, crashes int, h host) (violations []string)
	lost string // part of the violation that reports lost data
}

func crashWorkloads() []crashWorkload {
	return []crashWorkload{
		{"SQS", crashSQS, "was acknowledged"},
		{"STOMP", crashSTOMP, "was confirmed but is not in"},
		{"MQTT", crashMQTT, "a persistent session is gone"}, // its messages may have been delivered before the cut
	}
}

// TestPowerLossKeepsAcknowledgedWrites repeatedly discards the page cache of a broker under load. No acknowledged send
// may be lost, and no acknowledged delete undone.
func TestPowerLossKeepsAcknowledgedWrites(t *testing.T) {
	for _, w := range crashWorkloads() {
		t.Run(w.name, func(t *testing.T) {
			reportViolations(t, w.run(t, crashCount(t, harness.DefaultKills), newLoopDisk(t).host()))
		})
	}
}

// TestPowerLossFindsSkippedFsync is the control. The broker has its default settings, but the kernel ignores its fsync
// calls. The checks must then find lost data after a power cut. They must find nothing after a mere SIGKILL, which
// shows that the power cut causes the loss.
func TestPowerLossFindsSkippedFsync(t *testing.T) {
	for _, w := range crashWorkloads() {
		t.Run(w.name+"/power", func(t *testing.T) {
			disk := newLoopDisk(t)
			ignoreFsync(t)
			h := disk.host()
			start := h.start
			h.start = func() *harness.Node {
				// Keep the files that the broker creates at startup, so that only the clients' writes are lost.
				n := start()
				disk.withRoot(unix.Syncfs)
				return n
			}
			violations := w.run(t, harness.UnsyncedKills, h)
			i := slices.IndexFunc(violations, func(v string) bool { return strings.Contains(v, w.lost) })
			if i < 0 {
				t.Fatalf("the checks found no lost data, although fsync was ignored; violations: %q", violations)
			}
			t.Logf("%d violations, such as: %s", len(violations), violations[i])
		})
		t.Run(w.name+"/kill", func(t *testing.T) {
			h := newLoopDisk(t).host()
			h.crash = (*harness.Node).Kill
			ignoreFsync(t)
			reportViolations(t, w.run(t, harness.UnsyncedKills, h))
		})
	}
}

// loopDisk is an ext4 file system in an image file.
type loopDisk struct {
	t          *testing.T
	image, dir string
}

// newLoopDisk creates a file system and mounts it until the test ends. Only the calling goroutine and the processes that
// it starts can see the mount.
func newLoopDisk(t *testing.T) *loopDisk {
	t.Helper()
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("run it with: make soak PARTS=power-loss")
	}
	d := &loopDisk{t: t, image: filepath.Join(t.TempDir(), "ext4.img"), dir: t.TempDir()}
	if out, err := exec.Command("mkfs.ext4", "-q", d.image, "4G").CombinedOutput(); err != nil {
		tier.Unavailable(t, "mkfs.ext4: %v\n%s", err, out)
	}
	if err := isolateMounts(); err != nil {
		tier.Unavailable(t, "a mount namespace needs root: %v", err)
	}
	if out, err := d.mount(); err != nil {
		tier.Unavailable(t, "mounting an image needs root and a loop device: %v\n%s", err, out)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(d.dir, unix.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", d.dir, err)
		}
	})
	return d
}

// isolateMounts locks the calling goroutine to its thread and gives the thread its own mount namespace. Otherwise any
// process that creates a namespace, as "ip netns exec" does, would keep a copy of the mount. The file system would then
// outlive the power cut, and mounting the image again would return it in its shut-down state.
func isolateMounts() error {
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	return unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
}

// mount attaches a loop device, which the kernel releases when the file system is unmounted. The long commit interval
// keeps the journal's timer from saving what the broker did not sync.
func (d *loopDisk) mount() ([]byte, error) {
	return exec.Command("mount", "-t", "ext4", "-o", "loop,commit=600", d.image, d.dir).CombinedOutput()
}

// host returns a host that keeps the broker's data on d, and crashes the broker with a power cut.
func (d *loopDisk) host() host {
	return host{
		start: func() *harness.Node { return harness.StartNode(d.t, "--data", filepath.Join(d.dir, "data")) },
		crash: d.cutPower,
	}
}

// cutPower stops the broker and the file system together, and mounts what has reached the image.
func (d *loopDisk) cutPower(n *harness.Node) {
	d.withRoot(func(fd int) error {
		// The signal comes first, so that the broker cannot react to I/O errors. Waiting for the exit here would let
		// an fsync in progress finish.
		_ = n.Cmd.Process.Kill()
		return unix.IoctlSetPointerInt(fd, ext4Shutdown, ext4NoLogFlush)
	})
	<-n.Exited
	if err := unix.Unmount(d.dir, 0); err != nil {
		d.t.Fatalf("unmount after the power cut: %v", err)
	}
	if out, err := d.mount(); err != nil {
		d.t.Fatalf("mount after the power cut: %v\n%s", err, out)
	}
}

// withRoot calls f with a descriptor of the file system's root directory. An error fails the test.
func (d *loopDisk) withRoot(f func(fd int) error) {
	d.t.Helper()
	root, err := os.Open(d.dir)
	if err != nil {
		d.t.Fatal(err)
	}
	defer root.Close()
	if err := f(int(root.Fd())); err != nil {
		d.t.Fatal(err)
	}
}

// ignoreFsync makes fsync and fdatasync succeed without effect in every process that the calling goroutine starts. It
// installs a seccomp filter on the goroutine's thread. The thread stays locked, so no other goroutine ever uses it.
func ignoreFsync(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // load the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO}, // skip the call and return 0
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		t.Fatalf("install the seccomp filter: %v", errno)
	}
}
