//go:build !unix

package cli

import "syscall"

// childAttributes are those of every process.
func childAttributes() *syscall.SysProcAttr { return nil }
