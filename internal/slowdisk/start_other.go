//go:build !linux

package slowdisk

import (
	"errors"
	"os/exec"
)

func (*Disk) start(*exec.Cmd) error { return errors.New("delaying fsync requires Linux") }
