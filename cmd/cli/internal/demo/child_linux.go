package demo

import "syscall"

// childAttributes returns the process attributes for a demo node:
//   - Pdeathsig makes the kernel kill the child when the thread that started it exits.
//   - Setpgid puts the child in its own process group. Ctrl-C then reaches only the parent, which controls the
//     shutdown order.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
