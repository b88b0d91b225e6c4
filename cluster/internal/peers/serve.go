package peers

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// Server limits and subjects.
const (
	maxClusterBytes    = 64
	maxStatuses        = 16 // concurrent status requests
	maxRequests        = 16
	maxDigests         = 1
	maxHandovers       = 1
	maxCheckpoints     = 2 // checkpoints that may exist at once
	maxPending         = 1024
	maxPendingBytes    = 8 << 20
	DefaultIdleTimeout = 2 * time.Minute
	pinAfterRelease    = time.Minute // how long log records are kept for a peer after it finishes a download; see pin
	maxDrain           = 300 * time.Millisecond
	subjectPrefix      = "lease.peer."
)

// Options configures a Server. Callbacks for operations that the node does not support are nil.
type Options struct {
	Cluster string // cluster name: 1 to 64 letters, digits, - or _
	Node    string // node name: 1 to 128 letters, digits, dots, - or _

	// Status returns this node's status. It is required and must be fast.
	Status func() Status
	// Handover gives up this node's primary role; see cluster.Member.Handover.
	Handover func(ctx context.Context, to string) error
	// Digest waits until the log is applied up to the given sequence number, and then hashes the state. If the wait
	// times out, it hashes the current state. See storage.DB.DigestAt.
	Digest func(ctx context.Context, at uint64, wait time.Duration) (change.LogPosition, [32]byte, error)
	// Remove records that a broker was removed from the cluster.
	Remove func(RosterEntry) error
	// History returns the history of the store; see storage.DB.History.
	History func() (change.History, error)
	// Checkpoint writes a snapshot of the store to dir; see cluster.Store.Checkpoint.
	Checkpoint func(dir string) (change.LogPosition, error)

	// Dir is a directory used only for checkpoints. Serve deletes its contents at startup. It should be on the store's
	// file system, so that checkpoints can use hard links.
	Dir         string
	IdleTimeout time.Duration // a checkpoint is deleted after this long without a read; defaults to DefaultIdleTimeout

	Logger *slog.Logger // defaults to slog.Default()
}

func (o Options) check() (Options, error) {
	o.IdleTimeout = cmp.Or(o.IdleTimeout, DefaultIdleTimeout)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	switch {
	case o.Cluster == "" || !isWord(o.Cluster, maxClusterBytes):
		return o, fmt.Errorf("invalid cluster name %q: use 1 to %d letters, digits, - or _", o.Cluster, maxClusterBytes)
	case !isNode(o.Node):
		return o, fmt.Errorf("invalid node name %q: use 1 to %d letters, digits, dots, - or _", o.Node, maxNodeBytes)
	case o.Status == nil:
		return o, errors.New("peer server requires Options.Status")
	case o.Checkpoint != nil && o.Dir == "":
		return o, errors.New("peer server requires Options.Dir to serve checkpoints")
	case o.IdleTimeout < 0:
		return o, fmt.Errorf("checkpoint idle timeout %v is negative", o.IdleTimeout)
	}
	return o, nil
}

// Server handles requests from other nodes.
type Server struct {
	o           Options
	checkpoints *checkpointStore
	ctx         context.Context // parent context of all handlers
	cancel      context.CancelFunc
	sub         *nats.Subscription
	// Semaphores that limit concurrent requests by type.
	statuses, requests, digests, handovers chan struct{}

	mu      sync.Mutex
	closed  bool
	running sync.WaitGroup
}

// Serve starts handling requests. If nc is stalled, Serve may return before peers can reach the Server.
// The Server does not close nc.
func Serve(nc *nats.Conn, o Options) (*Server, error) {
	o, err := o.check()
	if err != nil {
		return nil, err
	}
	s := &Server{
		o:        o,
		statuses: make(chan struct{}, maxStatuses), requests: make(chan struct{}, maxRequests),
		digests: make(chan struct{}, maxDigests), handovers: make(chan struct{}, maxHandovers),
	}
	if o.Checkpoint != nil {
		if err := os.RemoveAll(o.Dir); err != nil {
			return nil, fmt.Errorf("clear checkpoint directory: %w", err)
		}
		if err := os.MkdirAll(o.Dir, 0o700); err != nil {
			return nil, fmt.Errorf("create checkpoint directory: %w", err)
		}
	}
	s.checkpoints = newCheckpointStore(&s.o)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if s.sub, err = nc.Subscribe(subjectOf(o.Cluster, o.Node), s.dispatch); err == nil {
		err = s.sub.SetPendingLimits(maxPending, maxPendingBytes)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("subscribe to peer requests: %w", err), s.Close())
	}
	// Wait for the subscription to become active. A stalled connection only delays that.
	_ = nc.FlushTimeout(defaultWait)
	return s, nil
}

// Close cancels running requests, waits for them and deletes all checkpoints.
func (s *Server) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.drain()
	s.running.Wait()
	return s.checkpoints.close()
}

// drain ends the subscription during Close. Requests that have already arrived still get a response, so that their senders
// do not have to wait for a timeout.
func (s *Server) drain() {
	sub := s.sub
	s.sub = nil
	if sub == nil {
		return
	}
	end := make(chan struct{})
	sub.SetClosedHandler(func(string) { close(end) })
	if sub.Drain() == nil { // an error means that the connection is closed
		wait.For(end, maxDrain)
	}
}

