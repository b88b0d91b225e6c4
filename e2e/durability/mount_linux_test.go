package durability

import (
	"syscall"
	"testing"

	"github.com/leasemq/broker/internal/testing/tier"
)

// mountDisk mounts a tmpfs of the given size at dir until the test ends.
func mountDisk(t *testing.T, dir, size string) {
	t.Helper()
	tier.External(t)
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
		tier.Unavailable(t, "mounting a small file system needs root: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", dir, err)
		}
	})
}
