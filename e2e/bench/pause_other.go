//go:build !unix

package main

import "errors"

func setPaused(int, bool) error { return errors.ErrUnsupported }
