//go:build !linux

package mysqltest

import "syscall"

func processAttributes() *syscall.SysProcAttr { return nil }
