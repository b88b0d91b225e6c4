package plugins

import (
	"context"
	"errors"

	"github.com/leasemq/broker/core"
)

// ErrNoReset means that the node is not standalone, and therefore cannot be reset.
var ErrNoReset = errors.New("a broker in a cluster or with storage.shared cannot be reset")

// A Resetter returns a node to its declared state between tests. Both methods fail with [core.ErrForbidden] unless the principal
// may administer the whole node. A frontend may offer them only in development mode.
type Resetter interface {
	// Reset ends the term, restores the baseline, applies the configuration and starts the next term.
	Reset(context.Context, core.Principal) error
	// SaveBaseline makes the current state the one that Reset restores. The first baseline is empty.
	SaveBaseline(context.Context, core.Principal) error
}

// A Pauser is a [Frontend] whose connections hold no state, and stay open during a reset. Its Serve call then continues into the
// next term. All other frontends are stopped and started again.
type Pauser interface {
	// PauseRequests ends the running requests and holds back new ones.
	PauseRequests()
	// ResumeRequests serves the waiting and future requests with b. If the reset fails, Serve is stopped instead.
	ResumeRequests(b Broker)
}
