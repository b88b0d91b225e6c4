package push

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

const (
	// Before closing a socket, the server reads and discards input for up to this long. Closing a socket that has
	// unread input would reset the connection, and the client could miss the last response.
	lingerTime         = 2 * time.Second
	drainingLingerTime = 500 * time.Millisecond

	// readGrace is how long [Conn.ReadBy] waits in the one extra read that it tries after a read deadline has passed.
	readGrace = 100 * time.Millisecond

	// maxSettleBatch limits the deliveries settled in one commit. A cumulative acknowledgement can cover
	// 100,000 messages, and a commit of that size would delay all other clients.
	maxSettleBatch = 1000
)

// Conn is one client connection. A [Handler] may set OnFlush and use Requests, but must not modify the other exported fields.
type Conn struct {
	sync.Mutex // guards the connection, its consumers and the protocol's state

	Handler Handler
	// Socket is the underlying connection. Use it only to inspect the connection, and read and write through the Conn.
	Socket net.Conn
	Client *core.Client // set by BeginSession
	// Trust is set by RecognizeBridge. It stays message.Foreign for every other client.
	Trust message.Trust
	// Owner holds the connection's leases. BeginSession sets it, and the Handler must release it.
	Owner *core.Owner
	// Account tracks the connection's share of the memory budget. Buffers and consumers are charged to it
	// automatically. The Handler must charge any other state that a client can make large. Closing the connection
	// releases all charges.
	Account *budget.Account
	// OnFlush is an optional callback that Options.NewHandler may set. It is called after each successful write to the
	// socket, without the connection's lock.
	OnFlush func()
	// Requests is where the Handler counts its unfinished work. The mutex guards it.
	Requests PendingRequests

	server   *Server
	accepted *frontends.Conn // Socket, or the connection below a WebSocket
	ctx      context.Context
	cancel   context.CancelFunc
	// onSettled receives the results of Settle. It keeps its own reference to the client, because a result can arrive after
	// another login has replaced c.Client. BeginSession creates it, so that Settle does not allocate a closure.
	onSettled func([]error, error)
	lazyAcks  atomic.Bool // core.CommitLazily has been used since CommitAcks

	// Used only by the handler's goroutine.
	login      loginState
	readBuffer plugins.Reservation
	// missedDeadline is the last deadline, in Unix nanoseconds, after which ReadBy tried an extra read. It keeps ReadBy
	// from trying twice for the same deadline.
	missedDeadline int64
	untrack        func()
	// presence reports this connection and its subscriptions to observer plugins. It is nil until Announce is called,
	// and stays nil if no observer needs these events.
	presence   *core.Presence
	presenceMu sync.Mutex // guards presence

	// Guarded by the mutex.
	changed      sync.Cond
	out          writeBuffer
	consumers    []*Consumer
	workerBucket uint8 // see taskQueue
}

