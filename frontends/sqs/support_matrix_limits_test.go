package sqs

func docQueueLimits() []docRow {
	boundary := func(feature, aws, name string) docRow {
		return docRow{feature, aws, "", []string{"limit/" + name + "/*"}}
	}
	return []docRow{
		boundary("queue name", "1 to 80 of `[A-Za-z0-9_-]`", "queue name"),
		boundary("FIFO queue name", "as for a standard queue; `.fifo` counts toward the length", "FIFO queue name"),
		boundary("DelaySeconds of a queue", "0 to 900", "DelaySeconds"),
		boundary("MessageRetentionPeriod, bounds", "60 to 1,209,600", "MessageRetentionPeriod"),
		boundary("VisibilityTimeout of a queue", "0 to 43,200", "VisibilityTimeout"),
		boundary("ReceiveMessageWaitTimeSeconds, bounds", "0 to 20", "ReceiveMessageWaitTimeSeconds"),
		boundary("MaximumMessageSize, bounds", "1,024 to 1,048,576", "MaximumMessageSize"),
		boundary("KmsDataKeyReusePeriodSeconds, bounds", "60 to 86,400", "KmsDataKeyReusePeriodSeconds"),
		boundary("maxReceiveCount", "1 to 1,000", "maxReceiveCount"),
		boundary("source ARNs of RedriveAllowPolicy", "10", "sources of RedriveAllowPolicy"),
		{"Policy", "8,192 bytes, 20 statements of 7 actions, 10 conditions and 50 principals", "", []string{"TestPoliciesAreBounded", "limit/policy/*"}},
		boundary("tags of a queue", "50", "tags"),
		{"key of a tag", unknown, "1 to 128 characters", []string{"limit/tag key/*"}},
		{"value of a tag", unknown, "0 to 256 characters", []string{"limit/tag value/*"}},
		boundary("label of a permission", "80", "label"),
		boundary("actions of a permission", "7", "actions of a permission"),
		boundary("MaxResults of ListQueues", "1 to 1,000", "ListQueues MaxResults"),
		boundary("MaxResults of ListMessageMoveTasks", "1 to 10", "ListMessageMoveTasks MaxResults"),
		boundary("rate of a move task", "500", "rate of a move"),
		boundary("active move tasks", "100", "active moves"),
		{"messages in flight", "about 120,000; at the limit, a short poll returns OverLimit and a long poll returns no messages", "120,000, with the same responses as AWS", []string{"TestInFlightLimit", "error/too many in flight"}},
	}
}

func docMessageLimits() []docRow {
	boundary := func(feature, aws, name string) docRow {
		return docRow{feature, aws, "", []string{"limit/" + name + "/*"}}
	}
	return []docRow{
		boundary("body", "1 character to 1,048,576 bytes", "body"),
		boundary("body and attributes together", "1,048,576 bytes", "body with attributes"),
		boundary("MaximumMessageSize of the queue", "applies to each batch entry separately", "MaximumMessageSize of the queue"),
		{"entries of a batch", "1 to 10", "", []string{"limit/batch entries/*", "error/SendMessageBatch/11 entries", "error/SendMessageBatch/empty"}},
		boundary("bytes of a batch", "1,048,576", "batch bytes"),
		{"id of a batch entry", "1 to 80 of `[A-Za-z0-9_-]`, distinct", "", []string{"limit/batch id/*", "error/SendMessageBatch/id of 81", "error/SendMessageBatch/bad id", "error/SendMessageBatch/equal ids"}},
		boundary("characters of a body", "the characters allowed in XML 1.0", "characters"),
		boundary("message attributes", "10", "attributes"),
		boundary("name of an attribute", "256 letters, digits, `_`, `.`, `-`", "attribute name"),
		boundary("reserved names of attributes", "`AWS.`, `Amazon.`, case-insensitive", "reserved attribute name"),
		boundary("dots in the name of an attribute", "no leading, trailing or consecutive dots", "dots in an attribute name"),
		boundary("letters in the name of an attribute", "any Unicode letter", "characters in an attribute name"),
		{"type of an attribute", "String, Number or Binary, with an optional label; maximum length 256", "", []string{"limit/attribute type/*", "limit/length of an attribute type/*"}},
		{"value of an attribute", "not empty", "", []string{"error/empty value of a message attribute"}},
		boundary("value of a Number", "up to 38 digits; at most 10^126", "number"),
		boundary("DelaySeconds of a message", "0 to 900", "DelaySeconds of a message"),
		{"group, deduplication and attempt ids", "1 to 128 letters, digits, punctuation", "", []string{"limit/MessageGroupId/*", "limit/MessageDeduplicationId/*", "limit/ReceiveRequestAttemptId/*"}},
		boundary("MaxNumberOfMessages", "1 to 10", "MaxNumberOfMessages"),
		boundary("WaitTimeSeconds", "0 to 20", "WaitTimeSeconds"),
		{"VisibilityTimeout of a request", "0 to 43,200", "", []string{"limit/VisibilityTimeout of a receive/*", "limit/VisibilityTimeout of a change/*"}},
		boundary("total visibility timeout", "43,200 s from the receive", "12 hours in total"),
		boundary("receipt handle", "1,024", "receipt handle"),
	}
}

