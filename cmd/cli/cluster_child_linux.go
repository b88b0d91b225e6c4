package cli

import "syscall"

// childAttributes makes the kernel kill the child when the thread that started it exits. The child gets its
// own process group, so that Ctrl-C reaches only the parent, which controls the shutdown order.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
