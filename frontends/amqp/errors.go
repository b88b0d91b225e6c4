package amqp

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

// errorOverhead is the room that a frame needs beside an error's description.
const errorOverhead = 256

// fail returns an error with the given AMQP condition.
func fail(condition, format string, args ...any) error {
	return &wire.Error{Condition: condition, Description: fmt.Sprintf(format, args...)}
}

func unsupported(feature string) error {
	return fail(wire.NotImplemented, "LeaseMQ does not support %s", feature)
}

// relayError is the failure of a delivery to the anonymous relay, which must name the delivery's tag.
type relayError struct {
	error
	tag []byte
}

func (e relayError) Unwrap() error { return e.error }

// unknownOutcome reports whether a request that failed with err may have taken effect.
func unknownOutcome(err error) bool {
	if destination.Unavailable(err) {
		return true
	}
	return errors.Is(err, core.ErrOutcomeUnknown) && !errors.Is(err, core.ErrRejected)
}

// conditionOf returns the condition that reports err to the client, or "" if the error is unexpected.
func conditionOf(err error) string {
	switch {
	// This case must come first, because an interceptor's rejection can wrap any other error.
	case errors.Is(err, core.ErrRejected):
		return wire.NotAllowed
	case errors.Is(err, core.ErrForbidden), plugins.CredentialsEnded(err):
		return wire.UnauthorizedAccess
	case errmatch.Any(err, destination.ErrNotFound, core.ErrNoQueue):
		return wire.NotFound
	case errors.Is(err, destination.ErrOtherOwner):
		return convert.OtherOwner
	case errors.Is(err, destination.ErrDeleted):
		return wire.ResourceDeleted
	case errmatch.Any(err, destination.ErrInUse, destination.ErrClientIDInUse):
		return wire.ResourceLocked
	case errmatch.Any(err, core.ErrQuota, core.ErrQueueFull, core.ErrDiskFull, core.ErrOverLimit,
		core.ErrTooManyBindings,
		destination.ErrLimit, destination.ErrSlowConsumer, budget.ErrExhausted, plugins.ErrBudgetExhausted):
		return wire.ResourceLimitExceeded
	case errors.Is(err, core.ErrTooLarge):
		return wire.MessageSizeExceeded
	case errors.Is(err, wire.ErrFraming):
		return wire.FramingError
	case errors.Is(err, wire.ErrMalformed):
		return wire.DecodeError
	case errors.Is(err, destination.ErrUnsupported):
		return wire.NotImplemented
	case errmatch.Any(err, destination.ErrInvalid, destination.ErrClientID, core.ErrInvalidName,
		core.ErrInvalidTopic, selector.ErrSyntax,
		core.ErrMissingGroup, core.ErrMissingDedupID, core.ErrInvalidArgument):
		return wire.InvalidField
	case errmatch.Any(err, core.ErrForward, core.ErrNotHeld, core.ErrInvalidConfig, core.ErrDeadLetterQueue,
		core.ErrCrossShard, core.ErrQueueExists, core.ErrReceiptExpired, core.ErrNoMessage, core.ErrNotInFlight,
		core.ErrBadReceipt, core.ErrForeignReceipt):
		return wire.PreconditionFailed
	case errmatch.Any(err, core.ErrShardUnavailable, core.ErrOutcomeUnknown):
		return wire.InternalError
	}
	return ""
}

// errorOf returns the AMQP error that reports err to the client. It logs an oversized message, and logs an unexpected error
// and hides its text. The caller may hold the connection's lock.
func (c *conn) errorOf(err error) wire.Error {
	if err == nil {
		return wire.Error{}
	}
	c.ReportError(err)
	return c.convertError(err)
}

// convertError is like errorOf, but does not count the error, which must not be nil.
func (c *conn) convertError(err error) wire.Error {
	e := wire.Error{Condition: conditionOf(err), Description: err.Error()}
	switch own, ok := errors.AsType[*wire.Error](err); {
	case ok:
		e = *own
	case e.Condition == "":
		c.server.LogError("request failed", err)
		e = wire.Error{Condition: wire.InternalError, Description: "the request failed because of an internal error"}
	case e.Condition == wire.MessageSizeExceeded:
		c.LogTooLarge(err)
	case errors.Is(err, core.ErrMissingGroup):
		e.Description = "a FIFO queue needs a group-id (JMSXGroupID) on every message"
	}
	if relayed, ok := errors.AsType[relayError](err); ok {
		e.Info = wire.Map(wire.Symbol("delivery-tag"), wire.AppendBytes(nil, wire.CodeBinary, relayed.tag))
	}
	text := printable.Escape(e.Description, "")
	e.Description = printable.Truncate(text, c.frameLimit-errorOverhead, "")
	return e
}
