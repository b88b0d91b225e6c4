package core

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/selector"
)

// Principal identifies a connected client.
type Principal struct {
	Name     string // user name or access key ID; empty if anonymous
	ClientID string // MQTT client identifier
	// Broker is set if the principal is the broker itself or its operator. The ACL does not apply to such a principal.
	Broker  bool
	FromJWT bool // the name comes from a JSON Web Token

	Groups   []string // groups that the authenticator assigned to the user
	Protocol string   // name of the frontend that the client uses
	Remote   net.Addr // the client's address, or nil if there is no connection
	Expires  int64    // when the credential expires, in Unix milliseconds; 0 means never
	// Valid reports whether the credential used to log in is still in effect. It returns false once the credential has
	// been removed or changed. It must be cheap and safe for concurrent use. A nil function means always valid.
	Valid func() bool
}

// Client performs operations on behalf of one authenticated or anonymous user, its Principal. It is safe for concurrent
// use.
//
// Frontends reach the engine only through a Client, so they cannot skip authorization, limits or interceptors.
type Client struct {
	engine    *Engine
	principal Principal
	cached    atomic.Pointer[cachedRights]
}

// Principal returns the identity that the client acts for.
func (c *Client) Principal() Principal { return c.principal }

// ReceiveOptions controls which messages are received and how they are leased.
type ReceiveOptions struct {
	Max        int           // maximum number of messages; at least 1
	MaxBytes   int64         // limit on total size, or 0 for none; the first message is returned even if it is larger
	Visibility time.Duration // visibility timeout; negative uses the queue's default
	Wait       time.Duration // how long to wait for the first message; negative uses the queue's ReceiveWait
	// Alive, if set, reports whether the client is still connected. A receive that had to wait calls Alive before it
	// leases any message. If Alive returns false, the receive fails with context.Canceled, and the message goes to the
	// next waiting receive.
	Alive func() bool
	// Watch, if set, replaces waiting with a callback: the receive ignores Wait and returns at once. If it found no
	// message, the Watch's callback runs later, when a message may have become available. Do not pass the Watch to
	// another receive until its callback has run.
	Watch *Watch
	// MoreCredit applies to a receive with a Watch. It means that the consumer has room for more than Max messages. The
	// queue then still counts the consumer as ready after this receive has returned Max messages. Being ready matters
	// for messages with TTLImmediate, which are delivered only if a consumer is ready when they arrive.
	MoreCredit bool
	// Grant, if set, lets the caller end the receive early, for example when the caller has no room for more messages.
	// The receive calls Grant before it takes each message, with engine locks held. The argument is the message's size,
	// or 0 if the size is unknown. Grant returns false to refuse the message.
	//
	// The first message of a receive is a special case. If Owner is set and Grant refuses that message, the receive
	// fails with context.Canceled. If Owner is nil, the receive returns the first message even if Grant refuses it.
	Grant func(bytes int64) bool
	// AttemptID makes a FIFO receive idempotent: a retry within 5 minutes gets the same messages and
	// receipts.
	AttemptID string
	// Owner, if set, ties the leases to a session, so they have no visibility timeout.
	Owner *Owner
	// Selector, if set, restricts the receive to matching messages. A FIFO group is skipped while its first message
	// does not match.
	//
	// A queue supports 1,024 different selectors at a time. A receive that would exceed this limit fails with
	// ErrOverLimit.
	Selector *selector.Selector
	// Consumer, if set, makes a standard queue keep delivering each message group to the same consumer.
	Consumer *Consumer

	client *Client // set by Receive, so that a long poll can check the ACL again
}

// SettleAction is the outcome that a consumer chooses for a delivery.
type SettleAction uint8

// Settle actions.
const (
	SettleDelete     SettleAction = iota // acknowledge; the message is never delivered again
	SettleExtend                         // set the visibility timeout to Delay from now; 0 ends the lease
	SettleRelease                        // requeue at the original position after Delay, without counting a failure
	SettleReject                         // count a failure and apply the queue's redelivery policy
	SettleDeadLetter                     // move to the dead-letter queue, or drop if none is configured
)

// Settlement applies an action to one delivery.
type Settlement struct {
	Handle  string  // receipt in text form
	Receipt Receipt // used if Handle is empty
	Action  SettleAction
	// Delay depends on the action. For SettleExtend, it is the new visibility timeout. For an action that requeues the
	// message, it is the time until the message is ready again. With SettleReject, the delay from the queue's
	// redelivery policy takes precedence.
	Delay time.Duration
}

// PeekPos is a pagination cursor for Peek. The zero value starts at the oldest message.
type PeekPos struct {
	Place Place
	Seq   Seq
}

// Peeked is a message returned by Peek.
type Peeked struct {
	Stored
	State    MessageState // zero if never received
	Place    Place
	InFlight bool // leased, or released with a delay that has not elapsed
	// Receipt lets the caller delete the message without receiving it first. FIFO queues are an exception: they accept
	// the receipt only while the message is in flight. For a message in a memory queue, Receipt is the zero value.
	Receipt Receipt
	// Expired is set if the message has expired but has not been removed yet. Hide such messages from consumers.
	Expired bool
}
