package durability

import (
	"os"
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
			reportViolations(t, w.run(t, crashCount(t, harness.DefaultKills), hostOn(t, newLoopDisk(t))))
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
			h := hostOn(t, disk)
			start := h.start
			h.start = func() *harness.Node {
				// Keep the files that the broker creates at startup, so that only the clients' writes are lost.
				n := start()
				disk.Sync()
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
			h := hostOn(t, newLoopDisk(t))
			h.crash = (*harness.Node).Kill
			ignoreFsync(t)
			reportViolations(t, w.run(t, harness.UnsyncedKills, h))
		})
	}
}

// newLoopDisk returns a disk that only the calling goroutine and the processes that it starts can see.
func newLoopDisk(t *testing.T) *harness.LoopDisk {
	t.Helper()
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("run it with: make soak PARTS=power-loss")
	}
	if err := isolateMounts(); err != nil {
		tier.Unavailable(t, "a mount namespace needs root: %v", err)
	}
	return harness.NewLoopDisk(t)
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

// hostOn returns a host that keeps the broker's data on d, and crashes the broker with a power cut.
func hostOn(t *testing.T, d *harness.LoopDisk) host {
	return host{
		start: func() *harness.Node { return harness.StartNode(t, "--data", filepath.Join(d.Dir, "data")) },
		crash: func(n *harness.Node) { harness.CutPower([]*harness.Node{n}, d) },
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
