package e2e

import (
	"time"

	"github.com/prometheus/procfs"
)

// memoryUsage is the current and peak resident memory of a process, in bytes.
type memoryUsage struct{ RSS, Peak int64 }

// processMemory reads a process's memory usage from /proc.
func processMemory(pid int) (memoryUsage, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return memoryUsage{}, err
	}
	s, err := p.NewStatus()
	return memoryUsage{int64(s.VmRSS), int64(s.VmHWM)}, err
}

// processCPU reads a process's user and system CPU time from /proc.
func processCPU(pid int) (time.Duration, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	s, err := p.Stat()
	return time.Duration(s.CPUTime() * float64(time.Second)), err
}
