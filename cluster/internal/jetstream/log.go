package jetstream

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/leasemq/broker/cluster"
)

// JetStream header names.
const (
	headerExpectedLast = "Nats-Expected-Last-Sequence"
	headerBatch        = "Nats-Batch-Id"
	headerBatchSeq     = "Nats-Batch-Sequence"
	headerBatchCommit  = "Nats-Batch-Commit"
	headerSeq          = "Nats-Sequence"
	headerStatus       = "Status"
)

// Log is the replication log. It implements cluster.Log.
type Log struct {
	o       Options
	nc      *nats.Conn
	js      jetstream.JetStream
	stream  jetstream.Stream
	name    string        // stream name
	subject string        // subject for appending records
	tail    string        // subject on which NATS broadcasts each record after storing it
	synced  atomic.Uint32 // holds a Durability
	inbox   string        // prefix of reply subjects
	sub     *nats.Subscription
	tracker replicaTracker
	ledAt   atomic.Pointer[time.Time] // when the embedded server was last seen to lead the log
	group   atomic.Value              // holds the name of the Raft group once NextLeader has run

	mu      sync.Mutex
	appends []*pendingAppend         // pending Append calls, oldest first
	batches map[uint64]*pendingBatch // pending AppendAtomic calls, by the number in their reply subject
	last    uint64                   // counter that gives each request its own NATS reply subject
	acked   ackedAppend
	closed  bool

	progressAt time.Time     // when an Append last succeeded; guarded by mu
	latency    time.Duration // moving average of the time that an Append takes; guarded by mu

	// stallReportedAt is when another broker last reported that the log leader had stopped responding; see
	// reportStalls. It is guarded by mu.
	stallReportedAt time.Time

	resend        chan struct{} // wakes resendLoop; capacity 1
	leaderElected chan struct{} // signals that a leader was elected; capacity 1
	leading       chan struct{} // unbuffered channel that the Leading method returns
	ended         chan struct{} // closed by Close
	background    sync.WaitGroup
}

var (
	_ cluster.Log         = (*Log)(nil)
	_ cluster.LeaderMover = (*Log)(nil)
	_ cluster.LocalLog    = (*Log)(nil)
)

// pendingBatch is an unacknowledged atomic batch.
type pendingBatch struct {
	since time.Time
	done  func(ack *ack, err error)
	timer *time.Timer
}

// ack is the stream leader's response to a publish.
type ack struct {
	Stream    string `json:"stream"`
	Seq       uint64 `json:"seq"`
	Duplicate bool   `json:"duplicate"`
	Batch     string `json:"batch"`
	Count     uint64 `json:"count"`
	Error     *struct {
		Code        int    `json:"code"`
		ErrCode     int    `json:"err_code"`
		Description string `json:"description"`
	} `json:"error"`
}

// Close stops the Log's goroutines. Callbacks of pending appends are never called. Close is idempotent.
func (l *Log) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	l.closed = true
	for n, w := range l.batches {
		w.timer.Stop()
		delete(l.batches, n)
	}
	for _, r := range l.appends {
		r.timer.Stop()
	}
	l.appends = nil
	l.mu.Unlock()
	close(l.ended)
	l.background.Wait()
	return l.sub.Unsubscribe()
}

// Generation implements cluster.Log.
func (l *Log) Generation() uint32 { return l.o.Generation }

// Durability returns whether the servers are known to fsync every write.
func (l *Log) Durability() Durability { return Durability(l.synced.Load()) }

