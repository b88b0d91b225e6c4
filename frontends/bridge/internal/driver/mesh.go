package driver

import (
	"context"
	"errors"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
)

// ErrGone means that the remote has no temporary destination of the name, or has deleted it.
var ErrGone = errors.New("the temporary destination no longer exists")

// MeshConn is a [Conn] that can serve a network of JMS brokers.
type MeshConn interface {
	// Site returns the remote's name of itself. It is empty unless the remote is a LeaseMQ broker that has links.
	Site() string
	// ReportsDemand reports whether the remote supports Demand.
	ReportsDemand() bool
	// Demand returns the demand on the remote's queues with the prefix, with the fields Queue, Selector and At.
	Demand(ctx context.Context, prefix string) ([]core.Demand, error)
	// HasTemporaries reports whether the remote knows the addresses of temporary destinations. Any other could take one for
	// the name of an ordinary queue.
	HasTemporaries() bool
	// ReplySender returns a sender to a temporary destination of the remote, and the user who created that destination, if the
	// remote names one. The error, or the one passed to fail, may wrap ErrGone.
	ReplySender(ctx context.Context, to destination.Name, fail func(error)) (_ Sender, owner string, _ error)
	// ReplyReceiver makes a LeaseMQ remote keep a destination.StandIn for a local destination until the receiver is closed. It
	// ignores the options Address, Selector and Background. The error may wrap destination.ErrInUse or destination.ErrOtherOwner.
	ReplyReceiver(ctx context.Context, from destination.Name, owner string,
		o ReceiverOptions, fail func(error)) (Receiver, error)
}
