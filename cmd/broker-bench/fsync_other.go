//go:build !linux

package main

import (
	"errors"
	"os/exec"
	"time"
)

func startWithSlowFsync(*exec.Cmd, time.Duration) error {
	return errors.New("--fsync-delay requires Linux")
}
