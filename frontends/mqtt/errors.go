package mqtt

import (
	"context"
	"errors"
	"log/slog"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

var (
	errSuperseded = wire.Errorf(packets.ErrServerUnavailable, "a newer connection uses the client identifier")
	errTakenOver  = wire.Errorf(packets.ErrSessionTakenOver, "another connection took over the client identifier")
)

// ignore returns nil if err matches one of the expected errors, and err otherwise.
func ignore(err error, expected ...error) error {
	if errmatch.Any(err, expected...) {
		return nil
	}
	return err
}

// logError logs a failure of background work, unless err is nil or caused by shutdown.
func logError(log *slog.Logger, msg string, err error) {
	if ignore(err, core.ErrStopped, context.Canceled) != nil {
		log.Error(msg, "error", err)
	}
}

// subscribeReason maps an error to a SUBACK reason code.
func subscribeReason(err error) packets.Code {
	switch {
	case errmatch.Any(err, core.ErrInvalidTopic, core.ErrInvalidName, core.ErrNoQueue):
		return packets.ErrTopicFilterInvalid
	case errmatch.Any(err, core.ErrTooManyBindings, core.ErrOverLimit, core.ErrQuota, core.ErrDiskFull):
		return packets.ErrQuotaExceeded
	case errmatch.Any(err, core.ErrForbidden):
		return packets.ErrNotAuthorized
	case errmatch.Any(err, core.ErrCrossShard, core.ErrInvalidArgument, core.ErrInvalidConfig, core.ErrDeadLetterQueue):
		return packets.ErrImplementationSpecificError
	}
	return packets.ErrUnspecifiedError
}

// reasonOf maps a core error to a reason code for packets other than SUBACK.
func reasonOf(err error) packets.Code {
	switch {
	case errmatch.Any(err, core.ErrRejected, core.ErrCrossShard, core.ErrMissingGroup, core.ErrMissingDedupID,
		core.ErrForward, core.ErrInvalidConfig, core.ErrDeadLetterQueue):
		// MQTT 5 uses this code for a valid packet that the server declines.
		return packets.ErrImplementationSpecificError
	case plugins.CredentialsEnded(err):
		return packets.ErrNotAuthorized
	case errmatch.Any(err, core.ErrInvalidTopic, core.ErrInvalidName):
		return packets.ErrTopicNameInvalid
	case errmatch.Any(err, core.ErrQuota, core.ErrQueueFull, core.ErrDiskFull, core.ErrTooLarge,
		core.ErrInvalidArgument, core.ErrTooManyBindings, core.ErrOverLimit):
		return packets.ErrQuotaExceeded
	case errmatch.Any(err, core.ErrStopped, core.ErrDraining, context.Canceled):
		return packets.ErrServerShuttingDown
	case errmatch.Any(err, core.ErrNotPrimary, core.ErrShardUnavailable, core.ErrOutcomeUnknown):
		return packets.ErrServerUnavailable
	case errmatch.Any(err, core.ErrForbidden):
		return packets.ErrNotAuthorized
	}
	return packets.ErrUnspecifiedError
}

// unavailable reports whether r means that this node can no longer serve clients.
func unavailable(r packets.Code) bool {
	return r == packets.ErrServerShuttingDown || r == packets.ErrServerUnavailable
}

// explained reports whether the client gets the text of err. The text of other errors adds nothing to their reason code,
// or has details that the client must not see.
func explained(err error) bool {
	switch reasonOf(err) {
	case packets.ErrImplementationSpecificError, packets.ErrTopicNameInvalid:
		return true
	case packets.ErrQuotaExceeded:
		return errors.Is(err, core.ErrQuota) || !errmatch.Any(err, core.ErrQueueFull, core.ErrDiskFull)
	}
	return errmatch.Any(err, core.ErrNoQueue, core.ErrInterceptorPanic, core.ErrShardUnavailable, core.ErrOutcomeUnknown)
}

// coreError converts an error from the core into one that can be sent to the client. The text names the failed action.
// If it omits the cause, the log shows that when the connection ends.
func coreError(action string, err error) *wire.Error {
	if explained(err) {
		return wire.Errorf(reasonOf(err), "cannot %s: %v", action, err)
	}
	return &wire.Error{Reason: reasonOf(err), Text: "cannot " + action, Cause: err}
}
