package stomp

import (
	"time"

	"github.com/leasemq/broker/frontends/push"
)

// Config is the stomp section of the configuration.
type Config struct {
	push.Config `yaml:",inline"`

	AutoCreate     bool          `yaml:"auto_create" doc:"Create a missing queue on the first SEND or SUBSCRIBE."`
	HeartBeatMin   time.Duration `yaml:"heart_beat_min" min:"100ms" max:"1h" doc:"Shortest heart-beat interval that the broker negotiates."`
	MaxBody        int64         `yaml:"max_body" unit:"bytes" min:"1KiB" max:"16MiB" doc:"Maximum size of a frame body."`
	Prefetch       int           `yaml:"prefetch" min:"1" max:"120000" doc:"Default limit on the number of unacknowledged messages per subscription."`
	PrefetchSize   int64         `yaml:"prefetch_size" unit:"bytes" min:"1" max:"1TiB" doc:"Default limit on the total size of unacknowledged messages per subscription. At least one message is always delivered."`
	TopicMessages  int           `yaml:"topic_messages" min:"1" max:"1000000" doc:"Maximum number of messages buffered for a non-durable topic subscription or a temporary queue."`
	TopicSize      int64         `yaml:"topic_size" unit:"bytes" min:"1KiB" max:"1GiB" doc:"Maximum total size of the messages buffered for a non-durable topic subscription or a temporary queue."`
	SlowSubscriber string        `yaml:"slow_subscriber" oneof:"drop-oldest|close" doc:"Action when stomp.topic_messages or stomp.topic_size is exceeded: drop-oldest drops the oldest buffered messages; close disconnects the subscriber."`
	AckTimeout     time.Duration `yaml:"ack_timeout" min:"0s" max:"30d" doc:"Acknowledgement timeout. A client that leaves a message unacknowledged for this long is disconnected. 0 disables the timeout."`
	Nack           string        `yaml:"nack" oneof:"requeue|dead-letter" doc:"Effect of a NACK without a requeue header: requeue redelivers the message according to the queue's policy; dead-letter rejects it permanently."`
	StickyGroups   bool          `yaml:"sticky_groups" doc:"Assign each message group (JMSXGroupID) of a standard queue to one subscription for that subscription's lifetime, as ActiveMQ does. If false, all subscriptions share each group."`
	PopulateUserID bool          `yaml:"populate_user_id" doc:"Add the name of the authenticated sender to each message, in the JMSXUserID header."`

	maxTxMemory int64 // overrides defaultMaxTxMemory in tests
}

func defaultConfig() Config {
	return Config{
		Config:         push.Config{Listen: ":61613", WSListen: ":15674", MaxConnections: 10_000},
		AutoCreate:     true,
		HeartBeatMin:   time.Second,
		MaxBody:        4 << 20,
		Prefetch:       1000,
		PrefetchSize:   4 << 20,
		TopicMessages:  10_000,
		TopicSize:      16 << 20,
		SlowSubscriber: "drop-oldest",
		AckTimeout:     30 * time.Minute,
		Nack:           "requeue",
		StickyGroups:   true,
	}
}

// Validate checks the constraints that the struct tags cannot express.
func (c *Config) Validate() error { return c.Check("stomp") }

// Warnings implements plugins.Warner.
func (p *Plugin) Warnings() []string {
	if p.config.TopicSize > 2*p.config.MaxBody {
		return nil
	}
	return []string{"stomp.topic_size should be more than twice stomp.max_body, or even fast subscribers can lose large messages"}
}
