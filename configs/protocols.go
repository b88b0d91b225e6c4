package configs

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/internal/cronexpr"
)

// Protocols holds the settings that several protocols share. Their keys are at the top level of the configuration.
type Protocols struct {
	MaxMessageSize int64         `yaml:"max_message_size" unit:"bytes" min:"1KiB" max:"100MiB" doc:"Maximum size of a message body, for all protocols, bridges and the REST API. SQS and SNS also keep the limits of AWS. A size above 16MiB needs a memory limit of 64 times the size. With a memory limit below 512MiB, the maximum is also 1/64 of that limit."`
	AutoCreate     string        `yaml:"auto_create" oneof:"never|messages|always" doc:"When to create a missing queue. With 'messages', a producer or consumer creates it. With 'always', an SQS request for its URL, attributes or tags also does. Defaults to 'messages' for STOMP, OpenWire and AMQP; for SQS, see sqs.auto_create."`
	AckTimeout     time.Duration `yaml:"ack_timeout" min:"0s" max:"30d" zero:"unlimited" doc:"Acknowledgement timeout. A client is disconnected if it leaves a message unacknowledged for this long (STOMP), or if one of its consumers holds messages and acknowledges none for this long (OpenWire and AMQP)."`
	IdleTimeout    time.Duration `yaml:"idle_timeout" min:"0s" max:"2h" zero:"unlimited" doc:"Time without data after which an OpenWire or AMQP connection is closed. An OpenWire client can negotiate a shorter time or none. MQTT and STOMP clients choose their own keep-alive."`
	StickyGroups   bool          `yaml:"sticky_groups" doc:"Assign each message group (JMSXGroupID) to one STOMP, OpenWire or AMQP consumer for that consumer's lifetime, as ActiveMQ does. If false, all consumers share each group, and groups are served round-robin."`
	PoisonMessages string        `yaml:"poison_messages" oneof:"retry|dead-letter" doc:"What follows when an OpenWire or AMQP client gives up on a message. With 'retry', the queue's redelivery and dead_letter.max_receives settings apply first. With 'dead-letter', the message is dead-lettered at once, as by ActiveMQ without its redelivery plugin."`
	PopulateUserID bool          `yaml:"populate_user_id" doc:"Add the name of the authenticated sender to each STOMP, OpenWire and AMQP message, in the JMSXUserID header or property."`
	ScheduleZone   string        `yaml:"schedule_zone" doc:"Time zone of the cron expressions that clients send in AMQ_SCHEDULED_CRON, such as Europe/Berlin. ActiveMQ uses the zone of its host. A change applies only to new schedules. Empty: UTC."`
	AllowedOrigins []string      `yaml:"allowed_origins" doc:"Origins of web pages on other hosts that may use SQS, SNS and the WebSocket listeners, such as https://app.example.org, https://*.example.org, http://localhost:* or * for any origin. Without authentication, these pages have the same access as any other client."`
}

// DefaultProtocols returns the default values of the shared settings.
func DefaultProtocols() Protocols {
	return Protocols{MaxMessageSize: 16 << 20, IdleTimeout: time.Minute, StickyGroups: true, PoisonMessages: "retry"}
}

// AllowsOrigin reports whether AllowedOrigins covers the value of a request's Origin header.
func (p Protocols) AllowsOrigin(header string) bool {
	got, valid := parseOrigin(header)
	return header != "" && slices.ContainsFunc(p.AllowedOrigins, func(pattern string) bool {
		allowed, ok := parseOrigin(pattern)
		covered := ok && valid && allowed.covers(got)
		return pattern == "*" || covered
	})
}

// webOrigin is the origin of a web page (RFC 6454), in lowercase. In a pattern, the host may start with "*." and the
// port may be "*". The scheme's default port is empty.
type webOrigin struct{ scheme, host, port string }

func parseOrigin(text string) (o webOrigin, ok bool) {
	text, anyPort := strings.CutSuffix(strings.ToLower(text), ":*")
	u, err := url.Parse(text)
	if err != nil || text != u.Scheme+"://"+u.Host {
		return o, false
	}
	if anyPort && u.Port() != "" {
		return o, false
	}
	o = webOrigin{u.Scheme, u.Hostname(), u.Port()}
	switch {
	case anyPort:
		o.port = "*"
	case o.scheme == "http" && o.port == "80", o.scheme == "https" && o.port == "443":
		o.port = ""
	}
	domain := strings.TrimPrefix(o.host, "*.")
	return o, domain != "" && !strings.Contains(domain, "*")
}

func (o webOrigin) covers(other webOrigin) bool {
	suffix, wildcard := strings.CutPrefix(o.host, "*")
	subdomain := wildcard && strings.HasSuffix(other.host, suffix)
	sameHost := o.host == other.host || subdomain
	return o.scheme == other.scheme && sameHost && (o.port == "*" || o.port == other.port)
}

func (k *checker) protocols(p Protocols) {
	if p.IdleTimeout > 0 && p.IdleTimeout < time.Second {
		k.fail("idle_timeout", "use at least 1s, or 0s for no timeout")
	}
	if _, err := cronexpr.LoadZone(p.ScheduleZone); err != nil {
		k.fail("schedule_zone", "%v", err)
	}
	for _, pattern := range p.AllowedOrigins {
		if _, ok := parseOrigin(pattern); !ok && pattern != "*" {
			k.fail("allowed_origins", "invalid origin %q: use * or SCHEME://HOST[:PORT] without a path, "+
				"such as https://app.example.org, https://*.example.org or http://localhost:*", pattern)
		}
	}
}
