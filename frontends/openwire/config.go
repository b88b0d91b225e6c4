package openwire

import (
	"time"

	"github.com/leasemq/broker/frontends/push"
)

// Config is the openwire section of the configuration.
type Config struct {
	Listen         string `yaml:"listen" address:"plain" optin:":61616" doc:"Address of the TCP listener, as HOST:PORT or :PORT. If frontends names openwire and no address is set, the default is :61616."`
	TLSListen      string `yaml:"tls_listen" address:"tls" doc:"Address of the TLS listener. Requires tls.cert_file. Empty disables it."`
	MaxConnections int    `yaml:"max_connections" min:"1" max:"1000000" doc:"Maximum number of connections per listener."`

	AutoCreate     bool          `yaml:"auto_create" doc:"Create a missing queue when a producer or consumer first uses it."`
	MaxBody        int64         `yaml:"max_body" unit:"bytes" min:"1KiB" max:"16MiB" doc:"Maximum size of a message body, after decompression."`
	MaxInactivity  time.Duration `yaml:"max_inactivity" min:"0s" max:"1h" doc:"Time without data after which a connection is closed. The lower of this value and the client's applies. 0 disables keep-alives."`
	TopicMessages  int           `yaml:"topic_messages" min:"1" max:"1000000" doc:"Maximum number of messages buffered for a non-durable topic subscription or a temporary queue."`
	TopicSize      int64         `yaml:"topic_size" unit:"bytes" min:"1KiB" max:"1GiB" doc:"Maximum total size of the messages buffered for a non-durable topic subscription or a temporary queue."`
	SlowSubscriber string        `yaml:"slow_subscriber" oneof:"drop-oldest|close" doc:"Action when openwire.topic_messages or openwire.topic_size is exceeded: drop-oldest drops the oldest buffered messages; close disconnects the subscriber."`
	AckTimeout     time.Duration `yaml:"ack_timeout" min:"0s" max:"30d" doc:"Acknowledgement timeout. A client is disconnected if one of its consumers holds messages and acknowledges none for this long. 0 disables the timeout."`
	StickyGroups   bool          `yaml:"sticky_groups" doc:"Assign each message group (JMSXGroupID) of a standard queue to one consumer for that consumer's lifetime, as ActiveMQ does. If false, all consumers share each group."`
	PopulateUserID bool          `yaml:"populate_user_id" doc:"Add the name of the authenticated sender to each message, in the JMSXUserID property."`
}

func defaultConfig() Config {
	return Config{
		MaxConnections: 10_000,
		AutoCreate:     true,
		MaxBody:        16 << 20,
		MaxInactivity:  30 * time.Second,
		TopicMessages:  100_000,
		TopicSize:      64 << 20,
		SlowSubscriber: "drop-oldest",
		AckTimeout:     30 * time.Minute,
		StickyGroups:   true,
	}
}

func (c *Config) listeners() push.Config {
	return push.Config{Listen: c.Listen, TLSListen: c.TLSListen, MaxConnections: c.MaxConnections}
}

// maxFrameBytes returns the size limit of a frame after login. It leaves room for a message's headers and properties.
func (c *Config) maxFrameBytes() int { return int(c.MaxBody) + 1<<20 }