// AppendAtomic implements cluster.Log.
func (l *Log) AppendAtomic(ctx context.Context, prev uint64, records [][]byte) (uint64, error) {
	type response struct {
		ack *ack
		err error
	}
	got := make(chan response, 1)
	batch := rand.Text()
	for i, data := range records {
		m := &nats.Msg{Subject: l.subject, Data: data, Header: nats.Header{
			headerBatch: {batch}, headerBatchSeq: {strconv.Itoa(i + 1)},
		}}
		if i == 0 {
			m.Header[headerExpectedLast] = []string{strconv.FormatUint(prev, 10)}
		}
		if i < len(records)-1 {
			if err := l.nc.PublishMsg(m); err != nil {
				// Sending failed before the batch's last message. JetStream stores a batch only when that message
				// arrives, so none of the records were stored.
				return 0, fmt.Errorf("%w: %w", cluster.ErrRefused, err)
			}
			continue
		}
		m.Header[headerBatchCommit] = []string{"1"}
		l.publish(m, func(a *ack, err error) { got <- response{a, err} })
	}
	select {
	case a := <-got:
		switch {
		case a.err != nil:
			return 0, a.err
		case a.ack.Batch != batch || a.ack.Count != uint64(len(records)) || a.ack.Seq < a.ack.Count:
			return 0, fmt.Errorf("%w: %d records of batch %q were stored, want %d of %q",
				cluster.ErrUnknown, a.ack.Count, a.ack.Batch, len(records), batch)
		}
		first := a.ack.Seq - a.ack.Count + 1
		l.mu.Lock()
		defer l.mu.Unlock()
		l.acked.advance(first, a.ack.Seq, crc32.ChecksumIEEE(records[0]))
		return first, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: %w", cluster.ErrUnknown, ctx.Err())
	}
}

// publish sends m and calls the done callback once, with the response or a timeout error.
func (l *Log) publish(m *nats.Msg, done func(a *ack, err error)) {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		done(nil, errClosed)
		return
	}
	l.last++
	n := l.last
	l.batches[n] = &pendingBatch{
		since: time.Now(),
		done:  done,
		timer: time.AfterFunc(l.o.AckTimeout, func() { l.completeBatch(n, nil, cluster.ErrUnknown) }),
	}
	l.mu.Unlock()
	m.Reply = l.inbox + strconv.FormatUint(n, 36)
	if err := l.nc.PublishMsg(m); err != nil {
		kind := cluster.ErrUnknown
		if errors.Is(err, nats.ErrReconnectBufExceeded) || errors.Is(err, nats.ErrConnectionClosed) ||
			errors.Is(err, nats.ErrMaxPayload) {
			kind = cluster.ErrRefused // the message was never sent
		}
		l.completeBatch(n, nil, fmt.Errorf("%w: %w", kind, err))
	}
}

// handleReply dispatches a message received on the reply inbox.
func (l *Log) handleReply(m *nats.Msg) {
	number, isProbe := strings.CutPrefix(strings.TrimPrefix(m.Subject, l.inbox), probeMark)
	n, err := strconv.ParseUint(number, 36, 64)
	if err != nil {
		return
	}
	a, err := decodeAck(m, l.name)
	if isProbe {
		l.handleProbe(n, err)
		return
	}
	l.mu.Lock()
	var r *pendingAppend
	if i := slices.IndexFunc(l.appends, func(r *pendingAppend) bool { return r.reply == n }); i >= 0 {
		r = l.appends[i]
	}
	l.mu.Unlock()
	if r != nil {
		l.handleAck(r, a, err)
		return
	}
	l.completeBatch(n, a, err)
}

func (l *Log) completeBatch(n uint64, a *ack, err error) {
	l.mu.Lock()
	w := l.batches[n]
	delete(l.batches, n)
	l.mu.Unlock()
	if w != nil {
		w.timer.Stop()
		w.done(a, err)
	}
}

// JetStream's "wrong last sequence" error.
const (
	codeWrongLast   = 10071
	wrongLastPrefix = "wrong last sequence: "
)

// Errors that guarantee that nothing was stored.
var (
	errClosed            = fmt.Errorf("%w: log is closed", cluster.ErrRefused)
	errLeaderUnavailable = fmt.Errorf("%w: log has no leader", cluster.ErrRefused)
)

