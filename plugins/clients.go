package plugins

import (
	"context"
	"errors"
	"net"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/traffic"
)

// These errors are passed to [Conn.Close] as the reason for a disconnect. The first two are also returned by
// Host.Track, if a connection's credentials are already revoked or expired when it is registered.
var (
	ErrCredentialsRevoked = errors.New("the credentials were removed or changed")
	ErrCredentialsExpired = errors.New("the credentials have expired")
	ErrClosedByOperator   = errors.New("disconnected by an operator")
)

// CredentialsEnded reports whether err is [ErrCredentialsRevoked] or [ErrCredentialsExpired].
func CredentialsEnded(err error) bool {
	return errors.Is(err, ErrCredentialsRevoked) || errors.Is(err, ErrCredentialsExpired)
}

// Conn is a client connection registered with Host.Track. Its methods must be safe for concurrent use, and may be
// called before Track returns.
//
// If a Conn also has the method SetID(uint64), Track calls it with the ID that operators see. Pass that ID to
// [core.Connection.SetID], so that messages in flight name the connection.
type Conn interface {
	Info() ConnInfo
	// Close disconnects the client and must not block. It tells the client the reason, if the protocol allows that.
	Close(reason error)
}

// ConnInfo describes a connection's current state.
type ConnInfo struct {
	Principal        core.Principal // from core.Client.Principal; must not change while the connection is tracked
	ClientID, Remote string
	ID               string // identifies the connection in advisories; generated if empty
	Subscriptions    []Subscription
	Unacked          int    // messages that were delivered but not yet acknowledged
	Version          string // of the protocol, such as "3.1.1"; optional
	// Polls is set if deliveries do not belong to the connection, as in SQS, so that Unacked is unknown.
	Polls bool
	// PolledQueue is the queue of a recent receive request that has ended. Operators see the connection as its consumer.
	PolledQueue string
	// Socket is the accepted connection, or a wrapper with a NetConn method. If it is set, operators see the connection's
	// traffic and TLS state, and can trace its login and disconnect.
	Socket net.Conn
	// Traffic holds the counts of a connection that has no Socket. It must not change while the connection is tracked.
	Traffic *traffic.Counters
}

// Subscription describes a subscription or a waiting receive request.
type Subscription struct {
	Topic    string // topic filter; empty if the client consumes a queue directly
	Queue    string // queue that the messages are delivered from
	Prefetch int    // limit on unacknowledged messages; 0 if none applies
	// AdaptivePrefetch reports that the broker has chosen Prefetch, and that the queue's prefetch setting would replace it.
	AdaptivePrefetch bool
	// Unacked counts the subscription's unacknowledged messages. Several subscriptions may share one stream of
	// deliveries, as in an MQTT session. In that case, the first subscription reports the count for all of them.
	Unacked     int
	AckedAt     int64 // time of the last acknowledgement in Unix milliseconds; 0 if there has been none
	AtLimit     bool  // the subscription gets no more messages until it acknowledges some or asks for more
	Stalled     bool  // the client is not reading the messages that have already been sent
	NeedsMemory bool  // the subscription's next message waits for memory that other deliveries hold
	// LastError says why a delivery has last failed, and when, for a consumer that the broker itself calls. The monitor role
	// can read it.
	LastError string
	// Description holds the ID and the options that advisories show. It is optional, and its Queue and Topic are ignored.
	Description event.Consumer
}

// ErrNoSession is returned by [SessionManager.DeleteSession] for an unknown ID.
var ErrNoSession = errors.New("the session does not exist")

// A SessionManager is a [Frontend] that keeps state for disconnected clients, such as persistent sessions or durable
// subscriptions. Its methods let operators list and delete that state. They work only while Serve is running, and
// otherwise return core.ErrNotPrimary.
type SessionManager interface {
	// Sessions calls visit for each session whose ID sorts after the given one, in order, until visit returns false.
	Sessions(ctx context.Context, after string, visit func(Session) bool) error
	// DeleteSession disconnects the session's client and deletes the session with its messages.
	DeleteSession(ctx context.Context, id string) error
}

// Session describes a persistent session or a durable subscription.
type Session struct {
	// ID is the name of the queue that holds the session's messages, even if that queue does not exist yet. It starts
	// with one of the frontend's reserved prefixes; see [QueueReserver].
	ID             string
	User, ClientID string
	Connected      bool
	Expires        int64 // Unix milliseconds; 0 while connected, or if the session never expires
	// Topics lists the topic filters that the session subscribes to. Leave out the filters that are bindings of the
	// session's queue, because the admin API adds those itself.
	Topics []string
	// QoS0Topics lists the MQTT topic filters that have QoS 0, and so collect no messages while the session is offline. The
	// rule for Topics applies here too.
	QoS0Topics []string
}
