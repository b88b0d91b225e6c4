package sqs

// docRegressions lists known bugs in other SQS implementations, with the tests that rule them out here. The
// comments in testdata/regressions.txt refer to these rows by number.
func docRegressions() []docRow {
	regression := func(feature string, tests ...string) docRow {
		return docRow{feature: feature, tests: tests}
	}
	return []docRow{
		regression("1. `__type` names the error, not Sender or Receiver", "error/*"),
		regression("2. every error has `x-amzn-query-error`", "error/*"),
		regression("3. empty maps and MD5s are left out", "regression/empty MessageAttributes leave no digest"),
		regression("4. the MD5 of an attribute covers its full type name, such as String.uuid", "regression/digest of a type with a label", "TestDigestsMatchAWS"),
		regression("5. MD5OfMessageSystemAttributes is returned", "action/SendMessage"),
		regression("6. both protocols work on one port; each request selects JSON or Query", "TestProtocolsShareAConnection"),
		regression("7. Query error codes appear in `x-amzn-query-error`", "error/unknown queue"),
		regression("8. MD5OfMessageAttributes is returned", "action/SendMessage", "action/ReceiveMessage"),
		regression("9. an unknown action is 400 InvalidAction", "error/unknown action"),
		regression("10. GetQueueUrl of an unknown queue is an error", "regression/GetQueueUrl of a missing queue"),
		regression("11. NextToken only if MaxResults was given", "action/ListQueues in pages"),
		regression("12. URLs begin with the Host header, or a fixed base", "url/Host header", "url/fixed base"),
		regression("13. returned URLs are reachable, over TLS too", "url/Host header", "TestQueueURLUsesHTTPSOverTLS"),
		regression("14. any path and host are accepted", "url/other host", "url/context path"),
		regression("15. concurrent receives never get the same group", "TestGroupHasOneReceiverAtATime"),
		regression("16. a FIFO group with an in-flight message stays blocked when another message is sent", "transcript regressions"),
		regression("17. an in-flight message blocks later messages of its FIFO group", "transcript regressions"),
		regression("18. a delayed message does not hold up its group", "transcript regressions"),
		regression("19. deduplication can be scoped to each message group", "transcript regressions"),
		regression("20. duplicates are detected even after the original message is deleted", "feature/deduplication for 5 min"),
		regression("21. a move to the dead-letter queue unlocks the group", "transcript regressions"),
		regression("22. a malformed receipt handle returns ReceiptHandleIsInvalid", "error/malformed handle/*"),
		regression("23. a delete after the timeout succeeds", "feature/delete after expiry"),
		regression("24. the queue's visibility timeout applies unless the request overrides it", "transcript regressions"),
		regression("25. a huge timeout is rejected before it can overflow", "limit/VisibilityTimeout of a receive/*", "transcript regressions"),
		regression("26. an expired visibility timeout wakes a long poll", "regression/expired message wakes a poll", "transcript longpoll"),
		regression("27. a message that has reached maxReceiveCount is dead-lettered by the next receive", "transcript dead_letter", "transcript regressions"),
		regression("28. a move task without DestinationArn returns each message to its source queue", "action/StartMessageMoveTask"),
		regression("29. a bad RedrivePolicy is refused", "regression/unreadable RedrivePolicy", "limit/maxReceiveCount/*"),
		regression("30. deleted dead letters stay deleted over a restart", "TestRestartPreservesState"),
		regression("31. a long poll does not block other requests", "TestLongPollsDoNotBlockOtherRequests"),
		regression("32. idle long polls cost no CPU (measured in `e2e`)", "TestLongPollsDoNotBlockOtherRequests"),
		regression("33. a delayed message wakes a long poll when due", "regression/delayed message wakes a poll", "transcript longpoll"),
		regression("34. a long poll returns as soon as one message is available", "transcript regressions"),
		regression("35. retention counts from the send", "feature/retention"),
		regression("36. CreateQueue is idempotent, Terraform finds no drift", "regression/created again with equal attributes", "TestProvisioningIsIdempotent"),
		regression("37. 1 MiB messages and fair queues", "limit/body/*", "transcript regressions"),
		regression("38. queues, messages and deletes are durable", "TestRestartPreservesState"),
		regression("39. large FIFO backlogs work with many consumers; queues can be deleted while in use", "TestLargeGroupBacklogIsNotScanned", "TestQueueRecreationUnderLoad"),
		regression("40. HTTPS, peek, access keys, deduplication cleared at purge", "TestQueueURLUsesHTTPSOverTLS", "transcript peek", "TestSignatureVerification", "feature/purge clears deduplication"),
	}
}

