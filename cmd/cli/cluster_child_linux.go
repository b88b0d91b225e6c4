package cli

import "syscall"

// childAttributes kills the child when the thread that started it exits. A separate process group shields it
// from terminal signals, so that the parent controls the shutdown order.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