func (s *Server) newConn(socket net.Conn, accepted *frontends.Conn) *Conn {
	c := &Conn{
		Socket:     socket,
		Account:    accepted.Account(),
		server:     s,
		accepted:   accepted,
		readBuffer: plugins.Reservation{Budget: s.options.Host.Budget},
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.changed.L = &c.Mutex
	c.readBuffer.Account = c.Account
	c.Handler = s.options.NewHandler(c)
	_ = socket.SetReadDeadline(time.Now().Add(s.options.loginTimeout)) // if this fails, so will the first read
	s.mu.Lock()
	s.conns[socket] = c
	s.mu.Unlock()
	if c.Draining() {
		c.interrupt() // shutdown has begun, and Server.drain may have missed this new connection
	}
	return c
}

func (c *Conn) serve() {
	if err := c.runHandler(); err == ErrIdle {
		c.server.handlers.Go(c.serve) // a new goroutine has a small stack again
	} else {
		c.finish(err)
	}
}

// finish ends the session and closes the connection after Handler.Serve has returned err.
func (c *Conn) finish(err error) {
	// Remove this connection from the node's list before calling Handler.Finish. Finish frees the client ID, so the
	// client can then reconnect. If this connection were still listed, both it and the new one would count toward the
	// user's quota.
	c.unlist()
	c.CommitAcks()
	if c.Draining() {
		c.Activity().SetCause(core.ErrDraining)
	}
	if missedHeartBeat := errors.Is(err, os.ErrDeadlineExceeded) && c.ctx.Err() == nil; missedHeartBeat {
		c.Lock()
		if c.Client != nil && len(c.consumers) > 0 {
			c.warnSlowLocked(errMissedHeartBeat)
		}
		c.HurryLocked()
		c.Unlock()
	}
	c.Handler.Finish(err)
	c.Activity().SetCause(err) // unless the handler knows better
	c.Activity().End()
	c.close()
}

// unlist removes the session from the node's list of connections, and tells observers that it has ended. They must learn
// that before the client's next login.
func (c *Conn) unlist() {
	if c.untrack != nil {
		c.untrack()
	}
	c.presenceMu.Lock()
	defer c.presenceMu.Unlock()
	if c.presence != nil {
		c.presence.Close()
	}
	c.untrack = nil
	c.presence = nil
}

func (c *Conn) runHandler() (err error) {
	defer c.recoverPanic(&err)
	return c.Handler.Serve()
}

// close sends the remaining output and closes the socket, which lingers unless the connection was aborted; see
// lingerTime.
func (c *Conn) close() {
	c.Lock()
	c.StopLocked()
	c.WaitFlushedLocked()
	linger := !c.out.aborted
	mustSend := linger && c.out.pacer != nil
	c.Unlock()
	if socket, ok := c.Socket.(interface{ SetLinger(time.Duration) }); ok && linger {
		socket.SetLinger(lingerTime)
		if c.Draining() {
			socket.SetLinger(drainingLingerTime)
		}
	}
	c.accepted.EndSession()
	c.server.closeSocket(c.Socket, mustSend)
}

// closeSocket closes the socket of a finished connection. The client can keep the socket lingering. Meanwhile, it counts
// as a connection without a login, so nothing may refer to the Conn: its memory is no longer charged to anyone.
//
// mustSend means that the kernel may hold messages that have already been deleted; see awaitSent.
func (s *Server) closeSocket(socket net.Conn, mustSend bool) {
	s.mu.Lock()
	s.conns[socket] = nil
	s.mu.Unlock()
	bytes := connBytes
	abort := func() { _ = frontends.Unwrap(socket).Close() }
	if _, ws := socket.(*webSocket); ws || frontends.IsTLS(socket) {
		bytes = lingerBytes
	}
	lingering := s.options.Host.Memory.Admit(bytes, socket.RemoteAddr(), abort)
	defer lingering.Close()
	if mustSend {
		s.awaitSent(socket)
	}
	_ = socket.Close()
	s.mu.Lock()
	delete(s.conns, socket)
	s.mu.Unlock()
}

// Context returns a context that is canceled when the connection is stopped or the server begins to shut down.
func (c *Conn) Context() context.Context { return c.ctx }

// Traffic returns the connection's counters, to which the Handler adds messages and errors.
func (c *Conn) Traffic() *traffic.Counters { return c.accepted.Traffic() }

// Activity returns the source of the connection's traces. The Handler reports subscriptions, refusals and the cause of a
// disconnect. Logins and messages are reported automatically.
func (c *Conn) Activity() *activity.Source { return c.accepted.Activity() }

// ReportError counts and reports an error that is sent to the client. The caller may hold the connection's lock.
func (c *Conn) ReportError(err error) {
	c.Traffic().Add(traffic.Errors, 1)
	if !c.Draining() { // a shutdown or reset refuses no request
		c.Activity().Refuse(err)
	}
}

// Draining reports whether the server is shutting down.
//
// The Handler must then finish its responses, and close the connection without an error frame. Client libraries reconnect
// after a lost connection, but several treat the protocol's own notice as fatal. The same applies if the core interrupts
// a session because a shard is lost.
func (c *Conn) Draining() bool { return c.server.ctx.Err() != nil }

// AllowsAnonymous reports whether a client may log in without credentials.
func (c *Conn) AllowsAnonymous() bool {
	required := c.server.options.Host.AuthRequired() || c.accepted.RequiresLogin()
	return !required || c.accepted.AllowsAnonymous()
}

// Login authenticates the client with the given credentials or its TLS certificate; see [frontends.Credentials].
// Authentication is canceled after the login timeout, when the client disconnects or when the server shuts down.
//
// If the credentials could not be checked, the error wraps [plugins.ErrUnavailable].
func (c *Conn) Login(user, password, clientID string) (core.Principal, error) {
	o := &c.server.options
	// Derive the timeout from the server's context instead of c.ctx, to save memory. A context allocates a map when it
	// gets its first child, and keeps the map after the child ends. With c.ctx as the parent, every idle connection
	// would hold such a map.
	ctx, cancel := context.WithTimeout(c.server.ctx, o.loginTimeout)
	defer cancel()
	if o.Host.AuthRequired() {
		defer c.watchLogin(cancel)()
		// watchLogin misses an eviction if the client has filled the read-ahead buffer.
		c.accepted.SetWaiting(new(context.CancelCauseFunc(func(error) { cancel() })))
		defer c.accepted.SetWaiting(nil)
		if c.Account.Evicted() {
			cancel()
		}
	}
	c.Activity().Claim(user, clientID)
	login := frontends.Credentials(c.Socket, user, password)
	login.Protocol = o.Name
	login.ClientID = clientID
	principal, err := o.Host.Auth.Authenticate(ctx, login)
	if err != nil {
		c.Activity().Report(activity.Event{Kind: activity.LoginFailed, Reason: err.Error()})
		c.Activity().SetCause(err)
	} else if principal.Name != user {
		c.Activity().Claim(principal.Name, clientID) // the handler can still refuse the client
	}
	return principal, err
}

// BeginSession sets c.Client and c.Owner after login, and adds c to the node's list of connections. Call it without
// holding the connection's lock. On error, the handler must refuse the login.
//
// The client must serve only this connection. If the core interrupts the client, Handler.Close is called with an error
// for which [ShardLost] is true.
func (c *Conn) BeginSession(client *core.Client) error { return c.BeginSessionAs(client, c.Handler) }

// BeginSessionAs is like BeginSession, for a protocol whose clients can log in again. Before that, the handler must end
// its consumers and release c.Owner.
//
// The core and the node get session in place of the handler. Their calls to session.Close can arrive after the next
// login, and must then do nothing.
func (c *Conn) BeginSessionAs(client *core.Client, session plugins.Conn) (err error) {
	c.unlist() // the session of an earlier login, if any
	client.Connection().OnInterrupt(session.Close)
	c.Lock()
	c.Client = client
	c.Owner = client.NewOwner()
	client.Done = c.ctx.Done()
	client.Activity = c.Activity()
	c.onSettled = func(errs []error, err error) {
		interruptIfShardLost(client, errs, err)
		c.server.logSettleErrors(err)
		c.server.logSettleErrors(errs...)
	}
	c.workerBucket = c.server.workers.bucket(client.Principal().Name) // workers serve the users in turn
	c.Unlock()
	c.Owner.Account = c.Account
	if err := c.accepted.LogIn(client.Principal().Name, c.evict); err != nil {
		return err
	}
	c.untrack, err = c.server.options.Host.Track(session)
	return err
}

// SetID lets the core name this connection as the receiver of its messages; see [plugins.Conn].
func (c *Conn) SetID(id uint64) { c.Client.Connection().SetID(id) }

// LogTooLarge logs a rate-limited warning about a message that was refused for its size. It does not block.
func (c *Conn) LogTooLarge(reason error) {
	user := ""
	if c.Client != nil {
		user = c.Client.Principal().Name
	}
	c.server.tooLarge.Warn(c.Socket.RemoteAddr(), "user", user, "reason", reason)
}

// ResizeReadBuffer counts a read buffer of the given size against the node-wide memory limit for incoming data. It may
// block; see [plugins.Reservation.Resize]. The handler must resize to 0 when it finishes.
func (c *Conn) ResizeReadBuffer(size int) error { return c.readBuffer.Resize(c.ctx, size) }

// Read reads from the socket under the current deadline, which is initially the login timeout.
func (c *Conn) Read(p []byte) (int, error) {
	// Fail if the connection has been interrupted. Conn.interrupt cancels c.ctx and sets a read deadline in the past.
	// The deadline alone is not enough, because ReadBy may have overwritten it.
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	if len(c.login.input) > 0 {
		return c.login.read(p), nil
	}
	if err := c.Account.Reserve(c.ctx, 0); err != nil { // only waits while memory is very short
		return 0, err
	}
	return c.Socket.Read(p)
}

// ReadBy reads from the client with the given deadline. The zero time means no deadline.
//
// If the broker process is paused, the deadline can pass even though the client's data arrived in time. After a
// timeout, ReadBy therefore tries one more short read. It does so only once per deadline.
func (c *Conn) ReadBy(p []byte, deadline time.Time) (int, error) {
	if err := c.Socket.SetReadDeadline(deadline); err != nil && len(c.login.input) == 0 {
		return 0, err
	}
	n, err := c.Read(p)
	if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) || c.missedDeadline == deadline.UnixNano() {
		return n, err
	}
	c.missedDeadline = deadline.UnixNano()
	if err := c.Socket.SetReadDeadline(time.Now().Add(readGrace)); err != nil {
		return 0, err
	}
	return c.Read(p)
}

