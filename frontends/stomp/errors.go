package stomp

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/selector"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

// fault is the content of an ERROR frame. The broker always closes the connection after sending one.
type fault struct {
	message   string // short summary, sent in the frame's "message" header
	detail    string // explanation, sent as the frame's body
	version   bool   // add a header that lists the supported versions
	http      bool   // send an HTTP response instead of a frame
	silent    bool   // close the connection without a frame; see push.Conn.Draining
	blameless bool   // the session's unacknowledged messages do not count as failed deliveries
	tooLarge  bool   // log the refusal of an oversized message
	hidden    error  // cause of an internal error, which is logged instead of sent
}

// Error returns the message and the detail.
func (f *fault) Error() string { return f.message + ": " + f.detail }

// withoutContent returns the fault for traces and logs. A body with a NUL byte and no content-length is parsed as further
// frames, so the name of an unknown command can be part of a message.
func (f *fault) withoutContent() error {
	if f.message == "Bad command" || strings.HasSuffix(f.detail, " must not have a body.") {
		return errors.New(f.message)
	}
	return f
}

func fail(message, format string, args ...any) *fault {
	return &fault{message: message, detail: fmt.Sprintf(format, args...)}
}

func missingHeader(command, name string) *fault {
	return fail("Missing header", "%s must have the header '%s'.", command, name)
}

func invalidHeader(name, value, wants string) *fault {
	return fail("Invalid header", "'%s' is '%.100s', but must be %s.", name, value, wants)
}

// coreFault converts a core error to the contents of an ERROR frame. It returns nil if err is nil. The destination
// argument is the destination that the failed request used, for the error text. Pass "" if there is none.
func coreFault(err error, destination string) *fault {
	if err == nil {
		return nil
	}
	var f *fault
	if errors.As(err, &f) {
		return f
	}
	var hidden error
	message := "Server error"
	detail := "The request failed because of an internal error."
	switch {
	// Test for ErrRejected first. An interceptor's rejection can wrap any other error, so it could also match a later
	// case.
	case errors.Is(err, core.ErrRejected):
		message = "Message rejected"
		detail = err.Error()
	case plugins.CredentialsEnded(err):
		message = "Access refused"
		detail = err.Error()
	case errors.Is(err, core.ErrNoQueue):
		message = "not_found"
		detail = "the queue does not exist"
	case errors.Is(err, dest.ErrCannotCreate):
		message = "Access refused"
		detail = dest.ErrCannotCreate.Error()
	case errors.Is(err, core.ErrForbidden):
		message = "Access refused"
		detail = "the user lacks permission for this operation"
	case errors.Is(err, core.ErrCopyRefused) && errors.Is(err, core.ErrQuota): // a share is used up
		message = "Queue is full"
		detail = err.Error()
	case errors.Is(err, core.ErrQuota), errors.Is(err, budget.ErrExhausted):
		message = "Quota exceeded"
		detail = err.Error()
	case errors.Is(err, core.ErrReceiverBehind):
		message = "Queue is full"
		detail = core.ErrReceiverBehind.Error()
	case errors.Is(err, core.ErrQueueFull):
		message = "Queue is full"
		detail = "the queue has reached its size limit"
	case errors.Is(err, core.ErrStoreFull):
		message = "Store is full"
		detail = core.ErrStoreFull.Error() + "; messages are refused until consumers free space"
	case errors.Is(err, core.ErrDiskFull):
		message = "Disk is nearly full"
		detail = "messages are refused until disk space is freed"
	case errors.Is(err, core.ErrTooLarge):
		message = "Message is too large"
		detail = "the message exceeds a size limit: " + textAfter(err, core.ErrTooLarge)
	case errors.Is(err, dest.ErrUnsupported):
		message = "Unsupported header"
		detail = err.Error()
	case errors.Is(err, dest.ErrInUse):
		message = "Durable consumer is in use"
		detail = err.Error()
	case errors.Is(err, dest.ErrLimit):
		message = "Quota exceeded"
		detail = err.Error()
	case errors.Is(err, core.ErrFIFODelay):
		message = "Unsupported header"
		detail = "a FIFO queue cannot delay individual messages; set the queue's delay instead"
	case errors.Is(err, core.ErrMissingGroup):
		message = "Missing header"
		detail = "a FIFO queue needs 'JMSXGroupID' on every message"
	case errors.Is(err, core.ErrMissingDedupID):
		message = "Missing header"
		detail = "the queue needs '_AMQ_DUPL_ID' on every message"
	case errmatch.Any(err, core.ErrInvalidName, core.ErrInvalidTopic, core.ErrInvalidConfig, core.ErrDeadLetterQueue,
		core.ErrQueueExists, dest.ErrInvalid, dest.ErrNotFound):
		message = "Invalid destination"
		detail = err.Error()
	case errors.Is(err, core.ErrForward):
		message = "Missing header"
		detail = "the queue forwards to a topic, but " + textAfter(err, core.ErrForward)
	case errors.Is(err, core.ErrTooManyBindings):
		message = "Too many subscriptions"
		detail = "the queue is bound to too many filters"
	case errors.Is(err, core.ErrOverLimit):
		message = "Too many selectors"
		detail = "the queue's consumers use too many distinct selectors"
	case errmatch.Any(err, core.ErrInvalidArgument, selector.ErrSyntax, dest.ErrClientID):
		message = "Invalid header"
		detail = textAfter(err, core.ErrInvalidArgument)
	case errmatch.Any(err, core.ErrReceiptExpired, core.ErrNoMessage, core.ErrNotInFlight, core.ErrNotHeld,
		core.ErrBadReceipt, core.ErrForeignReceipt):
		message = "Message not found"
		detail = "an acknowledged message is no longer leased to this connection"
	case dest.Unavailable(err):
		return unavailable(err)
	case errors.Is(err, core.ErrCrossShard):
		message = "Not supported across shards"
		detail = textAfter(err, core.ErrCrossShard)
	case errors.Is(err, core.ErrOutcomeUnknown):
		message = "Outcome unknown"
		detail = textAfter(err, core.ErrOutcomeUnknown) + "; connect again and repeat the frames that have no receipt"
	case errors.Is(err, core.ErrShardUnavailable):
		message = "Shard unavailable"
		detail = textAfter(err, core.ErrShardUnavailable) + "; try again later"
	default:
		hidden = err
	}
	if destination != "" {
		detail = fmt.Sprintf("%s (%s)", detail, destination)
	}
	return &fault{
		message:   message,
		detail:    detail,
		blameless: push.ShardLost(err) || errors.Is(err, core.ErrCrossShard),
		tooLarge:  errors.Is(err, core.ErrTooLarge),
		hidden:    hidden,
	}
}

