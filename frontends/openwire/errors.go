package openwire

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

// The Java classes of the exceptions that the broker sends. Jakarta clients translate the package javax.jms.
const (
	classJMS                = "javax.jms.JMSException"
	classIllegalState       = "javax.jms.IllegalStateException"
	classInvalidClientID    = "javax.jms.InvalidClientIDException"
	classInvalidDestination = "javax.jms.InvalidDestinationException"
	classInvalidSelector    = "javax.jms.InvalidSelectorException"
	classMessageFormat      = "javax.jms.MessageFormatException"
	classResourceAllocation = "javax.jms.ResourceAllocationException"
	classRolledBack         = "javax.jms.TransactionRolledBackException"
	classXA                 = "javax.transaction.xa.XAException"
	// Clients convert classSecurity to JMSSecurityException. After a login, it also makes a failover client give up.
	classSecurity = "java.lang.SecurityException"
)

// exception is an error with the Java class that the client must throw.
type exception wire.Exception

// Error returns the exception's message.
func (e *exception) Error() string { return e.Message }

func throw(class, format string, args ...any) error {
	return &exception{Class: class, Message: fmt.Sprintf(format, args...)}
}

// networkConnectors is the feature that another ActiveMQ broker asks for when it connects.
const networkConnectors = "network connectors; configure a bridge in LeaseMQ instead"

func unsupported(feature string) error {
	return throw(classJMS, "LeaseMQ does not support %s", feature)
}

// exceptionOf is like server.exceptionOf, but also logs the refusal of an oversized message.
func (c *conn) exceptionOf(err error) wire.Exception {
	if errmatch.Any(err, core.ErrTooLarge, wire.ErrTooLarge) {
		c.LogTooLarge(err)
	}
	return c.server.exceptionOf(err)
}

// exceptionOf returns the exception that reports err to the client. It logs an unexpected error and hides its text.
func (s *server) exceptionOf(err error) wire.Exception {
	var e *exception
	class := classJMS
	switch {
	case errors.As(err, &e):
		class = e.Class
		err = e
		// This case must come first, because an interceptor's rejection can wrap any other error.
	case errors.Is(err, core.ErrRejected):
	case errors.Is(err, core.ErrForbidden), plugins.CredentialsEnded(err):
		class = classSecurity
	case errmatch.Any(err, destination.ErrClientID, destination.ErrClientIDInUse):
		class = classInvalidClientID
	case errmatch.Any(err, destination.ErrInvalid, destination.ErrNotFound, core.ErrNoQueue,
		core.ErrInvalidName, core.ErrInvalidTopic):
		class = classInvalidDestination
	case errmatch.Any(err, core.ErrQuota, core.ErrQueueFull, core.ErrDiskFull, core.ErrOverLimit,
		core.ErrTooManyBindings,
		destination.ErrLimit, destination.ErrSlowConsumer, budget.ErrExhausted, plugins.ErrBudgetExhausted):
		class = classResourceAllocation
	case errors.Is(err, selector.ErrSyntax):
		class = classInvalidSelector
	case errors.Is(err, core.ErrMissingGroup):
		return wire.Exception{Class: classMessageFormat, Message: "a FIFO queue needs JMSXGroupID on every message"}
	case errmatch.Any(err, core.ErrTooLarge, core.ErrMissingDedupID, core.ErrForward, core.ErrInvalidArgument):
		class = classMessageFormat
	case errmatch.Any(err, destination.ErrInUse, destination.ErrDeleted, core.ErrNotHeld,
		core.ErrInvalidConfig, core.ErrDeadLetterQueue, core.ErrQueueExists,
		destination.ErrUnsupported, wire.ErrMalformed, wire.ErrTooLarge):
	case errmatch.Any(err, core.ErrReceiptExpired, core.ErrNoMessage, core.ErrNotInFlight,
		core.ErrBadReceipt, core.ErrForeignReceipt):
	case errmatch.Any(err, core.ErrCrossShard, core.ErrShardUnavailable, core.ErrOutcomeUnknown):
	default:
		s.LogError("command failed", err)
		return wire.Exception{Class: classJMS, Message: "the request failed because of an internal error"}
	}
	return wire.Exception{Class: class, Message: printable.Escape(err.Error(), "")}
}
