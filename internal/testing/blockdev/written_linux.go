package blockdev

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// BytesWritten returns how much all processes have written to the block device that holds dir, which can be any device.
// It fails for a file system without a single device, such as tmpfs or Btrfs.
func BytesWritten(dir string) (int64, error) {
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return 0, fmt.Errorf("stat %s: %w", dir, err)
	}
	device := uint64(stat.Dev)
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device)))
	if err != nil {
		return 0, err
	}
	const sectorsWritten, sectorBytes = 6, 512 // See the kernel's Documentation/block/stat.rst.
	sectors, err := strconv.ParseInt(strings.Fields(string(text))[sectorsWritten], 10, 64)
	return sectors * sectorBytes, err
}