// textAfter returns the text of err without that of the sentinel at its start, which the message header already conveys.
func textAfter(err, sentinel error) string {
	return strings.TrimPrefix(err.Error(), sentinel.Error()+": ")
}

// unavailable returns the fault of a node that has stopped serving. It makes the client reconnect.
func unavailable(reason error) *fault {
	return &fault{message: "Server unavailable", detail: reason.Error(), silent: true}
}

// readFault returns the ERROR to send to the client after reading has failed, or nil if none should be sent.
func readFault(err error) *fault {
	var f *fault
	switch {
	case errors.As(err, &f):
		return f
	case errors.Is(err, frame.ErrTooLarge):
		return &fault{message: "Frame too large", detail: reason(err) + ".", tooLarge: true}
	case errors.Is(err, frame.ErrMalformed):
		return fail("Malformed frame", "%s.", reason(err))
	case errors.Is(err, budget.ErrExhausted):
		return coreFault(err, "")
	case errors.Is(err, plugins.ErrBudgetExhausted):
		return fail("Server busy", "Too many large messages are being received. Try again later.")
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fail("Heart-beat missed", "No data was received within the heart-beat timeout.")
	}
	return nil
}

// reason returns a parse error's text without the leading "malformed frame: " or "frame too large: ".
func reason(err error) string {
	_, text, _ := strings.Cut(err.Error(), ": ")
	return text
}

// appendError appends an ERROR frame.
func appendError(b []byte, v frame.Version, f *fault, receipt string) []byte {
	if f.http {
		return f.appendHTTP(b)
	}
	b = frame.AppendCommand(b, frame.Error)
	b = frame.AppendHeader(b, v, "message", f.message)
	b = frame.AppendHeader(b, v, "content-type", "text/plain")
	if f.version {
		b = append(b, "version:"+versions+"\n"...)
	}
	if receipt != "" {
		b = frame.AppendHeader(b, v, "receipt-id", receipt)
	}
	return frame.AppendBody(b, append([]byte(printable.Escape(f.detail, "")), '\n'))
}
