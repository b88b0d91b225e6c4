//go:build !unix

package cli

import "syscall"

// childAttributes selects the default process attributes.
func childAttributes() *syscall.SysProcAttr { return nil }
