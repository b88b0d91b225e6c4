package sqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	injected "github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/quota"
)

// fault identifies an SQS error type.
type fault uint8

const (
	faultInternal fault = iota
	faultUnavailable
	faultNoQueue
	faultQueueExists
	faultQueueDeletedRecently
	faultInvalidParameter
	faultMissingParameter
	faultInvalidAttributeName
	faultInvalidAttributeValue
	faultInvalidMessageContents
	faultReceiptHandle
	faultNotInFlight
	faultPurgeInProgress
	faultOverLimit
	faultThrottled
	faultNotFound
	faultEmptyBatch
	faultTooManyEntries
	faultIDsNotDistinct
	faultInvalidEntryID
	faultBatchTooLong
	faultEmptyValue
	faultUnsupported
	faultUnknownAction
	faultMissingAction
	faultUnknownPath
	faultMalformed
	faultMalformedQuery
	faultTooLarge
	faultTimeout
	faultHeadersTooLarge
	faultBadHTTP
	faultAccessDenied
	faultUnknownKey
	faultSignature
	faultIncompleteSignature
	faultEnd
)

// faultInfo describes how one type of error appears in an SQS response.
type faultInfo struct {
	code   string // error code in the x-amzn-query-error header, XML errors and batch results
	shape  string // error name in the JSON "__type" field, without the namespace
	status int    // HTTP status
	// general selects the namespace in the JSON "__type" field. If it is true, the namespace is
	// "com.amazon.coral.service#". Otherwise it is "com.amazonaws.sqs#".
	general  bool
	receiver bool // true for server errors, false for client errors
}

// Prefixes of error names. The first two constants appear in the "__type" field of a JSON error. The third is the
// prefix of some older error codes, such as AWS.SimpleQueueService.NonExistentQueue.
const (
	sqsShapes     = "com.amazonaws.sqs#"
	generalShapes = "com.amazon.coral.service#"
	legacyPrefix  = "AWS.SimpleQueueService."
)

// info returns the error code, error name and HTTP status that a client sees for f.
func (f fault) info() faultInfo {
	switch f {
	case faultUnavailable:
		return faultInfo{
			code:     "ServiceUnavailable",
			shape:    "ServiceUnavailableException",
			status:   503,
			general:  true,
			receiver: true,
		}
	case faultNoQueue:
		return faultInfo{code: legacyPrefix + "NonExistentQueue", shape: "QueueDoesNotExist", status: 400}
	case faultQueueExists:
		return faultInfo{code: "QueueAlreadyExists", shape: "QueueNameExists", status: 400}
	case faultQueueDeletedRecently:
		return faultInfo{code: legacyPrefix + "QueueDeletedRecently", shape: "QueueDeletedRecently", status: 400}
	case faultInvalidParameter:
		return faultInfo{
			code:    "InvalidParameterValue",
			shape:   "InvalidParameterValueException",
			status:  400,
			general: true,
		}
	case faultMissingParameter:
		return faultInfo{
			code:    "MissingParameter",
			shape:   "MissingRequiredParameterException",
			status:  400,
			general: true,
		}
	case faultInvalidAttributeName:
		return faultInfo{code: "InvalidAttributeName", shape: "InvalidAttributeName", status: 400}
	case faultInvalidAttributeValue:
		return faultInfo{code: "InvalidAttributeValue", shape: "InvalidAttributeValue", status: 400}
	case faultInvalidMessageContents:
		return faultInfo{code: "InvalidMessageContents", shape: "InvalidMessageContents", status: 400}
	case faultReceiptHandle:
		return faultInfo{code: "ReceiptHandleIsInvalid", shape: "ReceiptHandleIsInvalid", status: 404}
	case faultNotInFlight:
		return faultInfo{code: legacyPrefix + "MessageNotInflight", shape: "MessageNotInflight", status: 400}
	case faultPurgeInProgress:
		return faultInfo{code: legacyPrefix + "PurgeQueueInProgress", shape: "PurgeQueueInProgress", status: 403}
	case faultOverLimit:
		return faultInfo{code: "OverLimit", shape: "OverLimit", status: 403}
	case faultThrottled:
		return faultInfo{code: "RequestThrottled", shape: "RequestThrottled", status: 403}
	case faultNotFound:
		return faultInfo{code: "ResourceNotFoundException", shape: "ResourceNotFoundException", status: 404}
	}
	return f.requestInfo()
}