// docRelaxed returns the rows of docs/reference/sqs.md that describe the sqs.validation setting. That setting decides
// whether clients must wait 60 seconds before purging a queue again or recreating a deleted queue.
func docRelaxed() []docRow {
	return []docRow{
		{"60 s between purges, `sqs.validation: aws`", "yes", "", []string{"error/second purge in 60 s"}},
		{"60 s from deletion to creation, `sqs.validation: aws`", "yes", "", []string{"error/deleted within 60 s"}},
		{"60 s waits after a purge or deletion, `sqs.validation: relaxed`", "not applicable", "no waits", []string{"limit/relaxed/*"}},
	}
}

func docErrors() []docRow {
	const old = "`AWS.SimpleQueueService."
	row := func(code, aws string, tests ...string) docRow { return docRow{code, aws, "", tests} }
	return []docRow{
		{old + "NonExistentQueue`", "400: unknown, absent or empty QueueUrl", "", []string{"error/unknown queue", "error/QueueUrl absent", "error/QueueUrl empty"}},
		row("`QueueAlreadyExists`", "400", "error/name taken"),
		row(old+"QueueDeletedRecently`", "400", "error/deleted within 60 s"),
		row("`InvalidParameterValue`", "400", "error/MessageDeduplicationId on standard", "limit/MaxNumberOfMessages/11"),
		row("`MissingParameter`", "400", "error/missing/*"),
		row("`InvalidAttributeName`", "400", "error/attribute name"),
		row("`InvalidAttributeValue`", "400", "error/attribute value"),
		row("`InvalidMessageContents`", "400", "error/bad characters"),
		{"`ReceiptHandleIsInvalid`", "404", "", []string{"error/malformed handle/*"}},
		{old + "MessageNotInflight`", "400; sources disagree on when it is returned", "not returned in practice: a visibility change after the timeout succeeds", []string{"error/not in flight", "feature/change after expiry hides again"}},
		row(old+"PurgeQueueInProgress`", "403", "error/second purge in 60 s"),
		row("`RequestThrottled`", "403", "error/publish rate"),
		row("`OverLimit`", "403, or 503 for a quota that frees up by itself", "TestTemporaryRefusalsAskForADelay", "error/too many in flight", "TestInFlightLimit", "limit/actions of a permission/8"),
		row(old+"EmptyBatchRequest`", "400", "error/SendMessageBatch/empty", "error/DeleteMessageBatch/empty", "error/ChangeMessageVisibilityBatch/empty"),
		row(old+"TooManyEntriesInBatchRequest`", "400", "error/SendMessageBatch/11 entries", "error/DeleteMessageBatch/11 entries", "error/ChangeMessageVisibilityBatch/11 entries"),
		row(old+"BatchEntryIdsNotDistinct`", "400", "error/SendMessageBatch/equal ids", "error/DeleteMessageBatch/equal ids", "error/ChangeMessageVisibilityBatch/equal ids"),
		row(old+"InvalidBatchEntryId`", "400", "error/SendMessageBatch/bad id", "error/DeleteMessageBatch/bad id", "error/ChangeMessageVisibilityBatch/bad id"),
		row("`EmptyValue`", "200: reported for a batch entry, never for the whole request", "error/SendMessageBatch/body missing"),
		row(old+"BatchRequestTooLong`", "400", "limit/batch bytes/1 MiB and 1"),
		row(old+"UnsupportedOperation`", "400", "error/StringListValues", "error/BinaryListValues"),
		row("`ResourceNotFoundException`", "404", "error/unknown move source", "error/unknown move destination", "error/move task"),
		{"`InvalidAction`", "400", "", []string{"error/unknown action", "error/no target", "error/target without a service"}},
		row("`MalformedInput`", "400", "error/broken JSON", "error/no JSON object", "error/too many parameters"),
		{"`AccessDenied`", "403", "", []string{"TestSignatureVerification"}},
		{"`InvalidClientTokenId`", "403", "", []string{"TestSignatureVerification"}},
		{"`SignatureDoesNotMatch`", "403", "", []string{"TestSignatureVerification"}},
		{"`IncompleteSignature`", "400", "", []string{"TestSignatureVerification"}},
		row("`UnknownOperationException`", "404 in XML: a GET without an action", "error/GET without action", "error/other method"),
	}
}

// docOwnErrors returns table rows for the errors that LeaseMQ returns but AWS's SQS reference does not list.
func docOwnErrors() []docRow {
	row := func(code, ours string, tests ...string) docRow {
		return docRow{code, unknown, ours, tests}
	}
	return []docRow{
		row("`MissingAction`", "400: form without an action", "error/no action"),
		row("`MalformedQueryString`", "400: malformed form", "error/broken form"),
		row("`RequestEntityTooLarge`", "413: a body over 8 MiB", "error/http/1 GB announced"),
		row("`RequestTimeout`", "408: header not received in 10 s, or body in 30 s", "error/http/body timeout", "error/http/header timeout"),
		row("`RequestHeadersTooLarge`", "431: a header over 16 KiB", "error/http/long header"),
		row("`MalformedHttpRequest`", "400", "error/http/garbage", "error/http/broken chunks"),
		row("`ServiceUnavailable`", "503 if the disk or queue is full, or the node is shutting down or has stopped", "error/disk full", "error/queue full", "error/node drains", "error/node stopped"),
		row("`InternalFailure`", "500: the cause is in the log", "error/unreadable data", "error/unknown error"),
	}
}
