package destination

import "time"

// Config holds the settings that all frontends with this messaging model share. Embed it in the frontend's
// configuration with the tag `yaml:",inline"`.
type Config struct {
	AutoCreate     bool          `yaml:"auto_create" doc:"Create a missing queue when a producer or consumer first uses it."`
	TopicMessages  int           `yaml:"topic_messages" min:"1" max:"1000000" doc:"Maximum number of messages buffered for a non-durable topic subscription or a temporary queue. With drop-oldest, the subscriber's prefetch is added."`
	TopicSize      int64         `yaml:"topic_size" unit:"bytes" min:"1KiB" max:"1GiB" doc:"Maximum total size of the messages buffered for a non-durable topic subscription or a temporary queue."`
	SlowSubscriber string        `yaml:"slow_subscriber" oneof:"drop-oldest|close" doc:"Action when topic_messages or topic_size is exceeded: drop-oldest drops the oldest buffered messages; close disconnects the subscriber."`
	AckTimeout     time.Duration `yaml:"ack_timeout" min:"0s" max:"30d" doc:"Acknowledgement timeout. A client is disconnected if it leaves a message unacknowledged for this long (STOMP), or if one of its consumers holds messages and acknowledges none for this long (OpenWire and AMQP). 0 disables the timeout."`
	StickyGroups   bool          `yaml:"sticky_groups" doc:"Assign each message group (JMSXGroupID) to one consumer for that consumer's lifetime, as ActiveMQ does. If false, all consumers share each group, and groups are served round-robin."`
	PopulateUserID bool          `yaml:"populate_user_id" doc:"Add the name of the authenticated sender to each message, in the JMSXUserID header or property."`
}

// DefaultConfig returns the default settings. The limits of the topic buffer depend on the protocol, so the caller
// gives them, in messages and in bytes.
func DefaultConfig(topicMessages int, topicSize int64) Config {
	return Config{
		AutoCreate:     true,
		TopicMessages:  topicMessages,
		TopicSize:      topicSize,
		SlowSubscriber: "drop-oldest",
		StickyGroups:   true,
	}
}
