// Package errmatch compares an error with several targets at once.
package errmatch

import (
	"errors"
	"slices"
)

// Any reports whether err matches one of the targets, as defined by [errors.Is]. A nil error matches none.
func Any(err error, targets ...error) bool {
	return err != nil && slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
