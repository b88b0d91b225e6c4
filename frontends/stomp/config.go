package stomp

import (
	"time"

	"github.com/leasemq/broker/frontends/push"
)

// Config is the stomp section of the configuration.
type Config struct {
	push.Config `yaml:",inline"`

	MinHeartBeat time.Duration `yaml:"min_heart_beat" min:"100ms" max:"1h" doc:"Shortest heart-beat interval that the broker negotiates."`
	Prefetch     int           `yaml:"prefetch" min:"1" max:"120000" doc:"Default limit on the number of unacknowledged messages per subscription."`
	PrefetchSize int64         `yaml:"prefetch_size" unit:"bytes" min:"1" max:"1TiB" doc:"Default limit on the total size of unacknowledged messages per subscription. At least one message is always delivered."`
	Nack         string        `yaml:"nack" oneof:"requeue|dead-letter" doc:"Effect of a NACK without a requeue header: requeue redelivers the message according to the queue's policy; dead-letter moves it to the queue's dead-letter queue, or else to ActiveMQ.DLQ."`

	maxTxMemory int64 // for tests; see destination.Options.MaxTxMemory
}

func defaultConfig() Config {
	return Config{
		Config:       push.Config{Listen: ":61613", WSListen: ":15674", MaxConnections: 10_000},
		MinHeartBeat: time.Second,
		Prefetch:     1000,
		PrefetchSize: 4 << 20,
		Nack:         "requeue",
	}
}
