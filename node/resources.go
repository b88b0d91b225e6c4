package node

import (
	"fmt"
	"os"
	"runtime/metrics"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// resources reports the node's current use of disk space, memory and connections.
func (n *Node) resources() (r adminapi.Resources) {
	if db := n.store.db.Load(); db != nil && !n.config.Storage.InMemory {
		m := db.Metrics()
		r.Disk = &adminapi.DiskUsage{
			StoreBytes: int64(m.DiskBytes), FreeBytes: int64(m.DiskFreeBytes), TotalBytes: int64(m.DiskTotalBytes),
			LimitBytes: n.config.Storage.MaxSize, Full: m.DiskFull,
		}
	}
	clients := n.memory.clients.Stats()
	r.Memory = adminapi.MemoryUsage{
		ResidentBytes: residentBytes(), LimitBytes: n.memory.limit, Alarm: n.memory.alarm.Load(),
		ConnectionBytes: clients.Used, ConnectionLimitBytes: clients.Limit, DeliveriesWait: clients.DeliveriesWait,
	}
	r.Connections.ByProtocol = n.conns.countByProtocol()
	for _, count := range r.Connections.ByProtocol {
		r.Connections.Total += count
	}
	return r
}

// usage returns the disk and memory that a cluster node reports to its peers.
func (n *Node) usage() status.Usage {
	u := status.Usage{MemoryBytes: residentBytes(), MemoryLimitBytes: n.memory.limit}
	u.DiskFreeBytes, u.DiskTotalBytes = n.store.options.Reserve.DiskSpace()
	return u
}

// residentBytes returns the process's resident memory. On systems without /proc, it returns the memory that the Go
// runtime has obtained and not released.
func residentBytes() int64 {
	if statm, err := os.ReadFile("/proc/self/statm"); err == nil {
		var virtualPages, residentPages int64
		if _, err := fmt.Sscan(string(statm), &virtualPages, &residentPages); err == nil {
			return residentPages * int64(os.Getpagesize())
		}
	}
	sample := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64() - sample[1].Value.Uint64())
}
