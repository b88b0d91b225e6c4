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
	// Alive, if set, reports whether the client is still connected. After waiting, a receive calls Alive before leasing
	// any message. If the client is gone, the receive fails with context.Canceled and the next waiter gets the message.
	Alive func() bool
	// Watch, if set, makes the receive return at once, ignoring Wait. If no message was ready, the Watch fires later,
	// when a message may have become available. Do not reuse the Watch before it fires.
	Watch *Watch
	// MoreCredit means that a consumer with a Watch can accept more than Max messages, so the queue should still count
	// the consumer as ready after delivering Max. This matters for messages with TTLImmediate, which are delivered only
	// if a consumer is ready when they arrive.
	MoreCredit bool
	// Grant, if set, lets the caller end the receive early, for example when the caller has no room for more messages.
	// The receive calls Grant before it takes each message, with engine locks held. The argument is the message's size,
	// or 0 if the size is unknown. Grant returns false to refuse the message.
	//
	// If Grant refuses the very first message, a receive with an Owner fails with context.Canceled. A receive without
	// an Owner gets that message anyway.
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
	// Delay is the new visibility timeout for SettleExtend, or the time until the message is requeued. For
	// SettleReject, the queue's redelivery policy overrides it.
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
	// Receipt lets the caller delete the message without receiving it. On a FIFO queue, this works only while the
	// message is in flight. Receipt is zero for memory queues.
	Receipt Receipt
	// Expired is set if the message has expired but has not been removed yet. Hide such messages from consumers.
	Expired bool
}
