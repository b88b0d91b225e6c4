package harness

import (
	"os"
	"syscall"
	"testing"
)

// HoldHostNetwork waits until no test process has a [LAN], and makes new ones wait until the test ends. A browser needs
// this: Chromium aborts its requests, even those over loopback, whenever the host gains or loses an IP address.
func HoldHostNetwork(t testing.TB) {
	t.Helper()
	lockHostNetwork(t, syscall.LOCK_EX)
}

// lockHostNetwork locks the process's network namespace until the test ends. The mode is that of flock(2).
func lockHostNetwork(t testing.TB, mode int) {
	t.Helper()
	namespace, err := os.Open("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = namespace.Close() })
	if err := syscall.Flock(int(namespace.Fd()), mode); err != nil {
		t.Fatalf("lock the network namespace: %v", err)
	}
}