// requestInfo is a helper for [fault.info]. It describes the errors that concern batches, HTTP and authentication.
func (f fault) requestInfo() faultInfo {
	switch f {
	case faultEmptyBatch:
		return faultInfo{code: legacyPrefix + "EmptyBatchRequest", shape: "EmptyBatchRequest", status: 400}
	case faultTooManyEntries:
		return faultInfo{
			code:   legacyPrefix + "TooManyEntriesInBatchRequest",
			shape:  "TooManyEntriesInBatchRequest",
			status: 400,
		}
	case faultIDsNotDistinct:
		return faultInfo{
			code:   legacyPrefix + "BatchEntryIdsNotDistinct",
			shape:  "BatchEntryIdsNotDistinct",
			status: 400,
		}
	case faultInvalidEntryID:
		return faultInfo{code: legacyPrefix + "InvalidBatchEntryId", shape: "InvalidBatchEntryId", status: 400}
	case faultBatchTooLong:
		return faultInfo{code: legacyPrefix + "BatchRequestTooLong", shape: "BatchRequestTooLong", status: 400}
	case faultEmptyValue: // fails one entry of a batch, never a whole request
		return faultInfo{code: "EmptyValue", shape: "EmptyValue", status: 400}
	case faultUnsupported:
		return faultInfo{code: legacyPrefix + "UnsupportedOperation", shape: "UnsupportedOperation", status: 400}
	case faultUnknownAction:
		return faultInfo{code: "InvalidAction", shape: "UnknownOperationException", status: 400, general: true}
	case faultMissingAction:
		return faultInfo{code: "MissingAction", shape: "MissingActionException", status: 400, general: true}
	case faultUnknownPath:
		return faultInfo{
			code:    "UnknownOperationException",
			shape:   "UnknownOperationException",
			status:  404,
			general: true,
		}
	case faultMalformed:
		return faultInfo{code: "MalformedInput", shape: "SerializationException", status: 400, general: true}
	case faultMalformedQuery:
		return faultInfo{
			code:    "MalformedQueryString",
			shape:   "MalformedQueryStringException",
			status:  400,
			general: true,
		}
	case faultTooLarge:
		return faultInfo{
			code:    "RequestEntityTooLarge",
			shape:   "RequestEntityTooLargeException",
			status:  413,
			general: true,
		}
	case faultTimeout:
		return faultInfo{code: "RequestTimeout", shape: "RequestTimeoutException", status: 408, general: true}
	case faultHeadersTooLarge:
		return faultInfo{
			code:    "RequestHeadersTooLarge",
			shape:   "RequestHeadersTooLargeException",
			status:  431,
			general: true,
		}
	case faultBadHTTP:
		return faultInfo{
			code:    "MalformedHttpRequest",
			shape:   "MalformedHttpRequestException",
			status:  400,
			general: true,
		}
	case faultAccessDenied:
		return faultInfo{code: "AccessDenied", shape: "AccessDeniedException", status: 403, general: true}
	case faultUnknownKey:
		return faultInfo{code: "InvalidClientTokenId", shape: "UnrecognizedClientException", status: 403, general: true}
	case faultSignature:
		return faultInfo{code: "SignatureDoesNotMatch", shape: "InvalidSignatureException", status: 403, general: true}
	case faultIncompleteSignature:
		return faultInfo{code: "IncompleteSignature", shape: "IncompleteSignatureException", status: 400, general: true}
	}
	return faultInfo{code: "InternalFailure", shape: "InternalFailure", status: 500, general: true, receiver: true}
}

