//go:build !linux

package postgrestest

import "syscall"

func processAttributes(string) (*syscall.SysProcAttr, error) { return nil, nil }
