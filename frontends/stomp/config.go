package stomp

import (
	"time"

	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
)

// destinationConfig lets [Config] embed two types that are both named Config.
type destinationConfig = dest.Config

// Config is the stomp section of the configuration.
type Config struct {
	push.Config       `yaml:",inline"`
	destinationConfig `yaml:",inline"`

	MinHeartBeat time.Duration `yaml:"min_heart_beat" min:"100ms" max:"1h" doc:"Shortest heart-beat interval that the broker negotiates."`
	MaxBody      int64         `yaml:"max_body" unit:"bytes" min:"1KiB" max:"16MiB" doc:"Maximum size of a frame body."`
	Prefetch     int           `yaml:"prefetch" min:"1" max:"120000" doc:"Default limit on the number of unacknowledged messages per subscription."`
	PrefetchSize int64         `yaml:"prefetch_size" unit:"bytes" min:"1" max:"1TiB" doc:"Default limit on the total size of unacknowledged messages per subscription. At least one message is always delivered."`
	Nack         string        `yaml:"nack" oneof:"requeue|dead-letter" doc:"Effect of a NACK without a requeue header: requeue redelivers the message according to the queue's policy; dead-letter moves it to the queue's dead-letter queue, or else to ActiveMQ.DLQ."`

	maxTxMemory int64 // for tests; see dest.Options.MaxTxMemory
}

func defaultConfig() Config {
	return Config{
		Config:            push.Config{Listen: ":61613", WSListen: ":15674", MaxConnections: 10_000},
		destinationConfig: dest.DefaultConfig(10_000, 16<<20),
		MinHeartBeat:      time.Second,
		MaxBody:           4 << 20,
		Prefetch:          1000,
		PrefetchSize:      4 << 20,
		Nack:              "requeue",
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
