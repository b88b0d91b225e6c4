package stomp

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// maxLoginBody is the largest frame body accepted before login. CONNECT needs no body. The limit is above zero so that
// a client that starts with SEND gets "Not connected" instead of a size error.
const maxLoginBody = 1 << 10

func frameLimits(maxBody int) frame.Limits {
	return frame.Limits{CommandBytes: 32, HeaderBytes: 64 << 10, Headers: 128, BodyBytes: maxBody}
}

// conn is a STOMP connection. It implements [push.Handler].
type conn struct {
	*push.Conn
	server *server
	// background tracks the goroutines that clean up after an ended subscription. They make the subscription's sticky
	// message groups and exclusive access available to other consumers.
	background sync.WaitGroup

	// failed is set as soon as a frame has failed, although its ERROR may still be waiting behind earlier replies. Later
	// frames are not executed, so that no message overtakes a refused one.
	failed atomic.Bool
	// autoAcking is set while conn.flushed passes written ack:auto messages to the core.
	autoAcking atomic.Bool

	// Set during login and constant afterwards.
	version  frame.Version
	loggedIn bool
	user     string // empty if anonymous
	// sender is the only value that the client may put in a SEND's user-id header. It is the user name. For an
	// anonymous client, it is the value of the login header.
	sender      string
	clientID    string
	dest        *dest.Conn    // nil until the client has authenticated
	session     string        // unique ID of this connection
	readTimeout time.Duration // 0 if the client sends no heart-beats

	// Used only by the goroutine that reads the client's frames.
	reader       *frame.Reader
	txs          map[string]*transaction
	firstBytes   []byte                 // start of the input, used to detect other protocols
	destinations map[string]destination // cache of parsed destination headers
	temps        map[string]string      // maps temporary destination names to random IDs; see conn.token
	cacheBytes   int                    // memory of the destinations cache
	attrs        []core.Attribute       // scratch space for SEND
	target       [1]dest.Target         // scratch space for a SEND with one destination

	// Guarded by the connection's lock.
	replies   push.Replies[reply]
	heartBeat heartBeat
	// clean is true if the session was ended on purpose: by DISCONNECT, by shutdown or by a call to Close. Its
	// unacknowledged messages then do not count as failed deliveries.
	clean bool
	subs  map[string]*subscription // active subscriptions, indexed by subscription.key
	// byNumber finds a subscription by the number in an [ackID]. Unlike subs, it keeps a subscription after
	// UNSUBSCRIBE, for as long as the subscription has unacknowledged messages.
	byNumber    map[uint64]*subscription
	subCount    uint64 // number assigned to the newest subscription
	autoPending int    // ack:auto messages not yet written to the socket
}

func (s *server) newHandler(base *push.Conn) push.Handler {
	c := &conn{
		Conn:     base,
		server:   s,
		subs:     make(map[string]*subscription),
		byNumber: make(map[uint64]*subscription),
		txs:      make(map[string]*transaction),
	}
	c.OnFlush = c.flushed
	c.reader = frame.NewReader(c, frameLimits(maxLoginBody))
	c.reader.OnResize(c.ResizeReadBuffer)
	c.reader.SetPool(&s.readBuffers)
	return c
}

// Serve executes frames until the connection ends.
func (c *conn) Serve() error {
	for c.Wait(c.Requests.HasCapacity) && c.Context().Err() == nil {
		f, err := c.reader.Read()
		if c.failed.Load() {
			break
		}
		if err != nil {
			if !c.loggedIn && errors.Is(err, os.ErrDeadlineExceeded) {
				return fail("Login timeout", "No CONNECT frame was received in time.")
			}
			return err
		}
		if !c.loggedIn {
			if err := c.login(f); err != nil {
				return err
			}
		} else if bad := c.handle(f); bad != nil {
			c.completeReply(c.reserveReply(reply{receipt: f.Get("receipt")}), bad)
			break
		} else if f.Command != frame.Ack || f.Get("receipt") != "" {
			c.CommitAcks() // replies are sent in order, so this frame's may be waiting for an earlier ACK
		}
	}
	return nil
}

// Read supplies the frame parser with bytes from the socket.
//
// After login, each call restarts the heart-beat timeout. Time that the server spends between reads therefore does not
// count toward the timeout.
func (c *conn) Read(p []byte) (int, error) {
	if !c.loggedIn {
		n, err := c.Conn.Read(p)
		if bad := c.sniff(p[:n]); bad != nil {
			return 0, bad
		}
		return n, err
	}
	var deadline time.Time
	if c.readTimeout > 0 {
		deadline = time.Now().Add(c.readTimeout)
	}
	return c.ReadBy(p, deadline)
}

