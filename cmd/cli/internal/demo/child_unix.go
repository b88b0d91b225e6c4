//go:build unix && !linux

package demo

import "syscall"

// childAttributes puts the child in its own process group. Ctrl-C then reaches only the parent, which controls the
// shutdown order.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