// docDifferences returns the deliberate differences from AWS, with reasons.
func docDifferences() []docRow {
	differs := func(feature, why string, tests ...string) docRow {
		return docRow{feature: feature, ours: why, tests: tests}
	}
	return []docRow{
		differs("Counters are exact", "The Approximate… attributes are always current, so tests need not wait for them to converge.",
			"setting/ApproximateNumberOfMessages", "setting/ApproximateNumberOfMessagesNotVisible", "setting/ApproximateNumberOfMessagesDelayed"),
		differs("Queue changes are immediate", "Deletes and purges take effect before the response; on AWS a deletion can take 60 seconds. The 60-second waits between purges and before reusing a name do not survive a restart, and `sqs.validation: relaxed` disables them.",
			"action/DeleteQueue", "feature/purge removes all messages", "limit/relaxed/*"),
		differs("Policies grant nothing", "Use [`acl_file`](../deploy/permissions.md). With access keys, `aws:SecureTransport` is enforced, and [any other Deny is refused](../build/sqs.md#queue-and-topic-policies).",
			"feature/policy is not enforced without keys", "TestPolicyRequiresTLSForEveryAction", "TestStoredDenyClosesItsQueue"),
		differs("Encryption attributes have no effect", "KmsMasterKeyId and SqsManagedSseEnabled are stored and returned, and the latter defaults to false. Encrypt the disk.", "feature/encryption is echoed", "setting/SqsManagedSseEnabled"),
		differs("UNSIGNED-PAYLOAD is accepted over TLS", "TLS already protects the body from tampering. Without TLS, the body must be signed. Streaming signatures are always rejected.", "TestUnsignedBodyIsAcceptedOverTLS", "TestSignatureVerification"),
		differs("Session tokens are ignored", "The broker cannot verify session tokens, so it checks only the access key. Set `sqs.session_tokens: refuse` to reject requests that include one.", "TestSignatureSettings"),
		differs("Signatures may use any region", "Clients are often configured with an arbitrary region. Set `sqs.signing_region` to require a specific one.", "TestSignatureSettings"),
		differs("Any queue URL that ends in the name works", "Clients may connect through proxies and port mappings, so the scheme, host and path prefix are ignored. An account ID before the name must match.", "url/other host", "url/context path", "url/other account"),
		differs("Fair queues serve groups in turn", "AWS detects noisy groups from their share of in-flight messages. LeaseMQ uses round-robin: a group waits for at most one receive from each other group.", "transcript regressions"),
		differs("Stale handles have no effect", "On AWS, a delete with a stale handle may or may not take effect, and a visibility change does. On LeaseMQ's standard queues, only the most recent handle affects the message. The exception is a delete after receives that had a visibility timeout of 0.", "feature/delete by an older handle", "feature/change by an older handle"),
		differs("A handle belongs to one queue", "A handle is invalid on any other queue, including a recreated queue with the same name. It remains valid after a restart.", "error/handle of another queue", "feature/handle of an earlier queue", "TestHandlesSurviveRestart"),
		differs("Visibility may be changed after the timeout", "The message becomes invisible again, as observed on AWS. The AWS documentation specifies MessageNotInflight instead.", "feature/change after expiry hides again"),
		differs("An invalidated attempt ID starts a new receive", "AWS rejects a ReceiveRequestAttemptId after one of its messages was deleted or had its visibility changed. LeaseMQ treats it as a new receive.", "feature/invalidated attempt id"),
		differs("A trace header is kept as it was sent", "AWS drops an AWSTraceHeader that X-Ray could not read.", "feature/malformed trace header"),
		differs("Starting a second move task for a queue returns InvalidParameterValue", "This matches observed AWS behavior; the documentation specifies UnsupportedOperation. Exceeding 100 active tasks returns OverLimit.", "error/second move of a source", "limit/active moves/101"),
		differs("A new DeduplicationScope applies at once", "AWS has been observed to use the old scope for a while. A retry with the same group and deduplication ID is a duplicate in either scope.", "setting/DeduplicationScope"),
		differs("Number attributes keep their zeros", "AWS documents that it trims leading and trailing zeros. LeaseMQ returns `000123.4500` as it was sent.", "transcript parameters"),
		differs("Rates are not limited", "AWS limits FIFO queues to 300 calls per second per action. FifoThroughputLimit is stored and returned but has no effect.", "setting/FifoThroughputLimit"),
		differs("Cross-site requests are rejected", "Browsers may call the broker only from the origins in `allowed_origins`, or with a presigned URL. Otherwise any web page could purge the queues of a broker without access keys.", "TestCrossSiteRequestsAreRejected"),
		differs("Temporary failures return 503", "Low disk space, a full queue or a shutdown returns ServiceUnavailable. `Retry-After` and `x-amz-retry-after` make SDKs wait before they retry. Consumers keep working where possible.", "error/disk full", "error/queue full", "error/node drains"),
	}
}

const docTail = `
## Not supported

- IAM, and full evaluation of policies; KMS and encryption at rest; CloudWatch (there are Prometheus metrics on the admin port).
- Integrations with EventBridge, S3 notifications and Lambda's API. [SNS](../build/sns.md) and
  [triggers](../build/triggers.md) are supported.
- Multiple accounts, or separate queues for each [region](../build/sqs.md#regions).
- Preserving deduplication IDs across a purge.

See also the [deliberate differences from AWS](differences.md#amazon-sqs).
See [guarantees.md](../build/guarantees.md) for the delivery guarantees and the settings that weaken them.
`