// interrupt stops reading from the client and delivering messages to it. Responses can still be written.
func (c *Conn) interrupt() {
	c.cancel() // cancel first, so that Read still fails if ReadBy overwrites the deadline set below
	_ = c.Socket.SetReadDeadline(time.Unix(1, 0))
}

// StopLocked stops reading from the client and delivering to it. Later writes are discarded, but output that is already
// buffered is still sent, with StallTimeout for each write. A failed write stops the connection in the same way.
func (c *Conn) StopLocked() {
	if !c.out.closed {
		c.out.closed = true
		if c.out.writing {
			_ = c.Socket.SetWriteDeadline(c.writeDeadlineLocked()) // fails only if the write does too
		}
		if c.out.stall != nil {
			c.out.stall.timer.Stop()
		}
		if c.out.pacer != nil {
			c.out.pacer.timer.Stop()
		}
		c.interrupt()
		c.changed.Broadcast()
	}
}

// StoppedLocked reports whether the connection has been stopped.
func (c *Conn) StoppedLocked() bool { return c.out.closed }

// WaitLocked blocks until done() returns true. It releases the lock while it waits.
//
// It calls done(), with the lock held:
//   - once at the start
//   - after each flush of the write buffer
//   - after StopLocked or NotifyLocked is called
func (c *Conn) WaitLocked(done func() bool) {
	for !done() {
		c.changed.Wait()
	}
}

