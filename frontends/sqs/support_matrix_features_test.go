package sqs

import "slices"

const docHead = `# SQS compatibility

<!-- This page is generated: go test ./frontends/sqs -run Reference -update -->

These tables show how LeaseMQ handles each SQS action, attribute, limit and error. Every row is tested. To get started,
see the [SQS guide](../build/sqs.md).

Where AWS is known to differ, its behavior follows in parentheses. That comes from its documentation, public
recordings and user reports.
`

// docSections returns the tables of docs/reference/sqs.md.
func docSections() []docSection {
	return []docSection{
		{"Actions", "", docActions()},
		{"Queue attributes", "All values are strings. Attributes are writable unless noted. Defaults are in parentheses.", docAttributes()},
		{"Messages", "", docMessages()},
		{"Visibility and receipt handles", "", docVisibility()},
		{"FIFO queues", "", docFIFO()},
		{"Fair queues", "", docFair()},
		{"Dead-letter queues", "", docDeadLetters()},
		{"Message move tasks", "", docMoves()},
		{"Limits", "", slices.Concat(docQueueLimits(), docMessageLimits(), docRelaxed())},
		{"Errors", "These codes appear in `x-amzn-query-error` and in XML responses. boto3 reports them for both protocols.", slices.Concat(docErrors(), docOwnErrors())},
		{"Protocols", "", docProtocols()},
		{"Queue URLs", "", docURLs()},
		{"Signatures", "", docSignatures()},
		{"Operation", "", docOperation()},
	}
}

func docActions() []docRow {
	var rows []docRow
	for _, a := range actions {
		rows = append(rows, docRow{feature: a.name, aws: "yes", tests: []string{"action/" + a.name}})
	}
	return append(
		rows,
		docRow{"ListQueues and ListDeadLetterSourceQueues in pages", "NextToken is returned only if the request has MaxResults", "", []string{"action/ListQueues in pages", "transcript dead_letter_sources"}},
		docRow{"CreateQueue for an existing queue", "200 if the request's attributes and tags match the queue's", "", []string{"regression/created again with equal attributes", "error/name taken", "error/name taken with other tags", "error/name taken with another policy", "feature/policy with other labels is the same"}},
		docRow{"messages removed by a purge", "visible, delayed and in flight", "", []string{"feature/purge removes all messages"}},
	)
}

