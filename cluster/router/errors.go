package router

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/errmatch"
)

// ErrState marks an operation that a shard's current state does not allow.
var ErrState = errors.New("invalid shard state")

func unavailable(shard int) error {
	return fmt.Errorf("%w: shard %d cannot be reached", core.ErrShardUnavailable, shard)
}

// sentinels lists the errors that keep their identity across a link. Their texts identify them.
func sentinels() []error {
	return []error{
		core.ErrNoQueue, core.ErrQueueExists, core.ErrNoMessage, core.ErrBadReceipt, core.ErrForeignReceipt,
		core.ErrReceiptExpired, core.ErrNotInFlight, core.ErrNotHeld, core.ErrOverLimit, core.ErrQueueFull,
		core.ErrMissingGroup, core.ErrMissingDedupID, core.ErrDiskFull, core.ErrStoreFull, core.ErrCorrupt, core.ErrTooLarge,
		core.ErrInvalidName, core.ErrInvalidConfig, core.ErrInvalidArgument, core.ErrFIFODelay, core.ErrMoveActive,
		core.ErrTooManyMoves, core.ErrNoMove, core.ErrMoveTarget, core.ErrInvalidTopic, core.ErrNoBinding,
		core.ErrTooManyBindings, core.ErrRoute, core.ErrForbidden, core.ErrQuota, core.ErrDeadLetterQueue, core.ErrRejected,
		core.ErrShardUnavailable, core.ErrOutcomeUnknown, core.ErrCrossShard, core.ErrNoShard, quota.ErrRate,
		budget.ErrExhausted, ErrState,
		core.ErrClaimed,
	}
}

// wireError is the form of an error that crosses a link.
type wireError struct {
	Text      string
	Sentinels []string
	Copy      bool // the error matches core.ErrCopyRefused, which has no text of its own
}

// encodeError converts an error of the serving shard. If the shard is stopping, the result wraps the given error
// instead, because the original would tell the client that the node it is connected to has stopped.
func encodeError(shard int, err, ifStopping error) *wireError {
	if err == nil {
		return nil
	}
	if errmatch.Any(err, core.ErrStopped, core.ErrNotPrimary, core.ErrDraining, context.Canceled, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: the primary of shard %d is stopping", ifStopping, shard)
	}
	w := &wireError{Text: err.Error(), Copy: errors.Is(err, core.ErrCopyRefused)}
	for _, sentinel := range sentinels() {
		if errors.Is(err, sentinel) {
			w.Sentinels = append(w.Sentinels, sentinel.Error())
		}
	}
	return w
}

// decode returns the error that w describes. A sentinel that was not wrapped is returned as it is.
func (w *wireError) decode() error {
	if w == nil {
		return nil
	}
	e := &remoteError{text: w.Text}
	if w.Copy {
		e.causes = append(e.causes, core.ErrCopyRefused)
	}
	for _, sentinel := range sentinels() {
		if !slices.Contains(w.Sentinels, sentinel.Error()) {
			continue
		}
		if w.Text == sentinel.Error() && !w.Copy {
			return sentinel
		}
		e.causes = append(e.causes, sentinel)
	}
	return e
}

// remoteError is an error that another shard has returned.
type remoteError struct {
	text   string
	causes []error
}

func (e *remoteError) Error() string   { return e.text }
func (e *remoteError) Unwrap() []error { return e.causes }
