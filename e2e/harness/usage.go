package harness

import (
	"time"

	"github.com/prometheus/procfs"
)

// MemoryUsage is the current and peak resident memory of a process, in bytes.
type MemoryUsage struct{ RSS, Peak int64 }

// ProcessMemory reads a process's memory usage from /proc.
func ProcessMemory(pid int) (MemoryUsage, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return MemoryUsage{}, err
	}
	s, err := p.NewStatus()
	return MemoryUsage{int64(s.VmRSS), int64(s.VmHWM)}, err
}

// ProcessCPU reads a process's user and system CPU time from /proc.
func ProcessCPU(pid int) (time.Duration, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	s, err := p.Stat()
	return time.Duration(s.CPUTime() * float64(time.Second)), err
}