func docAttributes() []docRow {
	aws := map[string]string{
		attrPolicy: "JSON, enforced", attrVisibility: "0 to 43,200 (30)", attrMaxMessageSize: "1,024 to 1,048,576 (1,048,576)", attrRetention: "60 to 1,209,600 (345,600)",
		attrMessages: "read only, approximate", attrNotVisible: "read only, approximate", attrDelayed: "read only, approximate",
		attrCreated: "read only, epoch seconds", attrModified: "read only, epoch seconds", attrARN: "read only", attrDelay: "0 to 900 (0)", attrWait: "0 to 20 (0)",
		attrRedrive: "canonical JSON, with maxReceiveCount as a number", attrFIFOQueue: "set only at creation; FIFO only", attrContentDedup: "FIFO only", attrKMSKey: "a KMS key",
		attrKMSReuse: "60 to 86,400", attrDedupScope: "`queue` or `messageGroup`, FIFO only", attrThroughput: "`perQueue` or `perMessageGroupId`, FIFO only",
		attrRedriveAllow: "allowAll, denyAll, byQueue", attrManagedEncryption: "true, or false with a KMS key",
		attrPublishTopic: "no",
	}
	ours := map[string]string{
		attrPolicy: "stored and returned; [only `aws:SecureTransport` is evaluated](../build/sqs.md#queue-and-topic-policies)", attrKMSKey: "stored and returned, **encrypts nothing**", attrKMSReuse: "stored and returned", attrManagedEncryption: "false unless a client sets it; **encrypts nothing**",
		attrMessages: "read only, exact", attrNotVisible: "read only, exact", attrDelayed: "read only, exact", attrThroughput: "stored and returned: rates are not limited",
		attrPublishTopic: "**extension**: forwards sends to a topic, whose name [can include attribute values](../reference/configuration.md#forwarding-rules)",
	}
	more := map[string][]string{attrPolicy: {"feature/policy is not enforced without keys", "TestPoliciesAreBounded"}, attrKMSKey: {"feature/encryption is echoed"}, attrRedriveAllow: {"feature/RedriveAllowPolicy is enforced"}, attrRetention: {"feature/retention"}, attrDelay: {"feature/delay of the queue"}, attrPublishTopic: {"transcript publish_topic"}}
	var rows []docRow
	for _, name := range attributeList {
		r := docRow{feature: name, aws: aws[name], ours: ours[name], tests: append([]string{"setting/" + name}, more[name]...)}
		rows = append(rows, r)
	}
	return append(
		rows,
		docRow{"requesting `All` attributes of a new queue", "12 attributes, or 16 for a FIFO queue", "", []string{"setting/All", "setting/All of FIFO"}},
		docRow{"attributes not requested or not set", "the response has no Attributes field", "", []string{"action/GetQueueAttributes without names", "setting/unset"}},
		docRow{"setting an attribute to an empty value", "removes Policy, RedrivePolicy, KmsMasterKeyId", "as on AWS, and also removes RedriveAllowPolicy", []string{"setting/removed"}},
		docRow{"KMS key and managed encryption", "mutually exclusive", "", []string{"error/two kinds of encryption", "setting/KMS key reads managed as false"}},
		docRow{"KMS key removed", "leaves a queue without encryption", "", []string{"setting/KMS key removed"}},
		docRow{"Boolean attribute values", "case-insensitive", "", []string{"setting/true and false in any case"}},
		docRow{"FIFO attributes on a standard queue", "InvalidAttributeName", "", []string{"error/FifoQueue on standard", "error/ContentBasedDeduplication on standard", "error/DeduplicationScope on standard"}},
		docRow{"FifoQueue changed", "InvalidAttributeValue", "", []string{"error/FifoQueue set to false"}},
		docRow{"Terraform finds no drift", "yes", "", []string{"TestProvisioningIsIdempotent"}},
	)
}

func docMessages() []docRow {
	return []docRow{
		{"MD5 of body, attributes, system attributes", "yes", "", []string{"action/SendMessage", "action/ReceiveMessage", "TestDigestsMatchAWS", "regression/digest of a type with a label"}},
		{"message attributes: String, Number, Binary with labels", "yes", "", []string{"feature/types with labels", "transcript message_attributes", "limit/attribute type/*"}},
		{"StringListValues, BinaryListValues", "UnsupportedOperation", "", []string{"error/StringListValues", "error/BinaryListValues"}},
		{"MessageAttributeNames: All, `*`, `.*`, a name, `prefix.*`", "the prefix is matched literally, not as a pattern", "", []string{"feature/names: wildcard", "feature/names: literal prefix", "transcript message_attributes"}},
		{"system attributes of a receive", "accepts All or any of nine attribute names; ignores unknown names", "", []string{"feature/unknown system names are ignored", "transcript standard"}},
		{"system attributes of a send", "only AWSTraceHeader", "", []string{"error/other system attribute"}},
		{"AWSTraceHeader", "attribute, or header X-Amzn-Trace-Id", "", []string{"feature/trace header", "transcript standard"}},
		{"empty maps and lists", "left out", "", []string{"regression/empty MessageAttributes leave no digest", "action/ReceiveMessage from an empty queue"}},
		{"delay of a message", "yes", "", []string{"feature/delay of a message"}},
		{"delay of a queue", "yes", "", []string{"feature/delay of the queue"}},
		{"changed DelaySeconds (standard)", "does not affect existing messages", "", []string{"feature/changed DelaySeconds is not retroactive on standard"}},
		{"retention", "from the enqueue time", "", []string{"feature/retention"}},
		{"long poll", "returns at the first message; a wait of 0 overrides the queue's setting", "", []string{"transcript longpoll"}},
		{"long poll of a disconnected client", "takes no message", "", []string{"TestDisconnectedLongPollTakesNoMessage"}},
		{"batches: some entries fail", "200, with Successful and Failed", "", []string{"action/SendMessageBatch", "action/ChangeMessageVisibilityBatch", "transcript batch"}},
		{"batches: some entries fail (FIFO)", "a missing group or body fails the whole batch", "", []string{"transcript fifo"}},
		{"message size is the UTF-8 bytes of the body plus the attributes", "excludes system attributes", "", []string{"limit/body with attributes/*", "limit/body with system attributes/*", "limit/body/1 MiB and 1 of UTF-8"}},
		{"messages of other protocols", "not applicable", "binary bodies are base64-encoded and marked with an attribute; the STOMP `content-type` and [MQTT properties](../reference/message-mapping.md#sqs-attributes) become attributes", []string{"TestMessagesFromOtherProtocols", "transcript properties"}},
	}
}

