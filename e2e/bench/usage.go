package main

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/leasemq/broker/internal/testing/blockdev"
)

// memory is the resident set size of a group of processes.
type memory struct {
	RSS  int64 `json:"rss_bytes"`
	Peak int64 `json:"peak_rss_bytes"`

	anonymous int64 // The part of RSS without mapped files, whose pages the kernel can reclaim at any time.
}

// usage is the cumulative resource usage of a group of processes.
type usage struct {
	memory
	cpuSeconds float64 // User and system time, in steps of 10 ms.
}

// readUsage sums the usage of the given processes. It returns zero on systems other than Linux.
func readUsage(pids ...int) (usage, error) {
	var u usage
	if runtime.GOOS != "linux" {
		return u, nil
	}
	for _, pid := range pids {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return u, fmt.Errorf("find process %d: %w", pid, err)
		}
		stat, statErr := p.Stat()
		status, statusErr := p.NewStatus()
		if err := errors.Join(statErr, statusErr); err != nil {
			return u, fmt.Errorf("read usage of process %d: %w", pid, err)
		}
		u.cpuSeconds += stat.CPUTime()
		u.RSS += int64(status.VmRSS)
		u.anonymous += int64(status.RssAnon)
		u.Peak += int64(status.VmHWM)
	}
	return u, nil
}

// bytesWritten sums the writes to the devices that hold the directories, or returns zero if they are unknown. The counters
// of a process are of no use: they count a whole folio of the page cache, up to megabytes, whenever a byte of it changes.
func bytesWritten(dirs []string) (total int64) {
	for _, dir := range dirs {
		n, err := blockdev.BytesWritten(dir)
		if err != nil {
			return 0
		}
		total += n
	}
	return total
}

// threadCPU sums the CPU time of a process's live threads whose names contain the given text. Unlike readUsage, it
// resolves intervals below 10 ms. It requires Linux.
func threadCPU(pid int, name string) (total time.Duration, err error) {
	threads, err := procfs.AllThreads(pid)
	for _, thread := range threads {
		comm, _ := thread.Comm() // These calls fail if the thread has just exited.
		if stat, err := thread.Schedstat(); err == nil && strings.Contains(comm, name) {
			total += time.Duration(stat.RunningNanoseconds)
		}
	}
	if err == nil && total == 0 {
		err = fmt.Errorf("no scheduler statistics for process %d", pid)
	}
	return total, err
}

// sample holds the counters of a run at one moment.
type sample struct {
	at             time.Duration
	acked, settled int64
	self, server   usage
	diskBytes      int64
}

func (r *runner) sample() (sample, error) {
	self, selfErr := readUsage(os.Getpid())
	server, serverErr := readUsage(r.o.pids...)
	s := sample{r.now(), r.acked.Load(), r.settled.Load(), self, server, bytesWritten(r.o.diskDirs)}
	err := errors.Join(selfErr, serverErr)
	if r.o.onSample != nil && err == nil {
		err = r.o.onSample()
	}
	return s, err
}
