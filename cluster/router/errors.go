package router

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/internal/errmatch"
)

// ErrState marks an operation that a shard's current state does not allow.
var ErrState = errors.New("invalid shard state")

func unavailable(shard int) error {
	return fmt.Errorf("%w: no response from shard %d", core.ErrShardUnavailable, shard)
}

// sentinels lists the errors that keep their identity across a link, indexed by the number that stands for them there.
// A number must never be changed or reused, and 0 is not a number.
var sentinels = []error{
	1:  core.ErrNoQueue,
	2:  core.ErrQueueExists,
	3:  core.ErrNoMessage,
	4:  core.ErrBadReceipt,
	5:  core.ErrForeignReceipt,
	6:  core.ErrReceiptExpired,
	7:  core.ErrNotInFlight,
	8:  core.ErrNotHeld,
	9:  core.ErrOverLimit,
	10: core.ErrQueueFull,
	11: core.ErrCopyRefused,
	12: core.ErrMissingGroup,
	13: core.ErrMissingDedupID,
	14: core.ErrDiskFull,
	15: core.ErrStoreFull,
	16: core.ErrCorrupt,
	17: core.ErrTooLarge,
	18: core.ErrInvalidName,
	19: core.ErrInvalidConfig,
	20: core.ErrInvalidArgument,
	21: core.ErrFIFODelay,
	22: core.ErrMoveActive,
	23: core.ErrTooManyMoves,
	24: core.ErrNoMove,
	25: core.ErrMoveTarget,
	26: core.ErrInvalidTopic,
	27: core.ErrNoBinding,
	28: core.ErrTooManyBindings,
	29: core.ErrForward,
	30: core.ErrForbidden,
	31: core.ErrQuota,
	32: core.ErrDeadLetterQueue,
	33: core.ErrRejected,
	34: core.ErrInterceptorPanic,
	35: core.ErrShardUnavailable,
	36: core.ErrOutcomeUnknown,
	37: core.ErrCrossShard,
	38: core.ErrNoShard,
	39: claim.ErrClaimed,
	40: claim.ErrNoClaim,
	41: quota.ErrRate,
	42: budget.ErrExhausted,
	43: selector.ErrSyntax,
	44: match.ErrTopic,
	45: match.ErrFilter,
	46: ErrState,
	47: message.ErrSelectorWork,
	48: core.ErrNoService,
	49: core.ErrClocksDisagree,
	50: core.ErrSuperseded,
	51: core.ErrNotBridge,
	52: message.ErrInvalidPath,
	53: message.ErrInvalidCarried,
	54: message.ErrEncoding,
	55: core.ErrNotEmpty,
	56: activity.ErrClientLeft,
	57: core.ErrInUse,
	58: core.ErrNotGranted,
	59: core.ErrLeaseNotGranted,
	60: core.ErrReceiverBehind,
	61: core.ErrUpgradePending,
	62: core.ErrNoHistory,
	63: core.ErrNoSchedule,
	64: budget.ErrSpaceShare,
	65: budget.ErrMemoryShare,
	66: core.ErrNoControls,
	67: core.ErrNotInMemory,
	68: fault.ErrInjected,
}

// wireError is the form of an error that crosses a link.
type wireError struct {
	Text    string
	Matches []int // numbers of the sentinels that the error matches
	Equals  int   // number of the sentinel that the error is; 0 if the error only wraps sentinels
	Message int   // core.InterceptError.Index plus 1; 0 for other errors
}

// encodeError converts an error of the serving shard. If the shard is stopping, the result wraps the given error
// instead, because the original would tell the client that the node it is connected to has stopped.
func encodeError(shard int, err, ifStopping error) *wireError {
	if err == nil {
		return nil
	}
	if errmatch.Any(err, core.ErrStopped, core.ErrNotPrimary, core.ErrDraining, context.Canceled,
		context.DeadlineExceeded) {
		err = fmt.Errorf("%w: the primary of shard %d is stopping", ifStopping, shard)
	}
	w := &wireError{Text: err.Error()}
	if rejected, ok := errors.AsType[*core.InterceptError](err); ok {
		w.Message = rejected.Index + 1
	}
	for number, sentinel := range sentinels {
		if errors.Is(err, sentinel) {
			w.Matches = append(w.Matches, number)
		}
		if err == sentinel {
			w.Equals = number
		}
	}
	return w
}

// decode returns the error that w describes. A sentinel that was not wrapped is returned as it is. Numbers that this
// version does not know are ignored.
func (w *wireError) decode() error {
	if w == nil {
		return nil
	}
	var causes []error
	for number, sentinel := range sentinels {
		if sentinel == nil || !slices.Contains(w.Matches, number) {
			continue
		}
		if number == w.Equals {
			return sentinel
		}
		causes = append(causes, sentinel)
	}
	err := &remoteError{text: w.Text, causes: causes}
	if w.Message > 0 {
		return &core.InterceptError{Index: w.Message - 1, Err: err}
	}
	return err
}

// remoteError is an error that another shard has returned.
type remoteError struct {
	text   string
	causes []error
}

func (e *remoteError) Error() string   { return e.text }
func (e *remoteError) Unwrap() []error { return e.causes }