func docVisibility() []docRow {
	return []docRow{
		{"delete with the newest handle", "200; the message is deleted", "", []string{"action/DeleteMessage"}},
		{"delete after the visibility timeout, before the message is received again (standard queue)", "200; the message is deleted", "", []string{"feature/delete after expiry"}},
		{"delete with an older handle (standard)", "200; the message might not be deleted", "200; the message is not deleted", []string{"feature/delete by an older handle"}},
		{"delete again", "200", "", []string{"feature/delete again*"}},
		{"delete after the timeout (FIFO)", "InvalidParameterValue", "", []string{"error/expired handle on FIFO"}},
		{"delete with an older handle (FIFO)", unknown, "InvalidParameterValue", []string{"feature/delete by an older handle on FIFO"}},
		{"change of visibility after the timeout (FIFO)", unknown, "InvalidParameterValue", []string{"feature/change after expiry on FIFO"}},
		{"change of visibility after the timeout (standard)", "200, and the message is hidden again; the documentation specifies MessageNotInflight", "200, and the message is hidden again", []string{"feature/change after expiry hides again"}},
		{"change of visibility with an older handle (standard)", "200, affects the current receiver", "InvalidParameterValue", []string{"feature/change by an older handle"}},
		{"change of visibility of a deleted message", "InvalidParameterValue", "", []string{"error/change of a deleted message"}},
		{"a visibility change applies only to the current receive", "yes", "", []string{"feature/changed visibility holds for one receive"}},
		{"visibility timeout changed to 0", "visible at once", "", []string{"action/ChangeMessageVisibility"}},
		{"visibility changes can hide a message for at most 12 hours in total", "a longer total is rejected", "", []string{"limit/12 hours in total/*"}},
		{"handle of another queue", "ReceiptHandleIsInvalid", "", []string{"error/handle of another queue"}},
		{"handle of a queue deleted and created again", "NonExistentQueue", "ReceiptHandleIsInvalid", []string{"feature/handle of an earlier queue"}},
		{"handle after a restart", unknown, "valid", []string{"TestHandlesSurviveRestart"}},
	}
}

func docFIFO() []docRow {
	return []docRow{
		{"order in a group, one receiver per group", "yes", "", []string{"transcript fifo", "TestGroupHasOneReceiverAtATime"}},
		{"groups take turns", "yes", "", []string{"feature/groups take turns"}},
		{"visibility of a group's first message set to 0", "only that message is redelivered", "", []string{"feature/released group head is redelivered alone"}},
		{"changed DelaySeconds", "applies to existing messages", "", []string{"feature/changed DelaySeconds is retroactive on FIFO"}},
		{"SequenceNumber", "20 digits, growing", "", []string{"action/SendMessage to a FIFO queue", "transcript fifo"}},
		{"deduplication for 5 minutes", "yes", "", []string{"feature/deduplication for 5 min"}},
		{"duplicates are detected even after the original message is deleted", "yes", "", []string{"feature/deduplication for 5 min"}},
		{"content-based deduplication", "SHA-256 of the body; an explicit id wins", "", []string{"transcript fifo", "feature/explicit deduplication id beats content"}},
		{"deduplication can be scoped to each message group", "yes", "", []string{"transcript regressions", "setting/DeduplicationScope"}},
		{"deduplication in the whole queue", "yes", "", []string{"feature/deduplication in the whole queue"}},
		{"a purge clears deduplication", "yes", "", []string{"feature/purge clears deduplication"}},
		{"ReceiveRequestAttemptId", "a retry within 5 minutes returns the same messages", "", []string{"transcript fifo"}},
		{"delay of a message", "rejected unless 0", "", []string{"error/DelaySeconds on FIFO", "feature/DelaySeconds 0 on FIFO"}},
		{"a delayed message in a group", "sources disagree", "does not block visible messages", []string{"transcript regressions"}},
		{"high throughput attributes", "yes", "stored and returned; rates are not limited", []string{"setting/FifoThroughputLimit", "transcript queue_attributes"}},
		{"group or deduplication id missing", "single and batch sends return different error codes", "", []string{"error/MessageGroupId missing", "error/SendMessageBatch/group missing", "error/MessageDeduplicationId missing"}},
		{"dead-lettering a message unlocks its group", "yes", "", []string{"transcript regressions"}},
	}
}

