//go:build !linux

package harness

import "testing"

// HoldHostNetwork does nothing, because tests change the host's network only on Linux.
func HoldHostNetwork(testing.TB) {}
