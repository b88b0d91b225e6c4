package slowdisk

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// run calls start and intercepts each fsync and fdatasync call of the new processes and their children.
//
// A seccomp filter makes the kernel suspend those calls and notify this process, which lets them continue after the
// delay. See seccomp_unotify(2). Unlike strace, the filter never stops the process for other system calls or signals.
func (d *Disk) run(start func() error) error {
	started := make(chan error)
	go func() {
		// A child inherits the filter from the thread that starts it. A filter cannot be removed, so the thread stays
		// locked, which makes the runtime discard it when this goroutine returns.
		runtime.LockOSThread()
		listener, err := interceptFsync()
		if err != nil {
			started <- fmt.Errorf("install the seccomp filter that delays fsync: %w", err)
			return
		}
		go d.delayCalls(listener)
		started <- start()
	}()
	return <-started
}

// interceptFsync installs the filter on the current thread. It returns the file descriptor that receives notifications.
func interceptFsync() (listener uintptr, err error) {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // Load the system call number.
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without SPEC_ALLOW, some kernels enable a CPU vulnerability mitigation that would slow the broker down.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return listener, nil
}

// delayCalls resumes each intercepted call after the delay. It returns when no process uses the filter anymore.
func (d *Disk) delayCalls(listener uintptr) {
	defer unix.Close(int(listener))
	var pending sync.WaitGroup // At most one goroutine per thread of the broker.
	defer pending.Wait()
	var exited atomic.Bool
	defer exited.Store(true)
	for {
		poll := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(poll, -1); err == unix.EINTR {
			continue
		} else if err != nil || poll[0].Revents&unix.POLLHUP != 0 {
			return
		}
		if poll[0].Revents&unix.POLLIN == 0 {
			continue // The kernel reports POLLERR if a signal arrives while it waits for the filter's lock.
		}
		var call struct { // struct seccomp_notif
			id uint64
			_  [72]byte
		}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV,
			uintptr(unsafe.Pointer(&call)))
		if errno != 0 {
			continue // The call was interrupted, or its process has exited.
		}
		if d.delay.Load() == 0 {
			resume(listener, call.id)
			continue
		}
		pending.Go(func() {
			d.wait(&exited)
			resume(listener, call.id)
		})
	}
}

// wait returns when the delay has passed or the processes have exited.
func (d *Disk) wait(exited *atomic.Bool) {
	const pollInterval = 20 * time.Millisecond
	for began := time.Now(); !exited.Load(); {
		left := time.Duration(d.delay.Load()) - time.Since(began)
		if left <= 0 {
			return
		}
		// Go's timers can be a millisecond late, so sleep in the kernel. After an interruption, the loop sleeps again.
		_ = unix.Nanosleep(new(unix.NsecToTimespec(min(left, pollInterval).Nanoseconds())), nil)
	}
}

// resume lets an intercepted call continue.
func resume(listener uintptr, id uint64) {
	response := struct { // struct seccomp_notif_resp
		id    uint64
		_     [12]byte
		flags uint32
	}{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	// Any other error means that the call is no longer waiting.
	for errno := unix.EINTR; errno == unix.EINTR; {
		_, _, errno = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND,
			uintptr(unsafe.Pointer(&response)))
	}
}