// Finish runs when the connection ends. It replies to the frames that were already read and reports err to the client.
// It then requeues the unacknowledged messages and frees the client-id.
func (c *conn) Finish(err error) {
	if text := plaintextError(err); text != nil {
		if raw := frontends.Unwrap(c.Socket); raw.SetWriteDeadline(time.Now().Add(time.Second)) == nil {
			_, _ = raw.Write(text) // best effort
		}
	}
	c.Lock()
	last := reply{fault: readFault(err), last: true}
	if c.Draining() {
		c.clean = true
		last.fault = unavailable(core.ErrDraining)
	}
	c.replyLocked(last)
	c.WaitLocked(c.StoppedLocked)
	c.Unlock()
	c.reader.Close()
	c.WaitConsumers()
	c.Lock()
	// Wait until the write buffer has been flushed. An ack:auto message is deleted from its queue only after it is
	// written to the socket, so any such message that is still buffered would be requeued.
	c.WaitFlushedLocked()
	c.heartBeat.timer.Stop()
	c.Unlock()
	c.background.Wait()
	if c.Owner != nil {
		c.release()
	}
	if c.dest != nil {
		c.dest.Release()
	}
}

// endFor ends the connection for one of the reasons listed at [dest.ConnOptions].
func (c *conn) endFor(reason error) {
	if push.ShardLost(reason) {
		c.Close(reason)
		return
	}
	var f *fault
	if slow, ok := errors.AsType[*dest.SlowConsumerError](reason); ok {
		f = fail("Slow consumer", "Messages for '%.200s' arrived faster than the client consumed them.",
			slow.Destination)
	} else if errors.Is(reason, dest.ErrDeleted) {
		f = fail("Queue was deleted", "An operator deleted the durable subscription.")
	}
	c.Lock()
	defer c.Unlock()
	c.HurryLocked()
	c.endLocked(f, "")
}

// release aborts the open transactions and returns unacknowledged messages to their queues.
//
// An unexpected disconnect may mean that a message crashed the client. The likely cause is the oldest message that was
// sent but not acknowledged, so release counts a failed delivery for that message on each subscription. Later messages
// are not blamed, because the client had probably only prefetched them.
func (c *conn) release() {
	c.Lock()
	for _, tx := range c.txs {
		tx.End()
	}
	failed := make(map[core.MessageKey]bool)
	c.dest.UncountTemporaries(len(c.temps))
	for _, s := range c.byNumber {
		s.ReleaseQuota() // the client may already be reconnecting
		if d := s.unacked.oldest(); d != nil && !c.clean && d.end <= c.FlushedLocked() {
			failed[d.receipt.Key()] = true
		}
	}
	all := c.byNumber
	c.subs = nil
	c.byNumber = nil
	c.txs = nil
	c.Unlock()
	if err := c.Owner.Release(func(k core.MessageKey) bool { return failed[k] }); err != nil {
		c.server.LogError("releasing a session failed", err)
	}
	// Let other consumers take over this connection's message groups, including those of detached subscriptions. This
	// must come after the unacknowledged messages are requeued, or those consumers could get newer messages first.
	for _, s := range all {
		s.HandOver()
	}
}

// flushed runs after each write to the socket. It deletes the written ack:auto messages from their queues, because in
// that mode, writing a message counts as acknowledging it.
func (c *conn) flushed() {
	c.Lock()
	c.heartBeat.restart(c.Conn)
	written := c.takeAutoAckedLocked()
	if len(written) > 0 {
		c.autoAcking.Store(true)
		defer c.autoAcking.Store(false)
	}
	c.Unlock()
	for _, w := range written {
		c.Settle(w.queue, w.batch)
	}
}

// Info implements [plugins.Conn].
func (c *conn) Info() plugins.ConnInfo {
	c.Lock()
	defer c.Unlock()
	info := plugins.ConnInfo{
		Principal: c.Client.Principal(),
		ID:        c.dest.ID(),
		ClientID:  c.clientID,
		Remote:    c.Socket.RemoteAddr().String(),
		Socket:    c.Socket,
		Version:   c.version.String(),
	}
	for _, s := range c.subs {
		sub := plugins.Subscription{
			Topic:       s.Filter,
			Queue:       s.Queue,
			Unacked:     s.unacked.len(),
			Description: s.Description,
		}
		if s.mode != ackAuto {
			sub.Prefetch = s.maxMessages
		}
		s.consumer.DescribeLocked(&sub)
		info.Subscriptions = append(info.Subscriptions, sub)
	}
	for _, s := range c.byNumber {
		info.Unacked += s.unacked.len()
	}
	return info
}

// Close implements [plugins.Conn].
func (c *conn) Close(reason error) {
	f := fail("Connection closed", "%v", reason)
	c.Lock()
	defer c.Unlock()
	if plugins.CredentialsEnded(reason) || errors.Is(reason, budget.ErrExhausted) || push.ShardLost(reason) {
		f = c.sessionFaultLocked(reason)
	}
	c.clean = true // the broker is closing the connection, so unacknowledged messages do not count as failures
	c.HurryLocked()
	c.endLocked(f, "")
}

// sessionFaultLocked converts a core error that ends the session, but does not come from a particular frame. If a shard
// is lost, only a client with unfinished frames is told, because they may have failed.
func (c *conn) sessionFaultLocked(err error) *fault {
	f := coreFault(err, "")
	if push.ShardLost(err) && c.replies.Len() == 0 {
		f.silent = true
	}
	return f
}
