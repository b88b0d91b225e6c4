// These files are added to cmd/broker to shift its wall clock. The monotonic clock is unchanged, as when NTP steps a clock.
package main

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"unsafe"
)

var (
	realClock   uintptr
	clockOffset *int64 // seconds
)

func installClock()
func shiftedClock()

// The offset is mapped from the file in $CLOCK_DIR that is named after the node.
func init() {
	name := "standalone"
	if i := slices.Index(os.Args, "--node"); i >= 0 {
		name = os.Args[i+1]
	}
	f, err := os.Open(filepath.Join(os.Getenv("CLOCK_DIR"), name))
	if err != nil || !slices.Contains(os.Args, "serve") {
		return
	}
	b, err := syscall.Mmap(int(f.Fd()), 0, 8, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		panic(err)
	}
	clockOffset = (*int64)(unsafe.Pointer(&b[0]))
	installClock()
}
