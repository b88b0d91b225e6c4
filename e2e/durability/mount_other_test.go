//go:build !linux

package durability

import (
	"testing"
)

// mountDisk skips the test, because it requires Linux.
func mountDisk(t *testing.T, _, _ string) {
	t.Helper()
	t.Skip("needs Linux's tmpfs")
}
