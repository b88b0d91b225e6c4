package mqtt

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/push"
)

// Config is the mqtt section of the configuration.
type Config struct {
	push.Config `yaml:",inline"`

	ReceiveMaximum *int          `yaml:"receive_maximum" min:"1" max:"32767" doc:"Maximum number of unacknowledged QoS 1 and 2 messages sent to a client, or accepted from an MQTT 5 client (default: 1000). If neither this setting, the client nor a queue's prefetch states a limit, the broker starts with 20, and sends more only while the client keeps up."`
	SessionExpiry  time.Duration `yaml:"session_expiry" min:"0s" max:"8784h" zero:"unlimited" doc:"Maximum time that an offline session and its messages are kept. Persistent MQTT 3 sessions always use this value."`
	MaxKeepAlive   time.Duration `yaml:"max_keep_alive" min:"0s" max:"65535s" zero:"unlimited" doc:"Maximum keep-alive interval for MQTT 5 clients, sent in CONNACK."`
	DenySubscribe  []string      `yaml:"deny_subscribe" doc:"Topics to hide from MQTT topic subscriptions, given as filters such as internal/#. A subscription that matches only hidden topics is refused."`
	ImportRetained string        `yaml:"import_retained" path:"true" doc:"Path of a mosquitto.db from which to copy the retained messages, once, before the first client is served. A missing file is ignored, and so is the file if the broker already has retained messages. The file is never changed."`
}

func defaultConfig() Config {
	return Config{Config: push.Config{Listen: ":1883", WSListen: ":8083", MaxConnections: 100_000}}
}

// defaultReceiveMaximum is enough for one subscriber to keep up with hundreds of publishers.
const defaultReceiveMaximum = 1000

func (c *Config) receiveMaximum() int {
	if c.ReceiveMaximum == nil {
		return defaultReceiveMaximum
	}
	return *c.ReceiveMaximum
}

// Validate checks the constraints that the struct tags cannot express.
func (c *Config) Validate() error {
	var errs []error
	if c.SessionExpiry > 0 && c.SessionExpiry < time.Second {
		errs = append(errs, fmt.Errorf("mqtt.session_expiry: %v is too short: use at least 1s, or 0 for no limit",
			c.SessionExpiry))
	}
	for _, filter := range c.DenySubscribe {
		if err := match.CheckFilterSyntax(filter); err != nil {
			errs = append(errs, fmt.Errorf("mqtt.deny_subscribe: %w", err))
		}
	}
	return errors.Join(errs...)
}

// SpellingHints returns hints for the names that have the spelling of another protocol. The node shows them as warnings.
func (c *Config) SpellingHints() (hints []string) {
	for _, filter := range c.DenySubscribe {
		hints = append(hints, match.Hints("mqtt.deny_subscribe", match.TopicHint(filter))...)
	}
	return hints
}

// neverExpires is the expiry interval of a session that is kept indefinitely (MQTT 5, section 3.1.2.11.2).
const neverExpires = math.MaxUint32

// capExpiry limits a session expiry interval to the configured maximum.
func (c *Config) capExpiry(seconds uint32) uint32 {
	if c.SessionExpiry == 0 {
		return seconds
	}
	return min(seconds, uint32(c.SessionExpiry/time.Second))
}

// denies reports whether mqtt.deny_subscribe forbids a topic or topic filter. A filter is forbidden only if one entry
// of the setting covers every topic that the filter matches. For example, the entry "a/#" forbids "a/+" but not "#".
func (c *Config) denies(filter string) bool {
	return slices.ContainsFunc(c.DenySubscribe, func(denied string) bool { return match.Covers(denied, filter) })
}