// AWS error messages for a missing queue.
const (
	noQueueJSON = "The specified queue does not exist."
	noQueueXML  = "The specified queue does not exist for this wsdl version."
)

const textInternal = "The request could not be processed because of an internal error."

// failure is an error to be returned to the client.
type failure struct {
	fault      fault
	message    string
	retryAfter int   // in seconds; if 0, the default of retryDelay applies
	cause      error // underlying error, for logging
}

// Error returns the error code and message.
func (f *failure) Error() string { return f.fault.info().code + ": " + f.message }

// Unwrap returns the error that caused f.
func (f *failure) Unwrap() error { return f.cause }

// status returns the HTTP status of the response.
func (f *failure) status() int {
	if f.fault == faultOverLimit && f.retryAfter > 0 {
		return fasthttp.StatusServiceUnavailable // SDKs do not retry OverLimit with its usual status
	}
	return f.fault.info().status
}

// retryDelay returns how long the client should wait before it repeats the request, or 0 if waiting does not help.
func (f *failure) retryDelay() time.Duration {
	wait := f.retryAfter
	switch f.fault {
	case faultUnavailable:
		wait = cmp.Or(wait, retrySeconds)
	case faultThrottled, faultTimeout:
		wait = 1
	}
	return time.Duration(wait) * time.Second
}

// The headers that ask a client to wait before a retry. Current AWS SDKs read only the second, and otherwise use up their
// attempts within a quarter of a second.
const (
	retryAfterHeader    = "Retry-After"       // in seconds
	awsRetryAfterHeader = "x-amz-retry-after" // in milliseconds
)

func setRetryDelay(h *fasthttp.ResponseHeader, delay time.Duration) {
	if delay > 0 {
		h.Set(retryAfterHeader, seconds(delay))
		h.Set(awsRetryAfterHeader, strconv.FormatInt(delay.Milliseconds(), 10))
	}
}

// lastingQuota converts an exceeded quota to an error that SDKs do not retry. Use it for changes to queues, whose quotas do
// not free up by themselves.
func lastingQuota(err error) error {
	if errors.Is(err, core.ErrQuota) {
		return &failure{fault: faultOverLimit, message: err.Error(), cause: err}
	}
	return err
}

// maxErrorBytes limits the length of an error message, which may quote request values.
const maxErrorBytes = 2 << 10

func fail(f fault, format string, args ...any) *failure {
	message := format
	if len(args) > 0 {
		message = fmt.Sprintf(format, args...)
	}
	if len(message) > maxErrorBytes {
		message = message[:maxErrorBytes] + "..."
	}
	return &failure{fault: f, message: message}
}

// failTooLarge is like fail for an oversized message or request, whose refusal is logged.
func failTooLarge(f fault, format string, args ...any) *failure {
	refusal := fail(f, format, args...)
	refusal.cause = core.ErrTooLarge
	return refusal
}

// logFailure logs the cause of an internal error, or the refusal of an oversized message or request. It is rate-limited.
func (req *request) logFailure(f *failure) {
	switch {
	case errors.Is(f.cause, injected.ErrInjected): // the core has logged it
	case f.fault == faultInternal && f.cause != nil:
		req.server.failures.LogError(req.server.host.Logger, "request failed",
			"frontend", "sqs", "request_id", req.id(), "error", f.cause)
	case errors.Is(f.cause, core.ErrTooLarge):
		req.server.tooLarge.Warn(req.http.RemoteAddr(), "request_id", req.id(), "reason", f.message)
	}
}

func missing(parameter string) *failure {
	return fail(faultMissingParameter, "The request must contain the parameter %s.", parameter)
}

// invalid returns an InvalidParameterValue error that quotes the value.
func invalid(value text, parameter, reason string) *failure {
	return fail(faultInvalidParameter, "Value %s for parameter %s is invalid. Reason: %s", value, parameter, reason)
}

