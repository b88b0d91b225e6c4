package sqs

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// conn is a client connection. It is added to the node's list of open connections when its first request has been
// authenticated.
type conn struct {
	*frontends.Conn
	// shared is the user's backend, which anonymous connections have in common. own is this connection's copy of shared,
	// which request.identify creates. The copy adds connection details, such as the remote address, to the principal.
	// Requests run through own. The shared field is kept only to detect that a request comes from a different user.
	shared, own *backend

	// Used only by the connection's goroutine.
	server      *server // handled the last request
	checkedHost string  // the last Host header that isOwnHost allowed
	tracked     *trackedConn
	keptBytes   int // see chargeKeptBuffers
}

// Read reads from the connection. It records an error as the cause of the disconnect, which fasthttp does not report.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.Activity().SetCause(err)
	return n, err
}

// connBytes estimates the memory of a connection: its buffers, its goroutine and a small request.
const connBytes = 40 << 10

// chargeKeptBuffers charges the connection for the buffers that fasthttp has enlarged for this request and its response.
// They stay with the connection until it closes.
func (req *request) chargeKeptBuffers() {
	const (
		smallBytes   = 8 << 10  // included in connBytes
		maxBodyBytes = 32 << 10 // the rest of a body is streamed
	)
	c, ok := req.http.Conn().(*conn)
	if !ok {
		return
	}
	h := &req.http.Request.Header
	kept := 2*(len(h.RawHeaders())+len(h.RequestURI())) + 2*min(h.ContentLength(), maxBodyBytes/2) - smallBytes
	if cap(req.response.b) <= maxPooledBufferBytes {
		kept += len(req.response.b)
	}
	if kept > c.keptBytes {
		c.Account().Keep(kept - c.keptBytes)
		c.keptBytes = kept
	}
}

// trackingListener returns each accepted connection as a *conn.
type trackingListener struct{ *frontends.Listener }

// Accept waits for the next connection.
func (l trackingListener) Accept() (net.Conn, error) {
	inner, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Conn: inner.(*frontends.Conn)}, nil
}

// connState is called by fasthttp when a connection changes state. It marks the connection as busy during a request.
// When the connection closes, connState removes it from the node's list of open connections.
func connState(nc net.Conn, state fasthttp.ConnState) {
	c := nc.(*conn)
	c.SetBusy(state == fasthttp.StateActive)
	if state == fasthttp.StateClosed {
		c.untrack()
	}
}

func (c *conn) untrack() {
	if c.tracked != nil {
		c.tracked.untrack()
		c.tracked.poller.Forget()
		c.tracked.cancel(nil)
		c.tracked = nil
	}
}

// track adds the request's connection to the node's list of connections, under the name of the request's user. It does
// nothing if the connection is already listed for that user and key.
func (req *request) track(key signingKey) (err error) {
	shared := req.client
	req.identify()
	c, ok := req.http.Conn().(*conn)
	if !ok {
		return nil
	}
	if t := c.tracked; t != nil && t.client.user == req.client.user && t.key == key && t.ctx.Err() == nil {
		req.client = t.client // the client whose permissions the node limits if it revokes the key
		return nil
	}
	c.untrack()
	// The previous client may be limited to the permissions of a revoked key, so create another.
	c.shared = nil
	req.client = shared
	req.identify()
	c.Activity().Claim(req.client.user, "")
	t := &trackedConn{conn: c, server: req.server, client: req.client, key: key, version: "Query", poller: req.client.NewPoller()}
	if !req.response.query() {
		t.version = "JSON"
	}
	t.ctx, t.cancel = context.WithCancelCause(req.ctx)
	if err = c.LogIn(req.client.user, nil); err == nil {
		t.untrack, err = req.server.host.Track(t)
	}
	if err != nil {
		t.cancel(nil)
		if plugins.CredentialsEnded(err) {
			req.client.Audit(audit.LoginFailed, "login", "")
		}
		// The user's connection quota may be taken up by long polls whose clients have disconnected. Close those
		// connections, so that a retry of this request can succeed.
		c.Listener().CloseAbandoned()
		req.http.SetConnectionClose()
		return revokedFailure(err)
	}
	c.tracked = t
	return nil
}

// revokedFailure returns the SQS error for an unknown access key if err reports that the client's key was removed or
// changed. Any other error is returned unchanged.
func revokedFailure(err error) error {
	if plugins.CredentialsEnded(err) {
		return fail(faultUnknownKey, "The access key was removed, changed or disabled.")
	}
	return err
}

const textShortOfMemory = "The server is short of memory. Try again later."

// receive fetches messages from the core for a ReceiveMessage request. For a minute from the start of the call,
// the connection counts as a consumer of the queue.
func (req *request) receive(queue string, o core.ReceiveOptions) (_ []core.Delivery, err error) {
	ctx := req.ctx
	if c, ok := req.http.Conn().(*conn); ok && c.tracked != nil {
		ctx = c.tracked.ctx
		c.tracked.beginPoll(queue)
		defer func() { c.tracked.endPoll(err == nil) }()
		c.SetWaiting(&c.tracked.cancel)
		defer c.SetWaiting(nil)
	}
	if err := req.reservation.Account.Throttle(ctx); err != nil {
		return nil, fail(faultUnavailable, textShortOfMemory)
	}
	deliveries, err := req.receiveWithinBudget(ctx, queue, o)
	if revoked := req.checkRevoked(); revoked != nil {
		if len(deliveries) > 0 {
			// If the release fails, the messages still reappear after their visibility timeout.
			_, _ = req.client.messages.Settle(uncancelable(), queue, settlementsOf(deliveries, core.SettleUnseen), nil)
		}
		return deliveries[:0], revoked
	}
	return deliveries, err
}

