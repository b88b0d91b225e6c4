//go:build unix && !linux

package cli

import "syscall"

// childAttributes shields the child from terminal signals with a separate process group, so that the parent
// controls the shutdown order.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