// decodeAck decodes the server's response to a publish. If the response does not prove that the message was either
// appended or rejected, the error wraps cluster.ErrUnknown.
func decodeAck(m *nats.Msg, stream string) (*ack, error) {
	if len(m.Data) == 0 && m.Header.Get(headerStatus) == "503" {
		return nil, errLeaderUnavailable
	}
	var a ack
	if err := json.Unmarshal(m.Data, &a); err != nil {
		return nil, fmt.Errorf("%w: invalid response %.100q", cluster.ErrUnknown, m.Data)
	}
	if e := a.Error; e != nil {
		if e.ErrCode == codeWrongLast {
			last, err := strconv.ParseUint(strings.TrimPrefix(e.Description, wrongLastPrefix), 10, 64)
			if err == nil {
				return nil, &cluster.WrongLastError{Last: last}
			}
		}
		kind := cluster.ErrUnknown
		if e.Code == 400 { // the server rejected the message before replicating it, so it was not stored
			kind = cluster.ErrRefused
		}
		return nil, fmt.Errorf("%w: %s (%d)", kind, e.Description, e.ErrCode)
	}
	if a.Stream != stream || a.Seq == 0 || a.Duplicate {
		return nil, fmt.Errorf("%w: unexpected response %.100q", cluster.ErrUnknown, m.Data)
	}
	return &a, nil
}

// Info implements cluster.Log.
func (l *Log) Info(ctx context.Context) (cluster.LogInfo, error) {
	info, err := l.stream.Info(ctx)
	if err != nil {
		return cluster.LogInfo{}, err
	}
	return cluster.LogInfo{
		First: max(info.State.FirstSeq, 1), Last: info.State.LastSeq,
		Bytes: info.State.Bytes, MaxBytes: uint64(l.capacity(info)),
	}, nil
}

// capacity returns the size to which the log may grow. The stream's own limit can be higher; see grow.
func (l *Log) capacity(info *jetstream.StreamInfo) int64 {
	return max(min(info.Config.MaxBytes, l.o.MaxBytes), 0)
}

// State is the log's leader, bounds and size, as reported by the servers.
type State struct {
	Leader          string // server name; empty if there is no leader
	First, Last     uint64
	Bytes, MaxBytes int64
}

// State returns the log's state, which may be stale. As a side effect, it completes a check that Open could not finish:
// if a server was offline when the log was opened, State verifies that server's fsync setting once the server is back.
func (l *Log) State(ctx context.Context) (State, error) {
	info, err := l.stream.Info(ctx)
	if err != nil {
		return State{}, err
	}
	s := State{
		First:    info.State.FirstSeq,
		Last:     info.State.LastSeq,
		Bytes:    int64(info.State.Bytes),
		MaxBytes: l.capacity(info),
	}
	if info.Cluster == nil {
		return s, nil
	}
	s.Leader = info.Cluster.Leader
	l.tracker.observe(time.Now(), s.Last, info.Cluster)
	offline := slices.ContainsFunc(info.Cluster.Replicas, func(p *jetstream.PeerInfo) bool { return p.Offline })
	if l.Durability() == Unverified && l.o.System != nil && s.Leader != "" && !offline {
		if err := l.checkPeers(ctx, info); err != nil {
			l.o.Logger.Warn("log servers do not meet the durability requirements", "error", err)
		}
	}
	return s, nil
}

// Trim implements cluster.Log. It keeps the latest acknowledged append, which verifyAcked may have to read.
func (l *Log) Trim(ctx context.Context, seq uint64) error {
	keepFrom := seq + 1
	l.mu.Lock()
	if l.acked.first > 0 {
		keepFrom = min(keepFrom, l.acked.first)
	}
	l.mu.Unlock()
	if keepFrom == 1 {
		return nil // no record precedes it
	}
	return l.stream.Purge(ctx, jetstream.WithPurgeSequence(keepFrom))
}
