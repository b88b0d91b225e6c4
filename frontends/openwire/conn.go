package openwire

import (
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

// Limits before login.
const (
	maxLoginFrame = 64 << 10
	// maxLoginCommands keeps an anonymous peer from filling the write buffer with responses. Keep-alives do not count.
	maxLoginCommands = 8
)

// shutdownWait bounds the wait for a client to close its socket after ShutdownInfo.
const shutdownWait = time.Second

// errorWait is the least time between a ConnectionError and closing the socket. A Java client passes the error to its
// ExceptionListener in two steps, so the EOFException of an immediate close would get there first.
const errorWait = 100 * time.Millisecond

// localID identifies a consumer or producer within its connection.
type localID struct{ session, value int64 }

// conn is an OpenWire connection. It implements [push.Handler].
type conn struct {
	*push.Conn
	server *server

	// Set during negotiation and login.
	version       int  // 0 until the client has sent WireFormatInfo
	namedHost     bool // the client's WireFormatInfo had a host; see initialBrokerID
	id            wire.ConnectionID
	clientID      string
	loginName     string // the user name that the client sent
	faultTolerant bool   // the client replays unanswered sends after reconnecting
	destinations  *destination.Conn

	// pinned is set once the client has used a feature that makes rebalancing unsafe; see pinsConnection.
	pinned atomic.Bool

	branches map[*branch]struct{} // the XA branches that the connection has joined; see branchTable

	// Used only by the goroutine that reads the client's commands.
	reader     *wire.Reader
	loggedIn   bool
	producers  map[localID]struct{} // only those that expect a ProducerAck
	txs        map[int64]*transaction
	usesXA     bool // the client has begun an XA transaction since its login
	getsSingly bool // a consumer has started with one message of a FIFO group at a time
	replay     replayDetector
	lastTarget cachedTarget
	reserve    func(int) error // the method value c.reserveMemory, created once
	reserved   int             // bytes that reserveMemory has charged for the current message

	// Guarded by the connection's lock. Only the reader modifies the first four, so it may read them without the lock.
	session       *session // of the latest login
	loggedOut     bool     // see logout
	consumers     map[localID]*consumer
	advisories    map[localID]*advisoryConsumer
	advisoryBytes int   // size of the advisories written since the last flush
	keptBytes     int64 // size of the messages in all consumers' keptLists; guarded by the lock
	keepAlive     keepAlive
	topology      clientTopology
	errorAt       time.Time // when the latest ConnectionError was written
	// clean is true if the connection was ended on purpose. Its unacknowledged messages then do not count as failed
	// deliveries.
	clean bool
}

func (s *server) newHandler(base *push.Conn) push.Handler {
	c := &conn{Conn: base, server: s, consumers: make(map[localID]*consumer)}
	c.OnFlush = c.flushed
	c.reserve = c.reserveMemory
	c.reader = wire.NewReader(c, wire.Limits{FrameBytes: maxLoginFrame, BeforeLogin: true})
	c.reader.OnResize(c.ResizeReadBuffer)
	c.reader.SetPool(&s.readBuffers)
	return c
}

// Serve executes commands until the connection ends.
func (c *conn) Serve() error {
	if err := c.negotiate(); err != nil {
		return err
	}
	for early := 0; c.Wait(c.Requests.HasCapacity) && c.Context().Err() == nil; {
		cmd, err := c.reader.Read()
		if cmd == nil {
			return err
		}
		if !c.loggedIn && cmd.Type() != wire.TypeKeepAliveInfo {
			early++
			if early > maxLoginCommands {
				return fmt.Errorf("%w: more than %d commands before login", wire.ErrMalformed, maxLoginCommands)
			}
		}
		c.replay.observe(cmd, len(c.consumers) > 0)
		switch cmd := cmd.(type) {
		case *wire.ShutdownInfo:
			c.Activity().SetCause(activity.ErrClientLeft)
			c.Lock()
			c.clean = true
			c.Unlock()
			// Let the client close first. Otherwise a failover client can log a transport failure and try to reconnect.
			_, _ = c.ReadBy(make([]byte, 1), time.Now().Add(shutdownWait))
			return nil
		case *wire.KeepAliveInfo:
			c.answerKeepAlive(cmd)
		case *wire.ConnectionInfo:
			err := c.login(cmd)
			c.respond(cmd.Header, err)
			if !c.loggedIn {
				c.Activity().SetCause(err)
				return nil
			}
		default:
			c.handle(cmd, err)
		}
	}
	return nil
}

// handle runs a command that needs a login. The error is the reader's if it has skipped the command.
func (c *conn) handle(cmd wire.Command, skipped error) {
	if c.loggedOut {
		c.respond(*cmd.Head(), resultAfterLogout(cmd))
		return
	}
	if c.server.config.RebalanceClusterClients && pinsConnection(cmd) {
		c.pinned.Store(true)
	}
	switch cmd := cmd.(type) {
	case *wire.Message:
		c.send(cmd, skipped)
	case *wire.MessageAck:
		c.acknowledge(cmd)
	case *wire.TransactionInfo:
		c.transact(cmd)
	default:
		c.respond(*cmd.Head(), c.execute(cmd))
	}
}

// execute runs a command whose result is known as soon as execute returns.
func (c *conn) execute(cmd wire.Command) error {
	switch cmd := cmd.(type) {
	case *wire.SessionInfo, *wire.ConnectionControl, *wire.FlushCommand:
		return nil
	case *wire.ProducerInfo:
		return c.addProducer(cmd)
	case *wire.ConsumerInfo:
		return c.addConsumer(cmd)
	case *wire.ConsumerControl:
		c.setPrefetch(cmd)
		return nil
	case *wire.MessagePull:
		c.pull(cmd)
		return nil
	case *wire.RemoveInfo:
		return c.remove(cmd)
	case *wire.RemoveSubscriptionInfo:
		return c.destinations.DeleteDurable(cmd.SubscriptionName)
	case *wire.DestinationInfo:
		return c.changeDestination(cmd)
	case *wire.BrokerInfo:
		return unsupported(networkConnectors)
	case *wire.ControlCommand:
		return unsupported("control commands; use the admin API")
	}
	return throw(classJMS, "a client must not send the OpenWire command of type %d here", cmd.Type())
}

// remove closes a producer or a consumer, or all those of a session or of the connection.
func (c *conn) remove(cmd *wire.RemoveInfo) error {
	covers := func(localID) bool { return true }
	switch id := cmd.ObjectID.(type) {
	case wire.ProducerID:
		c.removeProducer(localID{id.SessionID, id.Value})
		return nil
	case wire.ConsumerID:
		return c.removeConsumer(localID{id.SessionID, id.Value}, cmd.LastDeliveredSequenceID)
	case wire.SessionID:
		covers = func(l localID) bool { return l.session == id.Value }
	case wire.ConnectionID:
		c.rollbackAll()
		defer c.logout()
		defer crash.Guard()
	default:
		return throw(classJMS, "RemoveInfo names no object")
	}
	var err error
	for id := range c.producers {
		if covers(id) {
			c.removeProducer(id)
		}
	}
	for id := range c.advisories {
		if covers(id) {
			c.removeAdvisoryConsumer(id)
		}
	}
	for id := range c.consumers {
		if covers(id) {
			err = errors.Join(err, c.removeConsumer(id, cmd.LastDeliveredSequenceID))
		}
	}
	return err
}

// Read supplies the command reader with bytes from the socket. After login, each call restarts the inactivity timeout.
func (c *conn) Read(p []byte) (int, error) {
	if !c.loggedIn {
		return c.Conn.Read(p)
	}
	return c.ReadBy(p, c.keepAlive.readDeadline(time.Now()))
}

// Finish runs when the connection ends. It responds to the commands that were already read, and then requeues the
// unacknowledged messages and frees the client ID.
func (c *conn) Finish(err error) {
	c.Lock()
	for _, k := range c.consumers {
		k.source.StopLocked()
		k.endPullLocked()
	}
	c.Unlock()
	c.awaitCommits()
	if !errmatch.Any(err, wire.ErrMalformed, wire.ErrTooLarge, budget.ErrExhausted, plugins.ErrBudgetExhausted) &&
		!errors.As(err, new(*exception)) {
		err = nil // the socket failed, so there is nobody to tell
	}
	c.Lock()
	c.clean = c.clean || c.Draining()
	c.endLocked(err)
	c.keepAlive.timer.Stop()
	closeAt := c.errorAt.Add(errorWait)
	c.Unlock()
	defer func() { time.Sleep(time.Until(closeAt)) }()
	c.reader.Close()
	c.WaitConsumers()
	if c.loggedOut {
		return
	}
	if c.Owner != nil {
		c.rollbackAll()
		for _, k := range c.consumers {
			k.deleteKept(nil) // these messages were delivered, so they must not count as discarded
		}
		c.releaseLeases()
	}
	if c.destinations != nil {
		c.destinations.Release()
	}
}

// releaseLeases returns the unacknowledged messages to their queues.
//
// An unexpected disconnect may mean that a message crashed the client. The likely cause is each consumer's oldest
// unacknowledged message, so only that message counts as a failed delivery.
func (c *conn) releaseLeases() {
	failed := make(map[core.MessageKey]bool)
	c.Lock()
	for _, k := range c.consumers {
		if all := k.unacked.all; k.leased && !c.clean && len(all) > 0 {
			failed[all[0].receipt.Key()] = true
		}
	}
	clear(c.consumers)
	c.Unlock()
	if err := c.Owner.Release(func(k core.MessageKey) bool { return failed[k] }); err != nil {
		c.server.LogError("releasing a session failed", err)
	}
}

// Info implements [plugins.Conn].
func (c *conn) Info() plugins.ConnInfo {
	c.Lock()
	defer c.Unlock()
	info := plugins.ConnInfo{
		Principal: c.Client.Principal(),
		ID:        string(c.id),
		ClientID:  c.clientID,
		Remote:    c.Socket.RemoteAddr().String(),
	}
	info.Socket = c.Socket
	info.Version = strconv.Itoa(int(c.version))
	for _, k := range c.consumers {
		s := plugins.Subscription{
			Topic:       k.subscription.Filter,
			Queue:       k.subscription.Queue,
			Prefetch:    k.prefetch,
			Description: k.subscription.Description,
		}
		if k.leased {
			s.Unacked = len(k.unacked.all)
		}
		k.source.DescribeLocked(&s)
		info.Subscriptions = append(info.Subscriptions, s)
		info.Unacked += s.Unacked
	}
	return info
}

// Close implements [plugins.Conn].
func (c *conn) Close(reason error) {
	c.Lock()
	defer c.Unlock()
	c.closeLocked(reason)
}

func (c *conn) closeLocked(reason error) {
	c.Activity().SetCause(reason)
	switch {
	case errors.Is(reason, destination.ErrReplaced):
		reason = nil
	case errors.Is(reason, destination.ErrSlowConsumer): // reported as it is
	case !plugins.CredentialsEnded(reason) && !errors.Is(reason, budget.ErrExhausted) && !push.ShardLost(reason):
		reason = throw(classJMS, "the broker closed the connection: %v", reason)
	}
	c.clean = true
	c.HurryLocked()
	c.endLocked(reason)
}
