//go:build !linux

package blockdev

import (
	"errors"
	"io"
)

func serve(io.Reader, io.Writer) error { return errors.ErrUnsupported }

// BytesWritten requires Linux.
func BytesWritten(string) (int64, error) { return 0, errors.ErrUnsupported }
