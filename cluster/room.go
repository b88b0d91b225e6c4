package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// Thresholds, as percentages of the log's capacity.
const (
	roomLeave   = 50 // a standby that lags by this much is removed from the trim set
	roomRefuse  = 70 // producers are rejected at this usage
	roomAccept  = 60 // producers are accepted again below this usage
	roomReserve = 5  // reserved for the records needed to recover: epochs, heartbeats and the trim set
)

// EntryOverhead is an upper bound on the log's storage overhead per record, in bytes.
const EntryOverhead = 200

// errLogFull is the reason given to rejected producers. It wraps ErrDiskFull, which every protocol can
// report.
var errLogFull = fmt.Errorf("replicated log is nearly full: %w", change.ErrDiskFull)

// logUsage is the primary's estimate of the log's size: the last measurement plus the bytes sent since. It
// may count records that were in flight during the measurement twice, but it never underestimates.
type logUsage struct {
	asked   bool   // batches block until the first attempt to measure
	most    uint64 // in bytes; 0 means unlimited
	said    uint64 // size at the last measurement
	from    uint64 // the part of sent that the measurement certainly includes
	sent    uint64 // bytes sent in this epoch
	acked   uint64
	refuses bool   // producers are being rejected
	marks   []mark // oldest first
	looked  uint64 // value of sent at the last attempt to measure
}

// offsetSample records the total bytes sent up to a sequence number.
type mark struct{ seq, sent uint64 }

// maxSamples is the number of samples per log capacity, which sets the precision of bytesAfter.
const maxMarks = 128

func (r *logUsage) used() uint64 { return r.said + r.sent - r.from }

// add accounts for a sent record.
func (r *logUsage) add(seq uint64, size int) {
	if n := len(r.marks); n == 0 || r.sent-r.marks[n-1].sent >= r.most/maxMarks {
		if r.marks = append(r.marks, mark{seq - 1, r.sent}); n >= 2*maxMarks {
			r.marks = r.marks[1:]
		}
	}
	r.sent += uint64(size) + EntryOverhead
}

// bytesAfter estimates the size of the records after seq.
func (r *logUsage) behind(seq uint64) uint64 {
	for i := len(r.marks) - 1; i >= 0; i-- {
		if r.marks[i].seq <= seq {
			return min(r.sent-r.marks[i].sent, r.used())
		}
	}
	return r.used()
}

// exceeds reports whether bytes reaches the given percentage of the capacity.
func (r *logUsage) over(bytes uint64, percent uint64) bool {
	return r.most > 0 && bytes >= r.most/100*percent
}

// due reports whether enough has been sent to measure the log again.
func (r *logUsage) due() bool { return r.most > 0 && r.sent-r.looked >= r.most/16 }

// updateBackpressure reports whether producers must be rejected, with hysteresis.
func (r *logUsage) hold() bool {
	switch used := r.used(); {
	case r.over(used, roomRefuse):
		r.refuses = true
	case !r.over(used, roomAccept):
		r.refuses = false
	}
	return r.refuses
}

// awaitCapacity blocks until a batch fits in the log without using the reserve, or the lease ends.
func (l *Lease) awaitRoom(bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.err == nil && !l.leaving && (!l.log.asked || l.log.over(l.log.used()+uint64(bytes), 100-roomReserve)) {
		l.room.Wait()
	}
}

// measure queries the log's size and updates the estimate.
func (l *Lease) measure(ctx context.Context) (LogInfo, error) {
	l.mu.Lock()
	acked, last := l.log.acked, l.firstOpenLocked()
	l.log.looked = l.log.sent
	l.mu.Unlock()
	info, err := l.member.o.Log.Info(ctx)
	if err == nil && info.Last+1 < last {
		err = errors.New("log info is stale")
	}
	l.mu.Lock()
	l.log.asked = true // even after an error, so that writes do not depend on Info
	if err == nil {
		l.log.most, l.log.said, l.log.from = info.MaxBytes, info.Bytes, acked
	}
	l.room.Broadcast()
	l.mu.Unlock()
	l.tellRoom()
	return info, err
}

// firstUnackedLocked returns the lowest unacknowledged sequence number.
func (l *Lease) firstOpenLocked() uint64 {
	for _, p := range l.queue {
		if p.seq > 0 && !p.acked {
			return p.seq
		}
	}
	return l.seq + 1
}

// notifyBackpressure calls OnFull if the backpressure state has changed.
func (l *Lease) tellRoom() {
	l.telling.Lock()
	defer l.telling.Unlock()
	l.mu.Lock()
	hold := l.log.hold()
	l.mu.Unlock()
	if hold == l.told {
		return
	}
	l.told = hold
	if hold {
		l.member.log.Warn("replicated log is nearly full, rejecting producers", "epoch", l.epoch, "percent", roomRefuse)
	} else {
		l.member.log.Info("replicated log has space again, accepting producers", "epoch", l.epoch)
	}
	if tell := l.member.o.OnFull; tell != nil {
		if hold {
			tell(errLogFull)
		} else {
			tell(nil)
		}
	}
}
