package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// Shares of the log's bytes, in percent.
const (
	roomLeave   = 50 // a standby that needs more than this of it leaves the trim set
	roomRefuse  = 70 // from here on producers are refused
	roomAccept  = 60 // and from here down they are not any more
	roomReserve = 5  // is left to those records that end a shortage: epochs, heartbeats, the trim set
)

// EntryOverhead is what a log takes for a record at most, besides its bytes.
const EntryOverhead = 200

// errLogFull is why producers are refused. It is a full disk to them: each
// protocol has words for that.
var errLogFull = fmt.Errorf("log of the cluster is nearly full: %w", change.ErrDiskFull)

// logUsage is how full the log is, as the primary knows it: what the log said last, and
// what was sent since. It may say too much by what was under way just then, and
// never too little.
type logUsage struct {
	asked   bool   // the log was: until then batches wait
	most    uint64 // bytes; 0: there is no bound
	said    uint64 // bytes that the log had
	from    uint64 // of sent: what it surely counted
	sent    uint64 // bytes in this epoch
	acked   uint64
	refuses bool   // producers are refused
	marks   []mark // oldest first
	looked  uint64 // of sent, when the log was last looked at
}

// mark is how much had been sent when a record was.
type mark struct{ seq, sent uint64 }

// maxMarks is how finely the room is known that is behind a record.
const maxMarks = 128

func (r *logUsage) used() uint64 { return r.said + r.sent - r.from }

// add counts a record that is sent.
func (r *logUsage) add(seq uint64, size int) {
	if n := len(r.marks); n == 0 || r.sent-r.marks[n-1].sent >= r.most/maxMarks {
		if r.marks = append(r.marks, mark{seq - 1, r.sent}); n >= 2*maxMarks {
			r.marks = r.marks[1:]
		}
	}
	r.sent += uint64(size) + EntryOverhead
}

// behind returns how many bytes of the log follow a record.
func (r *logUsage) behind(seq uint64) uint64 {
	for i := len(r.marks) - 1; i >= 0; i-- {
		if r.marks[i].seq <= seq {
			return min(r.sent-r.marks[i].sent, r.used())
		}
	}
	return r.used()
}

// over tells whether so many bytes are more than a share of the log.
func (r *logUsage) over(bytes uint64, percent uint64) bool {
	return r.most > 0 && bytes >= r.most/100*percent
}

// due tells whether enough was sent for the log to be looked at again.
func (r *logUsage) due() bool { return r.most > 0 && r.sent-r.looked >= r.most/16 }

// hold tells whether producers are to be refused from now on.
func (r *logUsage) hold() bool {
	switch used := r.used(); {
	case r.over(used, roomRefuse):
		r.refuses = true
	case !r.over(used, roomAccept):
		r.refuses = false
	}
	return r.refuses
}

// awaitRoom waits until a batch fits the log without what is reserved, or the lease
// is over.
func (l *Lease) awaitRoom(bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.err == nil && !l.leaving && (!l.log.asked || l.log.over(l.log.used()+uint64(bytes), 100-roomReserve)) {
		l.room.Wait()
	}
}

// measure asks the log how full it is.
func (l *Lease) measure(ctx context.Context) (LogInfo, error) {
	l.mu.Lock()
	acked, last := l.log.acked, l.firstOpenLocked()
	l.log.looked = l.log.sent
	l.mu.Unlock()
	info, err := l.member.o.Log.Info(ctx)
	if err == nil && info.Last+1 < last {
		err = errors.New("what the log says of itself is old")
	}
	l.mu.Lock()
	l.log.asked = true // one try: writes do not depend on it
	if err == nil {
		l.log.most, l.log.said, l.log.from = info.MaxBytes, info.Bytes, acked
	}
	l.room.Broadcast()
	l.mu.Unlock()
	l.tellRoom()
	return info, err
}

// firstOpenLocked is the lowest sequence whose record is not acknowledged yet.
func (l *Lease) firstOpenLocked() uint64 {
	for _, p := range l.queue {
		if p.seq > 0 && !p.acked {
			return p.seq
		}
	}
	return l.seq + 1
}

// tellRoom has producers refused, or not any more, as the log has it.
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
		l.member.log.Warn("log is nearly full: producers are refused", "epoch", l.epoch, "percent", roomRefuse)
	} else {
		l.member.log.Info("there is room in the log: producers go on", "epoch", l.epoch)
	}
	if tell := l.member.o.OnFull; tell != nil {
		if hold {
			tell(errLogFull)
		} else {
			tell(nil)
		}
	}
}
