//go:build !linux

package slowdisk

import "errors"

func (*Disk) run(func() error) error { return errors.New("delaying fsync requires Linux") }