// invalidParameter returns an InvalidParameterValue error that names the parameter but omits its value. Use it where
// AWS's message also omits the value.
func invalidParameter(name, reason string) error {
	return fail(faultInvalidParameter, "Value for parameter %s is invalid. Reason: %s", name, reason)
}

// coreFault maps a core error to an SQS error.
type coreFault struct {
	err        error
	fault      fault
	message    string // if empty, the core error's text is used
	retryAfter int
}

// retrySeconds is the default delay after a temporary failure. It is the longest that AWS SDKs obey.
const retrySeconds = 5

// coreFaults returns the SQS error for every sentinel error of package core. For receipt handle errors,
// settleFailure provides more specific messages.
func coreFaults() []coreFault {
	return []coreFault{
		{err: core.ErrNoQueue, fault: faultNoQueue, message: noQueueJSON},
		{
			err:     core.ErrQueueExists,
			fault:   faultQueueExists,
			message: "A queue already exists with the same name and different attributes.",
		},
		{
			err:     core.ErrForbidden,
			fault:   faultAccessDenied,
			message: "You do not have permission to perform this action on the queue.",
		},
		{
			err:     core.ErrNoMessage,
			fault:   faultInvalidParameter,
			message: "Message does not exist or is not available for visibility timeout change.",
		},
		{
			err:     core.ErrForeignReceipt,
			fault:   faultReceiptHandle,
			message: "The receipt handle is not valid for this queue.",
		},
		{err: core.ErrBadReceipt, fault: faultReceiptHandle, message: "The input receipt handle is invalid."},
		{err: core.ErrReceiptExpired, fault: faultInvalidParameter, message: "The receipt handle has expired."},
		{err: core.ErrNotInFlight, fault: faultNotInFlight, message: "The message is not in flight."},
		{err: core.ErrNotHeld, fault: faultNotInFlight, message: "The message is not in flight."},
		{err: core.ErrOverLimit, fault: faultOverLimit, message: "Too many messages are in flight."},
		{err: quota.ErrRate, fault: faultThrottled},
		{err: core.ErrQuota, fault: faultOverLimit, retryAfter: retrySeconds}, // but see lastingQuota
		{err: core.ErrQueueFull, fault: faultUnavailable, message: "The queue is full."},
		{err: core.ErrMissingGroup, fault: faultMissingParameter, message: textNoGroup},
		{err: core.ErrMissingDedupID, fault: faultInvalidParameter, message: textNoDedupID},
		{
			err:   core.ErrStoreFull,
			fault: faultUnavailable,
			message: "The store has reached storage.max_size or its memory limit. Sends are rejected, " +
				"but messages can still be received and deleted.",
		},
		{
			err:   core.ErrDiskFull,
			fault: faultUnavailable,
			message: "The node is low on disk space. Sends are rejected, " +
				"but messages can still be received and deleted.",
		},
		{err: core.ErrStopped, fault: faultUnavailable, message: "The node has stopped."},
		{err: core.ErrDraining, fault: faultUnavailable, message: "The node is shutting down."},
		{
			err:        core.ErrNotPrimary,
			fault:      faultUnavailable,
			message:    "The node is not the primary of its cluster.",
			retryAfter: 1,
		},
		{err: core.ErrShardUnavailable, fault: faultUnavailable, retryAfter: 1},
		{err: core.ErrOutcomeUnknown, fault: faultInternal, retryAfter: 1},
		{err: core.ErrCrossShard, fault: faultInvalidParameter},
		{err: core.ErrCorrupt, fault: faultInternal, message: "The stored queue data is corrupt."},
		{
			err:     core.ErrTooLarge,
			fault:   faultInvalidParameter,
			message: "One or more parameters are invalid. Reason: Message is too large.",
		},
		{err: core.ErrInvalidName, fault: faultInvalidParameter, message: textQueueName},
		{err: core.ErrInvalidConfig, fault: faultInvalidAttributeValue},
		{err: core.ErrInvalidArgument, fault: faultInvalidParameter},
		{
			err:   core.ErrMoveActive,
			fault: faultInvalidParameter,
			message: "There is already a task running. " +
				"Only one active task is allowed for a source queue arn at a given time.",
		},
		{err: core.ErrTooManyMoves, fault: faultOverLimit, message: "Too many message move tasks are active."},
		{err: core.ErrNoMove, fault: faultNotFound, message: "Task does not exist."},
		{
			err:     core.ErrMoveTarget,
			fault:   faultNotFound,
			message: "The resource that you specified for the DestinationArn parameter doesn't exist.",
		},
		{err: core.ErrDeadLetterQueue, fault: faultInvalidParameter},
		{err: core.ErrForward, fault: faultInvalidAttributeValue},
		{err: core.ErrRejected, fault: faultInvalidParameter},
		{err: core.ErrNotEmpty, fault: faultInvalidParameter},
		// SQS has no dedicated errors for topics and bindings.
		{err: core.ErrInvalidTopic, fault: faultInvalidParameter},
		{err: core.ErrNoService, fault: faultUnknownAction, message: "SNS is turned off by the setting sns.enabled."},
		{err: core.ErrNoBinding, fault: faultNotFound},
		{err: core.ErrTooManyBindings, fault: faultOverLimit},
		{err: core.ErrNotGranted, fault: faultUnavailable, message: textShortOfMemory},
		// The request was interrupted by shutdown.
		{err: context.Canceled, fault: faultUnavailable, message: "The node is shutting down."},
		{err: context.DeadlineExceeded, fault: faultUnavailable, message: "The request took too long."},
	}
}