// receiveWithinBudget receives messages. If there is no memory for the first one, it waits for the rest of the request's
// wait time, or for a second if that is longer, and then returns none.
func (req *request) receiveWithinBudget(
	ctx context.Context, queue string, o core.ReceiveOptions,
) ([]core.Delivery, error) {
	began := time.Now()
	patience := o.Wait
	for {
		req.wanted = 0
		deliveries, err := req.client.messages.Receive(ctx, queue, o, req.deliveries[:0])
		if !errors.Is(err, core.ErrNotGranted) {
			return deliveries, err
		}
		req.releaseHeld() // for a message that expired or went to another consumer
		if !req.reservation.Account.AwaitSend(ctx.Done(), req.wanted, began, patience) {
			if o.AttemptID != "" && ctx.Err() == nil {
				// After an empty response, the client would abandon the messages of an earlier attempt.
				return deliveries, fail(faultUnavailable, textShortOfMemory)
			}
			return deliveries, ctx.Err()
		}
		if !req.peerAlive() {
			return deliveries, context.Canceled
		}
		o.Wait = max(0, patience-time.Since(began))
	}
}

// checkRevoked returns an error if the request's access key has been revoked since it was verified. Call it after reading
// messages, because the core may have applied permissions that are meant for the key's new secret.
func (req *request) checkRevoked() error {
	if c, ok := req.http.Conn().(*conn); ok && c.tracked != nil && c.tracked.ctx.Err() != nil {
		if cause := context.Cause(c.tracked.ctx); plugins.CredentialsEnded(cause) {
			return revokedFailure(cause)
		}
	}
	return nil
}

func settlementsOf(deliveries []core.Delivery, action core.SettleAction) []core.Settlement {
	settlements := make([]core.Settlement, len(deliveries))
	for i := range settlements {
		settlements[i] = core.Settlement{Receipt: deliveries[i].Receipt, Action: action}
	}
	return settlements
}

// trackedConn represents an SQS connection in the node's list of connections. It implements [plugins.Conn]. It belongs
// to one access key, and is replaced if a different key signs a request on the same connection.
type trackedConn struct {
	conn    *conn
	server  *server
	client  *backend
	key     signingKey
	version string          // the AWS protocol of the first request
	ctx     context.Context // canceled by Close, to end a waiting long poll
	cancel  context.CancelCauseFunc
	untrack func()
	poller  *core.Poller
	polling atomic.Bool // a ReceiveMessage call is in progress
}

func (t *trackedConn) beginPoll(queue string) {
	t.poller.Polled(queue)
	t.polling.Store(true)
}

// endPoll forgets the queue unless the receive has succeeded, because the name may be invalid or the client denied.
func (t *trackedConn) endPoll(succeeded bool) {
	t.polling.Store(false)
	if !succeeded {
		t.poller.Forget()
	}
}

// Info describes the connection.
func (t *trackedConn) Info() plugins.ConnInfo {
	info := plugins.ConnInfo{
		Principal: t.client.Principal(),
		Remote:    t.conn.RemoteAddr().String(),
		Socket:    t.conn.Conn,
		Version:   t.version,
		Polls:     true,
	}
	info.Principal.Valid = func() bool {
		keys := t.server.keys.Load()
		staysAnonymous := t.client.user == "" && t.conn.AllowsAnonymous()
		byCertificate := t.client.user != "" && t.key == signingKey{}
		if staysAnonymous || byCertificate {
			return true
		}
		if keys == nil {
			return !t.server.requiresLogin(t.conn)
		}
		return keys.has(t.key)
	}
	if queue := t.poller.Queue(); queue != "" && t.polling.Load() {
		info.Subscriptions = []plugins.Subscription{{Queue: queue}}
	} else {
		info.PolledQueue = queue
	}
	return info
}

// Close ends the connection's long poll, if one is waiting, and closes the socket.
//
// If the reason is a revoked access key, the socket stays open so that the client gets an error response. This is safe,
// because every later request is authenticated again.
func (t *trackedConn) Close(reason error) {
	if !plugins.CredentialsEnded(reason) {
		_ = frontends.Unwrap(t.conn).Close() // close the raw socket, because closing a TLS connection can block
	}
	t.cancel(reason)
}

// peerAlive reports whether the client is still connected. The core calls it when a long poll has had to wait for
// messages.
//
// As a side effect, peerAlive sets req.waited, because releaseIfUnsent needs to know whether the poll waited.
func (req *request) peerAlive() bool {
	req.waited = true
	// Many long polls may wake at once, and each then needs memory for its response. Pause this poll while the memory
	// budget is exhausted.
	_ = req.reservation.Account.Throttle(req.ctx)
	return frontends.PeerAlive(req.http.Conn())
}

// releaseIfUnsent makes received messages visible again at once if the ReceiveMessage response cannot be sent, because
// the client has disconnected or the write fails.
//
// It covers only the responses that are most likely to be lost: large responses, and responses to long polls that had
// to wait. In other cases, the messages reappear after their visibility timeout.
func (req *request) releaseIfUnsent(queue string) {
	promptAndSmall := !req.waited && req.granted <= maxPooledBufferBytes
	if len(req.deliveries) == 0 || promptAndSmall {
		return
	}
	client := req.client
	queue = strings.Clone(queue)
	held := settlementsOf(req.deliveries, core.SettleRelease)
	release := func() {
		// Ignore errors. If the release fails, the messages still reappear after their visibility timeout.
		_, _ = client.messages.Settle(context.Background(), queue, held, nil)
	}
	if !req.peerAlive() {
		release()
		req.deliveries = req.deliveries[:0]
		req.http.SetConnectionClose()
		return
	}
	if c, ok := req.http.Conn().(*conn); ok {
		c.OnUnsent(release)
	}
}
