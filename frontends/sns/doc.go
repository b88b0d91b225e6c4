// Package sns implements the Amazon SNS API, version 2010-03-31. It has no listener: the SQS frontend authenticates
// requests and passes them on with core.Client.Call, which runs them on the shard that holds the topics.
//
// The SNS topic NAME is the broker's topic "sns/NAME". Topics and subscriptions are stored as records (service.go) and
// registered with the core, which offers them every message of the topic, whatever protocol it was published with. A
// subscription's filter policy and envelope (notification.go) are therefore applied during the publish, and all copies are
// stored in one commit.
//
// An HTTP subscription has an internal queue, from which the primary posts messages to the endpoint (outbox.go). A FIFO
// topic has an internal queue that stores only deduplication IDs.
package sns