// asFailure converts any error to an SQS error.
func asFailure(err error) *failure {
	var f *failure
	if errors.As(err, &f) {
		return f
	}
	if errors.Is(err, errSyntax) {
		return &failure{fault: faultMalformed, message: err.Error(), cause: err}
	}
	if errors.Is(err, core.ErrInterceptorPanic) {
		return fail(faultInternal, textInternal) // omit the cause, because the core already logs panics
	}
	if errors.Is(err, core.ErrCopyRefused) && errors.Is(err, core.ErrQuota) { // as for a full queue, but with the cause
		return &failure{fault: faultUnavailable, message: err.Error(), cause: err}
	}
	for _, c := range coreFaults() {
		if !errors.Is(err, c.err) {
			continue
		}
		message := c.message
		namesLimit := c.err == core.ErrTooLarge && err != c.err // only a wrapped ErrTooLarge does
		if message == "" || namesLimit {
			message = err.Error()
		}
		return &failure{fault: c.fault, message: message, retryAfter: c.retryAfter, cause: err}
	}
	return &failure{fault: faultInternal, message: textInternal, cause: err}
}

// settleFailure converts the error from deleting a message or changing its visibility to an SQS error.
func settleFailure(err error, e *entry) *failure {
	handle := e.handle
	switch {
	case errors.Is(err, core.ErrForeignReceipt):
		return fail(faultReceiptHandle, `The receipt handle "%s" is not valid for this queue.`, handle)
	case errors.Is(err, core.ErrBadReceipt) && len(handle) > 0 && len(handle) <= maxReceiptHandle:
		return fail(faultReceiptHandle, `The input receipt handle "%s" is not a valid receipt handle.`, handle)
	case errors.Is(err, core.ErrReceiptExpired):
		return invalid(handle, "ReceiptHandle", "The receipt handle has expired.")
	case errors.Is(err, core.ErrNoMessage):
		return invalid(handle, "ReceiptHandle",
			"Message does not exist or is not available for visibility timeout change.")
	case errors.Is(err, core.ErrInvalidArgument) && e.visibility.isSet():
		// The core returns this error in two cases: the visibility timeout is out of range, or the message would be in
		// flight for more than 12 hours in total. The frontend has already checked the range, so report the 12-hour
		// limit.
		return invalid(e.visibility.raw, "VisibilityTimeout",
			"Total VisibilityTimeout for the message is beyond the limit [43200 seconds].")
	}
	return asFailure(err)
}
