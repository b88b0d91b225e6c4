package replica

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// diskProbe writes and syncs one sector on the file system that holds the store and the log. An idle store makes no calls
// that could be timed.
type diskProbe struct {
	dir   string
	file  *os.File
	began atomic.Pointer[time.Time] // nil unless sync is running
}

// sync runs the probe. Calls must not overlap.
func (p *diskProbe) sync() (err error) {
	now := time.Now()
	p.began.Store(&now)
	defer p.began.Store(nil)
	if p.file == nil {
		if p.file, err = os.OpenFile(filepath.Join(p.dir, "fsync.probe"), os.O_WRONLY|os.O_CREATE, 0o600); err != nil {
			return err
		}
		_ = os.Remove(p.file.Name()) // fails on Windows, where the next start reuses the file
	}
	if _, err := p.file.WriteAt(make([]byte, 512), 0); err != nil {
		return err
	}
	return p.file.Sync()
}

// pending returns how long the current call of sync has been running. Any goroutine may call it.
func (p *diskProbe) pending() time.Duration {
	if began := p.began.Load(); began != nil {
		return time.Since(*began)
	}
	return 0
}

func (p *diskProbe) close() {
	if p.file != nil {
		_ = p.file.Close() // the contents do not matter
	}
}

// trafficMeter measures the network traffic of the machine or container. Clients, snapshots and other programs can all
// saturate the link that replication uses, so it reads the kernel's counters.
type trafficMeter struct {
	bytes int64
	at    time.Time
}

// rate returns the bytes per second since the previous call. It returns -1 except on Linux.
func (t *trafficMeter) rate() int64 {
	table, err := os.ReadFile("/proc/net/dev")
	if err != nil {
		return -1
	}
	bytes := transferred(string(table))
	now := time.Now()
	rate := int64(float64(max(bytes-t.bytes, 0)) / now.Sub(t.at).Seconds())
	t.bytes = bytes
	t.at = now
	return rate
}

// transferred sums the received and the sent bytes in the contents of /proc/net/dev.
func transferred(table string) (bytes int64) {
	for line := range strings.Lines(table) {
		_, counters, _ := strings.Cut(line, ":")
		if fields := strings.Fields(counters); len(fields) > 8 {
			received, _ := strconv.ParseInt(fields[0], 10, 64)
			sent, _ := strconv.ParseInt(fields[8], 10, 64)
			bytes += received + sent
		}
	}
	return bytes
}