// Pinned implements cluster.Options.Pinned. It returns the log position of the oldest checkpoint that another node may
// still be restoring, or nil if there is none.
func (s *Server) Pinned() *uint64 { return s.checkpoints.pinned() }

// dispatch is the handler of the server's subscription.
func (s *Server) dispatch(m *nats.Msg) {
	r, err := decodeRequest(m.Data)
	if err != nil {
		s.respond(m, nil, err)
		return
	}
	slots := s.requests
	switch r.Op {
	case opStatus:
		slots = s.statuses
	case opDigest:
		slots = s.digests
	case opHandover:
		slots = s.handovers
	}
	if err := s.begin(slots, m, r); err != nil {
		s.respond(m, nil, err)
	}
}

// begin handles a request in a new goroutine. The slots channel is a semaphore that limits concurrent requests. If no
// slot is free, begin returns ErrBusy.
func (s *Server) begin(slots chan struct{}, m *nats.Msg, r *request) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return change.ErrStopped
	}
	select {
	case slots <- struct{}{}:
	default:
		return ErrBusy
	}
	s.running.Go(func() {
		data, err := s.handle(r)
		<-slots // free the slot before responding, because the caller may send its next request immediately
		if errors.Is(err, context.Canceled) && s.ctx.Err() != nil {
			err = change.ErrStopped
		}
		s.respond(m, data, err)
	})
	return nil
}

// respond sends data or err in response to a peer's request. It does not resend a lost response; the peer must repeat
// the request.
func (s *Server) respond(m *nats.Msg, data []byte, err error) {
	if m.Reply == "" {
		return
	}
	a := nats.NewMsg(m.Reply)
	a.Data = data
	if err != nil {
		a.Data = nil
		a.Header.Set(headerError, encodeError(err))
	}
	if err := m.RespondMsg(a); err != nil {
		s.o.Logger.Debug("cannot send response to peer", "error", err)
	}
}

// handle runs a request and converts a panic to an error.
func (s *Server) handle(r *request) (data []byte, err error) {
	defer func() {
		if p := recover(); p != nil {
			crash.IfInCore(p)
			s.o.Logger.Error("peer request panicked", "request", r.Op, "panic", fmt.Sprint(p))
			data = nil
			err = fmt.Errorf("%w: panic in %q", errInternal, r.Op)
		}
	}()
	ctx, cancel := context.WithTimeout(s.ctx, r.wait())
	defer cancel()
	switch r.Op {
	case opStatus:
		return s.status()
	case opHandover:
		return nil, s.handover(ctx, r)
	case opDigest:
		return s.digest(ctx, r)
	case opRemove:
		return nil, s.remove(r.Removal)
	case opHistory:
		return s.history()
	case opCheckpoint:
		return s.checkpoints.create()
	case opFiles:
		return s.checkpoints.files(r)
	case opChunk:
		return s.checkpoints.chunk(r)
	case opSum:
		return s.checkpoints.sum(ctx, r)
	case opRelease:
		return nil, s.checkpoints.release(r.Checkpoint)
	}
	return nil, fmt.Errorf("%w: unknown operation %.50q", errRequest, r.Op)
}

func (s *Server) status() ([]byte, error) {
	st := s.o.Status()
	st.Node = s.o.Node
	st.Features = Features()
	// The Degraded field can hold any error text. Sanitize that text, because an unprintable character would fail
	// validation and peers would then get no status at all.
	st.Version = printable(st.Version, maxVersionBytes)
	st.Degraded = printable(st.Degraded, maxDegradedBytes)
	st.Warnings = fitWarnings(st.Warnings)
	if err := st.check(); err != nil {
		return nil, fmt.Errorf("status of this node: %w", err)
	}
	data, err := json.Marshal(&st)
	if err == nil && len(data) > maxStatusBytes {
		err = fmt.Errorf("status of this node: %w: too large (%d bytes)", errField, len(data))
	}
	return data, err
}

func (s *Server) handover(ctx context.Context, r *request) error {
	switch {
	case s.o.Handover == nil:
		return fmt.Errorf("handover: %w", errors.ErrUnsupported)
	case r.To != "" && !isNode(r.To):
		return fmt.Errorf("handover to %.200q: %w", r.To, change.ErrInvalidArgument)
	}
	return s.o.Handover(ctx, r.To)
}

// digestResponse is the wire format of a Digest.
type digestResponse struct {
	At  position `json:"at"`
	Sum string   `json:"sum"`
}

func (s *Server) digest(ctx context.Context, r *request) ([]byte, error) {
	if s.o.Digest == nil {
		return nil, fmt.Errorf("digest: %w", errors.ErrUnsupported)
	}
	at, sum, err := s.o.Digest(ctx, r.At, milliseconds(r.CatchUpMS))
	if err != nil {
		return nil, err
	}
	return json.Marshal(digestResponse{At: newPosition(at), Sum: hex.EncodeToString(sum[:])})
}
