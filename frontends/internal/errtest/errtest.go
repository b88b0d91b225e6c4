// Package errtest classifies the core's errors, so that each frontend can test how it reports them. The package's own test
// fails if the core has an error that is not classified.
package errtest

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
)

// Mistakes returns the errors whose text tells the client what to correct. Every protocol must pass that text on.
func Mistakes() []error {
	return []error{
		core.ErrInvalidArgument, core.ErrInvalidTopic, core.ErrInvalidConfig, core.ErrNoShard,
		core.ErrDeadLetterQueue, core.ErrForward, core.ErrTooLarge, core.ErrCrossShard,
		core.ErrRejected, core.ErrSuperseded,
	}
}

// Refusals returns Mistakes and the other errors with which the core refuses to publish, subscribe or receive. No protocol may
// report them as internal errors, but it may use its own words.
func Refusals() []error {
	return append(Mistakes(),
		core.ErrNoQueue, core.ErrInvalidName, core.ErrMissingGroup, core.ErrMissingDedupID,
		core.ErrFIFODelay, core.ErrForbidden, core.ErrQueueFull, core.ErrCopyRefused,
		core.ErrDiskFull, core.ErrStoreFull, core.ErrQuota, core.ErrOverLimit,
		core.ErrTooManyBindings, core.ErrReceiverBehind, message.ErrSelectorWork)
}

// Settlements returns the errors with which the core refuses an acknowledgement.
func Settlements() []error {
	return []error{
		core.ErrNoMessage, core.ErrBadReceipt, core.ErrForeignReceipt, core.ErrReceiptExpired,
		core.ErrNotInFlight, core.ErrNotHeld,
	}
}

// Requests returns all the errors that the SQS and REST APIs must recognize. Other protocols have no operation that fails with
// the additional ones, or respond by closing the connection.
func Requests() []error {
	return slices.Concat(Refusals(), Settlements(), []error{
		core.ErrQueueExists, core.ErrNotEmpty, core.ErrMoveActive, core.ErrTooManyMoves,
		core.ErrNoMove, core.ErrMoveTarget, core.ErrNoBinding, core.ErrNoService,
		core.ErrNotGranted, core.ErrLeaseNotGranted, core.ErrStopped, core.ErrDraining,
		core.ErrNotPrimary, core.ErrShardUnavailable, core.ErrOutcomeUnknown, core.ErrCorrupt,
	})
}

// Detail is the text that WithDetail adds.
const Detail = "the value 7 exceeds 6"

// WithDetail wraps err as the core does when it gives a reason.
func WithDetail(err error) error { return fmt.Errorf("%w: %s", err, Detail) }
