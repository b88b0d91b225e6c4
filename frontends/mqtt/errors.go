package mqtt

import (
	"context"
	"log/slog"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

var (
	errClientIDOwned = wire.Errorf(wire.NotAuthorized, "client identifier belongs to another user")
	errSuperseded    = wire.Errorf(wire.ServerUnavailable, "a newer connection uses the client identifier")
	errTakenOver     = wire.Errorf(wire.SessionTakenOver, "another connection took over the client identifier")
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
func subscribeReason(err error) wire.Reason {
	switch {
	case errmatch.Any(err, core.ErrInvalidTopic, core.ErrInvalidName, core.ErrNoQueue):
		return wire.BadFilter
	case errmatch.Any(err, core.ErrTooManyBindings, core.ErrOverLimit, core.ErrQuota):
		return wire.QuotaExceeded
	case errmatch.Any(err, core.ErrForbidden):
		return wire.NotAuthorized
	case errmatch.Any(err, core.ErrCrossShard):
		return wire.ImplementationError
	}
	return wire.Unspecified
}

// reasonOf maps a core error to a reason code for packets other than SUBACK.
func reasonOf(err error) wire.Reason {
	switch {
	case errmatch.Any(err, core.ErrRejected, core.ErrCrossShard):
		return wire.ImplementationError // MQTT 5 uses this code for a valid packet that the server declines
	case plugins.CredentialsEnded(err):
		return wire.NotAuthorized
	case errmatch.Any(err, core.ErrInvalidTopic):
		return wire.BadTopic
	case errmatch.Any(err, core.ErrQuota, core.ErrQueueFull, core.ErrDiskFull, core.ErrTooLarge, core.ErrInvalidArgument):
		return wire.QuotaExceeded
	case errmatch.Any(err, core.ErrStopped, core.ErrDraining, context.Canceled):
		return wire.ServerShuttingDown
	case errmatch.Any(err, core.ErrNotPrimary, core.ErrShardUnavailable, core.ErrOutcomeUnknown):
		return wire.ServerUnavailable
	case errmatch.Any(err, core.ErrForbidden):
		return wire.NotAuthorized
	}
	return wire.Unspecified
}

// unavailable reports whether r means that this node can no longer serve clients.
func unavailable(r wire.Reason) bool {
	return r == wire.ServerShuttingDown || r == wire.ServerUnavailable
}

// coreError converts an error from the core into one that can be sent to the client. The text names the failed action
// but hides internal details.
func coreError(action string, err error) *wire.Error {
	if errmatch.Any(err, core.ErrQuota, core.ErrCrossShard, core.ErrShardUnavailable, core.ErrOutcomeUnknown) {
		return wire.Errorf(reasonOf(err), "cannot %s: %v", action, err)
	}
	return wire.Errorf(reasonOf(err), "cannot %s", action)
}
