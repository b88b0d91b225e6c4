package mqtt

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"time"
)

// Config is the mqtt section of the configuration.
type Config struct {
	Listen      string   `yaml:"listen" address:"plain" doc:"Address of the MQTT listener, as HOST:PORT or :PORT."`
	WSListen    string   `yaml:"ws_listen" address:"plain" doc:"Address of the listener for MQTT over WebSocket, served at /mqtt. Empty disables it."`
	TLSListen   string   `yaml:"tls_listen" address:"tls" doc:"Address of the listener for MQTT over TLS, such as :8883. Requires tls.cert_file. Empty disables it."`
	WSTLSListen string   `yaml:"ws_tls_listen" address:"tls" doc:"Address of the listener for MQTT over WebSocket with TLS. Requires tls.cert_file. Empty disables it."`
	WSOrigins   []string `yaml:"ws_origins" doc:"Origin hosts allowed to open WebSocket connections in addition to the broker's own host, such as *.example.org."`

	MaxPacket      int64         `yaml:"max_packet" unit:"bytes" min:"1KiB" max:"16MiB" doc:"Maximum size of a packet from a client. Advertised to MQTT 5 clients."`
	ReceiveMaximum int           `yaml:"receive_maximum" min:"1" max:"32767" doc:"Maximum number of unacknowledged QoS 1 and 2 messages sent to a client, or accepted from an MQTT 5 client."`
	SessionExpiry  time.Duration `yaml:"session_expiry" min:"1s" max:"8784h" doc:"Maximum time that an offline session is kept. Persistent MQTT 3 sessions always use this value."`
	KeepAliveMax   time.Duration `yaml:"keep_alive_max" min:"0s" max:"65535s" doc:"Maximum keep-alive interval for MQTT 5 clients, sent in CONNACK. 0 accepts the client's value."`
	MaxConnections int           `yaml:"max_connections" min:"1" max:"1000000" doc:"Maximum number of connections per listener."`
	DenySubscribe  []string      `yaml:"deny_subscribe" doc:"Topic filters, such as internal/#. A subscription to one of these filters, or to a topic name that it matches, is refused."`
	QueueMessages  int           `yaml:"queue_messages" min:"1" max:"1000000" doc:"Maximum number of messages queued in memory for a connection. On overflow, the oldest QoS 0 messages are dropped; for QoS 1 and 2, a client without a persistent session is disconnected."`
	QueueSize      int64         `yaml:"queue_size" unit:"bytes" min:"1KiB" max:"1GiB" doc:"Maximum total size of the messages queued in memory for a connection. See mqtt.queue_messages."`

	SessionMessages int64  `yaml:"session_messages" min:"1000" max:"1000000000" doc:"Maximum number of messages stored for a persistent session."`
	SessionSize     int64  `yaml:"session_size" unit:"bytes" min:"1MiB" max:"1TiB" doc:"Maximum total size of the messages stored for a persistent session."`
	SessionOverflow string `yaml:"session_overflow" oneof:"reject|drop-oldest" doc:"Action when a persistent session is full: reject refuses any PUBLISH that matches the session (reason code 0x97); drop-oldest accepts it and drops the session's oldest messages."`
}

func defaultConfig() Config {
	return Config{
		Listen:          ":1883",
		WSListen:        ":8083",
		MaxPacket:       1<<20 + 64<<10,
		ReceiveMaximum:  1000,
		SessionExpiry:   7 * 24 * time.Hour,
		MaxConnections:  100_000,
		QueueMessages:   10_000,
		QueueSize:       16 << 20,
		SessionMessages: 1_000_000,
		SessionSize:     1 << 30,
		SessionOverflow: "reject",
	}
}

// Validate checks the constraints that the struct tags cannot express.
func (c *Config) Validate() error {
	var errs []error
	for _, origin := range c.WSOrigins {
		if _, err := path.Match(origin, ""); err != nil || strings.Contains(origin, "/") {
			errs = append(errs, fmt.Errorf("mqtt.ws_origins: %q is not a host such as *.example.org or localhost:8080", origin))
		}
	}
	return errors.Join(errs...)
}
