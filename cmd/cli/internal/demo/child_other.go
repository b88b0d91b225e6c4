//go:build !unix

package demo

import "syscall"

// childAttributes selects the default process attributes.
func childAttributes() *syscall.SysProcAttr { return nil }