// WaitAtMostLocked is like WaitLocked, but gives up after the timeout. Use it to wait for the client to read something,
// because a handler cannot notice missed heart-beats in the meantime.
func (c *Conn) WaitAtMostLocked(timeout time.Duration, done func() bool) {
	expired := false
	timer := AfterFunc(timeout, func() {
		c.Lock()
		defer c.Unlock()
		expired = true
		c.NotifyLocked()
	})
	defer timer.Stop()
	c.WaitLocked(func() bool { return expired || done() })
}

// Wait blocks until done() returns true or the connection is stopped. It returns false if the connection is stopped.
// The caller must not hold the lock.
func (c *Conn) Wait(done func() bool) bool {
	c.Lock()
	defer c.Unlock()
	c.WaitLocked(func() bool { return c.out.closed || done() })
	return !c.out.closed
}

// NotifyLocked makes Wait and WaitLocked check their conditions again. It is cheap if there is no waiter.
func (c *Conn) NotifyLocked() { c.changed.Broadcast() }

// ShardLost reports whether err means that another shard could not be reached. The client is not at fault, so a
// connection that ends for this reason must not count failed deliveries.
func ShardLost(err error) bool {
	return err != nil && (errors.Is(err, core.ErrShardUnavailable) || errors.Is(err, core.ErrOutcomeUnknown)) &&
		!errors.Is(err, core.ErrRejected)
}

// SettleAsync settles deliveries through [core.Client.SettleAsync]. A batch of more than maxSettleBatch deliveries is
// split into several commits. In that case, SettleAsync blocks until all but the last commit have finished. The done
// callback gets the results for the whole batch.
//
// Pass lazy=true if the client gets no response to this acknowledgement. The commit may then start a
// few milliseconds later; see [core.CommitLazily] and [Conn.CommitAcks].
func (c *Conn) SettleAsync(queue string, batch []core.Settlement, lazy bool, done func([]error, error)) (err error) {
	switch {
	case len(batch) > maxSettleBatch: // split below
	case !lazy:
		return c.Client.SettleAsync(queue, batch, core.CommitNow, done)
	default:
		defer c.lazyAcks.Store(true)
		return c.Client.SettleAsync(queue, batch, core.CommitLazily, done)
	}
	var results []error
	for ; len(batch) > maxSettleBatch; batch = batch[maxSettleBatch:] {
		if results, err = c.Client.Settle(context.Background(), queue, batch[:maxSettleBatch], results); err != nil {
			return err
		}
	}
	return c.Client.SettleAsync(queue, batch, core.CommitNow, func(last []error, err error) {
		done(append(results, last...), err)
	})
}

// CommitAcks starts the commit of the acknowledgements that got no response. Call it, without the connection's lock, if
// a later response has to wait for them.
func (c *Conn) CommitAcks() {
	if c.lazyAcks.Swap(false) {
		c.Client.CommitSoon()
	}
}

// Settle settles a batch of deliveries without waiting for the result. Messages that cannot be settled are redelivered.
func (c *Conn) Settle(queue string, batch []core.Settlement) {
	err := c.SettleAsync(queue, batch, true /* lazy */, c.onSettled)
	c.onSettled(nil, err)
}

// logSettleErrors logs the errors of settlements that have no response, except those that occur in normal operation.
func (s *Server) logSettleErrors(errs ...error) {
	for _, err := range errs {
		if err != nil && !ShardLost(err) && !errmatch.Any(err, core.ErrNoQueue, core.ErrForbidden, core.ErrNotPrimary,
			core.ErrNoMessage, core.ErrForeignReceipt, core.ErrReceiptExpired, core.ErrNotInFlight) {
			s.LogError("settling deliveries failed", err)
		}
	}
}

// interruptIfShardLost ends the session if settlements did not reach their shard. Their messages would otherwise stay
// leased.
func interruptIfShardLost(client *core.Client, errs []error, err error) {
	if i := slices.IndexFunc(errs, ShardLost); i >= 0 {
		err = errs[i]
	}
	if ShardLost(err) {
		client.Connection().Interrupt(err)
	}
}