func docFair() []docRow {
	return []docRow{
		{"MessageGroupId on standard queues", "yes", "", []string{"feature/group on standard", "limit/MessageGroupId on standard/*"}},
		{"a quiet tenant does not wait for a noisy one", "a tenant counts as noisy if it has more than 10% of the in-flight messages", "groups are served in turn", []string{"transcript regressions"}},
	}
}

func docDeadLetters() []docRow {
	return []docRow{
		{"a message is dead-lettered by the receive that exceeds maxReceiveCount", "yes", "", []string{"transcript dead_letter", "transcript regressions"}},
		{"a dead-lettered message keeps its ID, body, attributes, SentTimestamp and receive count", "yes", "", []string{"feature/dead letter keeps id and count"}},
		{"retention is measured from the enqueue time (standard)", "yes", "", []string{"feature/dead letter keeps its retention"}},
		{"a FIFO message keeps its group, its ID becomes its deduplication ID, and its retention period restarts", "yes", "", []string{"feature/dead letter on FIFO"}},
		{"DeadLetterQueueSourceArn", "yes", "", []string{"feature/dead letter keeps id and count"}},
		{"a RedrivePolicy needs an existing target queue of the same type and a valid maxReceiveCount", "yes", "", []string{"regression/unreadable RedrivePolicy", "limit/maxReceiveCount/*", "transcript dead_letter"}},
		{"a dead-letter queue must be in the same account and region", "yes", "", []string{"feature/dead-letter queue of another *"}},
		{"a queue as its own dead-letter queue", "accepted", "", []string{"feature/own dead-letter queue"}},
		{"RedriveAllowPolicy enforced", "checked when a source queue sets its RedrivePolicy", "", []string{"feature/RedriveAllowPolicy is enforced", "transcript queue_attributes"}},
		{"ListDeadLetterSourceQueues", "yes", "", []string{"transcript dead_letter_sources"}},
		{"deletions from a dead-letter queue are durable", "yes", "", []string{"TestRestartPreservesState"}},
	}
}

func docMoves() []docRow {
	return []docRow{
		{"moving messages back to their source queues", "yes", "", []string{"action/StartMessageMoveTask"}},
		{"moving messages to a given queue, with a rate limit", "1 to 500 per second", "", []string{"action/StartMessageMoveTask to a destination", "limit/rate of a move/*"}},
		{"moving messages out of a FIFO queue", "published reports disagree", "yes", []string{"action/StartMessageMoveTask in FIFO"}},
		{"source must be a dead-letter queue", "yes", "", []string{"error/move from a queue that is not a DLQ"}},
		{"starting a second task while the source queue has an active one", "InvalidParameterValue", "", []string{"error/second move of a source"}},
		{"active tasks of an account", "100", "", []string{"limit/active moves/*"}},
		{"maximum task duration", "36 hours", "36 hours, then FAILED with RequestTimeout", []string{"TestEveryMoveFailureHasACode"}},
		{"moved messages count as new", "they get a new ID and enqueue time, and their retention period restarts", "", []string{"transcript move"}},
		{"states and FailureReason", "yes", "", []string{"transcript move", "action/CancelMessageMoveTask"}},
		{"unknown source, destination, task", "404", "", []string{"error/unknown move source", "error/unknown move destination", "error/move task"}},
	}
}

func docProtocols() []docRow {
	return []docRow{
		{"AWS JSON 1.0", "yes", "", []string{"action/*"}},
		{"Query with XML responses, by POST and GET", "yes", "", []string{"action/*", "url/as a GET"}},
		{"Query with JSON responses (`Accept: application/json`)", "yes", "", []string{"transcript query_json"}},
		{"`x-amzn-query-error`", "yes", "", []string{"error/*"}},
		{"JSON and Query on the same port and connection", "yes", "", []string{"TestProtocolsShareAConnection"}},
		{"unnumbered AttributeName (boto2)", "yes", "", []string{"feature/unnumbered AttributeName"}},
		{"DefaultVisibilityTimeout (kombu)", unknown, "yes", []string{"feature/DefaultVisibilityTimeout"}},
		{"pipelined requests", unknown, "a response does not wait for a later long poll on the same connection", []string{"TestPipelinedResponseDoesNotWaitForLongPoll"}},
		{"malformed or non-SQS requests", unknown, "an error response in the same format as the request, or in XML if that is unknown", []string{"error/http/*"}},
	}
}

func docURLs() []docRow {
	return []docRow{
		{"canonical: `http://host:port/account/name`", "yes", "", []string{"url/canonical"}},
		{"any host, port and scheme", "AWS hosts only", "yes", []string{"url/other host", "url/host and port"}},
		{"bare name", "yes", "", []string{"url/bare name", "url/name after a slash"}},
		{"`/queue/name`, `/queue/region/account/name`", unknown, "yes", []string{"url/queue path*"}},
		{"trailing slash, proxy path prefix", unknown, "yes", []string{"url/slash at the end", "url/context path"}},
		{"queue given by the URL path of a Query request", "yes", "", []string{"url/path/*", "url/QueueUrl beats the path"}},
		{"different account ID", "NonExistentQueue", "", []string{"url/other account*", "url/path of another account"}},
		{"no valid queue name", "NonExistentQueue", "", []string{"url/empty", "url/host alone", "url/slash alone", "url/account alone", "url/with a *"}},
		{"host in returned URLs", "its own host", "the Host header, or `sqs.url_base`", []string{"url/Host header", "url/fixed base"}},
		{"scheme of URLs returned over TLS", "https", "https", []string{"TestQueueURLUsesHTTPSOverTLS"}},
		{"ListQueues or CreateQueue sent to a queue's URL", "InvalidAction", "", []string{"error/ListQueues at a queue", "error/CreateQueue at a queue"}},
	}
}

func docSignatures() []docRow {
	return []docRow{
		{"SigV4 in the Authorization header", "checked", "checked if access keys are configured", []string{"TestSignatureVerification", "TestSDKSigns"}},
		{"presigned URLs", "checked", "checked if access keys are configured", []string{"TestPresignedGET"}},
		{"the signature covers the host, path, query, body and action", "yes", "", []string{"TestSignatureVerification", "TestUnsignedActionIsRefused"}},
		{"15 minutes of clock skew", "yes", "", []string{"TestSignatureVerification"}},
		{"session tokens", unknown, "ignored, or rejected with `sqs.session_tokens`", []string{"TestSignatureSettings"}},
		{"region of the signature", "part of the credential scope", "any, or `sqs.signing_region`", []string{"TestSignatureSettings"}},
		{"UNSIGNED-PAYLOAD", unknown, "only over TLS", []string{"TestUnsignedBodyIsAcceptedOverTLS", "TestSignatureVerification"}},
		{"access control with IAM policies or a queue's Policy attribute", "enforced", "no: [`acl_file`](../deploy/permissions.md) controls access", []string{"feature/policy is not enforced without keys"}},
		{"cross-site browser requests", unknown, "allowed from [`allowed_origins`](../build/sqs.md#browsers-cors)", []string{"TestCORS", "TestCrossSiteRequestsAreRejected", "error/cross-site request"}},
	}
}

func docOperation() []docRow {
	return []docRow{
		{"GET /health", "none", "yes", []string{"TestHealthNeedsNoSignature", "transcript errors"}},
		{"`/_localstack/health`", "none", "yes", []string{"transcript peek"}},
		{"peek without receiving", "none", "`/_aws/sqs/messages`, REST API, `broker queue peek`", []string{"transcript peek"}},
		{"queues created on first use", "no", "with [`sqs.auto_create`](../reference/configuration.md#queues)", []string{"feature/created on first use*"}},
		{"survives kill -9", "yes", "", []string{"TestRestartPreservesState", "TestHandlesSurviveRestart"}},
	}
}
