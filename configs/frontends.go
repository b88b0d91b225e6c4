package configs

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"strings"
	"time"
)

// Bounds of frontend settings.
const (
	HeartBeatMinMin      = 100 * time.Millisecond
	HeartBeatMinMax      = time.Hour
	MinSTOMPBody         = 1 << 10
	MaxSTOMPBody         = 16 << 20
	MaxSTOMPConnections  = 1_000_000
	MaxSTOMPPrefetch     = 120_000
	MaxSTOMPPrefetchSize = 1 << 40
	MaxSTOMPHold         = 30 * 24 * time.Hour
	MaxSTOMPTopic        = 1_000_000 // messages
	MinSTOMPTopicSize    = 1 << 10
	MaxSTOMPTopicSize    = 1 << 30

	MinMQTTPacket        = 1 << 10
	MaxMQTTPacket        = 16 << 20
	MQTTReceiveMax       = 32767
	MaxMQTTSessionExpiry = 366 * 24 * time.Hour
	MaxMQTTKeepAlive     = 65535 * time.Second
	MaxMQTTConnections   = 1_000_000
	MinMQTTSession       = 1000
	MaxMQTTSession       = 1_000_000_000
	MinMQTTSessionSize   = 1 << 20
	MaxMQTTSessionSize   = 1 << 40

	accountDigits  = 12
	maxRegionBytes = 64
)

// SQS configures the SQS frontend.
type SQS struct {
	Listen     string `yaml:"listen" address:"plain" doc:"Address of the SQS listener: HOST:PORT, or :PORT at the host of listen. Port 0 takes a free one."`
	TLSListen  string `yaml:"tls_listen" address:"tls" doc:"Address of an SQS listener that speaks TLS, written like sqs.listen; needs tls.cert_file. Empty: none."`
	Region     string `yaml:"region" doc:"Region in queue ARNs."`
	Account    string `yaml:"account" doc:"Account in queue URLs and ARNs: twelve digits."`
	URLBase    string `yaml:"url_base" doc:"Start of queue URLs, such as http://broker:9324. Empty: the host that the client asked."`
	Limits     string `yaml:"limits" oneof:"strict|relaxed" doc:"strict keeps the 60 seconds that AWS demands between two purges of a queue, and between its deletion and its creation; relaxed does not. Empty: strict, and relaxed with dev."`
	AutoCreate string `yaml:"auto_create" oneof:"never|messages|always" doc:"Create a missing queue when messages are first sent to it or asked of it; or always, also when a client asks for its URL, its attributes or its tags. Empty: never, and messages with dev."`

	AccessKeys    []AccessKey `yaml:"access_keys" doc:"Access keys that requests must be signed with: id, and secret or secret_file. Empty: requests are let in without a signature, and their senders have no name."`
	SessionTokens string      `yaml:"session_tokens" oneof:"accept|refuse" doc:"What to do with a session token that is sent beside an access key: ignore it, or refuse the request."`
	SigningRegion string      `yaml:"signing_region" doc:"Region that requests must be signed for. Empty: any."`

	MQTTPayload string `yaml:"mqtt_payload" oneof:"auto|base64" doc:"How the payload of a message from MQTT is shown: as it is if it is text and else in base64, or always in base64."`
}

// STOMP configures the STOMP frontend.
type STOMP struct {
	Listen      string   `yaml:"listen" address:"plain" doc:"Address of the STOMP listener, written like sqs.listen."`
	WSListen    string   `yaml:"ws_listen" address:"plain" doc:"Address of the listener for STOMP over WebSocket, at /ws and /stomp. Empty: none."`
	TLSListen   string   `yaml:"tls_listen" address:"tls" doc:"Address of a STOMP listener that speaks TLS, such as :61614, written like sqs.listen; needs tls.cert_file. Empty: none."`
	WSTLSListen string   `yaml:"ws_tls_listen" address:"tls" doc:"The same for WebSocket. Empty: none."`
	WSOrigins   []string `yaml:"ws_origins" doc:"Hosts whose pages may connect over WebSocket besides the broker's own host, such as *.example.org."`
	AutoCreate  bool     `yaml:"auto_create" doc:"Create a missing queue when it is first sent or subscribed to."`

	HeartBeatMin   time.Duration `yaml:"heart_beat_min" doc:"Shortest heart-beat that is agreed to; 100ms to 1h."`
	MaxBody        int64         `yaml:"max_body" unit:"bytes" doc:"Largest body of a frame; 1KiB to 16MiB."`
	MaxConnections int           `yaml:"max_connections" doc:"Most connections of a listener."`
	Prefetch       int           `yaml:"prefetch" doc:"Messages that a subscription may have unacknowledged unless it asks otherwise; 1 to 120000."`
	PrefetchSize   int64         `yaml:"prefetch_size" unit:"bytes" doc:"Bytes that a subscription may have unacknowledged unless it asks otherwise; at least one message is sent."`
	TopicMessages  int           `yaml:"topic_messages" doc:"Messages that wait at most for a subscription to topics that is not durable, and in a temporary queue; 1 to 1000000."`
	TopicSize      int64         `yaml:"topic_size" unit:"bytes" doc:"The same in bytes; 1KiB to 1GiB."`
	SlowSubscriber string        `yaml:"slow_subscriber" oneof:"drop-oldest|close" doc:"What happens beyond stomp.topic_messages and stomp.topic_size: drop-oldest drops the oldest messages that wait, close ends the connection of the subscription."`
	Hold           time.Duration `yaml:"hold" doc:"How long a client may sit on a message before its connection is closed. 0: for ever."`
	Nack           string        `yaml:"nack" oneof:"requeue|dead-letter" doc:"What NACK does unless its header requeue says otherwise: requeue delivers again by the policy of the queue, dead-letter rejects for good."`
	StickyGroups   bool          `yaml:"sticky_groups" doc:"Give the messages of a group (JMSXGroupID) on a standard queue to one subscription as long as it lives, as ActiveMQ does. Otherwise all subscriptions share each group."`
}

// MQTT configures the MQTT frontend.
type MQTT struct {
	Listen      string   `yaml:"listen" address:"plain" doc:"Address of the MQTT listener, written like sqs.listen."`
	WSListen    string   `yaml:"ws_listen" address:"plain" doc:"Address of the listener for MQTT over WebSocket, at /mqtt. Empty: none."`
	TLSListen   string   `yaml:"tls_listen" address:"tls" doc:"Address of an MQTT listener that speaks TLS, such as :8883, written like sqs.listen; needs tls.cert_file. Empty: none."`
	WSTLSListen string   `yaml:"ws_tls_listen" address:"tls" doc:"The same for WebSocket. Empty: none."`
	WSOrigins   []string `yaml:"ws_origins" doc:"Hosts whose pages may connect over WebSocket besides the broker's own host, such as *.example.org."`

	MaxPacket      int64         `yaml:"max_packet" unit:"bytes" doc:"Largest packet of a client, which clients of MQTT 5 are told; 1KiB to 16MiB."`
	ReceiveMaximum int           `yaml:"receive_maximum" doc:"Messages with QoS 1 and 2 that may be on their way to a client, and from one of MQTT 5; 1 to 32767."`
	SessionExpiry  time.Duration `yaml:"session_expiry" doc:"Longest that a session outlives its connection: what a client of MQTT 3 without clean session gets; 1s to 1 year."`
	KeepAliveMax   time.Duration `yaml:"keep_alive_max" doc:"Longest keep alive of a client of MQTT 5, which is told; up to 65535s. 0: it is as the client says."`
	MaxConnections int           `yaml:"max_connections" doc:"Most connections of a listener."`
	DenySubscribe  []string      `yaml:"deny_subscribe" doc:"Filters that nobody may subscribe to, nor to a topic that they match, such as internal/#."`
	QueueMessages  int           `yaml:"queue_messages" doc:"Messages that wait at most in memory for a connection. Beyond it the oldest with QoS 0 are dropped, and a client whose session ends with its connection is disconnected; 1 to 1000000."`
	QueueSize      int64         `yaml:"queue_size" unit:"bytes" doc:"The same in bytes; 1KiB to 1GiB."`

	SessionMessages int64  `yaml:"session_messages" doc:"Messages that wait at most on disk for a session that outlives its connection; 1000 to 1000000000."`
	SessionSize     int64  `yaml:"session_size" unit:"bytes" doc:"The same in bytes; 1MiB to 1TiB."`
	SessionOverflow string `yaml:"session_overflow" oneof:"reject|drop-oldest" doc:"What happens beyond mqtt.session_messages and mqtt.session_size: reject refuses a PUBLISH that the session matches (0x97), drop-oldest takes it and drops the oldest messages that wait."`
}

func (k *checker) sqs(s SQS) {
	if len(s.Account) != accountDigits || strings.Trim(s.Account, "0123456789") != "" {
		k.fail("sqs.account", "%q is not %d digits", s.Account, accountDigits)
	}
	const region = "abcdefghijklmnopqrstuvwxyz0123456789-"
	if s.Region == "" || len(s.Region) > maxRegionBytes || strings.Trim(s.Region, region) != "" {
		k.fail("sqs.region", "%q is not a region such as us-east-1", s.Region)
	}
	if len(s.SigningRegion) > maxRegionBytes || strings.Trim(s.SigningRegion, region) != "" {
		k.fail("sqs.signing_region", "%q is not a region such as us-east-1", s.SigningRegion)
	}
	k.accessKeys(s.AccessKeys)
	if s.URLBase == "" {
		return
	}
	u, err := url.Parse(s.URLBase)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || u.RawQuery != "" || u.Fragment != "" || u.User != nil {
		k.fail("sqs.url_base", "%q is not a URL such as http://broker:9324", s.URLBase)
	}
}

func (k *checker) stomp(s STOMP) {
	between(k, "stomp.heart_beat_min", s.HeartBeatMin, HeartBeatMinMin, HeartBeatMinMax)
	between(k, "stomp.max_body", s.MaxBody, MinSTOMPBody, MaxSTOMPBody)
	between(k, "stomp.max_connections", s.MaxConnections, 1, MaxSTOMPConnections)
	between(k, "stomp.prefetch", s.Prefetch, 1, MaxSTOMPPrefetch)
	between(k, "stomp.prefetch_size", s.PrefetchSize, 1, MaxSTOMPPrefetchSize)
	between(k, "stomp.topic_messages", s.TopicMessages, 1, MaxSTOMPTopic)
	between(k, "stomp.topic_size", s.TopicSize, MinSTOMPTopicSize, MaxSTOMPTopicSize)
	between(k, "stomp.hold", s.Hold, 0, MaxSTOMPHold)
	k.hosts("stomp.ws_origins", s.WSOrigins)
}

func (k *checker) mqtt(m MQTT) {
	between(k, "mqtt.max_packet", m.MaxPacket, MinMQTTPacket, MaxMQTTPacket)
	between(k, "mqtt.receive_maximum", m.ReceiveMaximum, 1, MQTTReceiveMax)
	between(k, "mqtt.session_expiry", m.SessionExpiry, time.Second, MaxMQTTSessionExpiry)
	between(k, "mqtt.keep_alive_max", m.KeepAliveMax, 0, MaxMQTTKeepAlive)
	between(k, "mqtt.max_connections", m.MaxConnections, 1, MaxMQTTConnections)
	between(k, "mqtt.queue_messages", m.QueueMessages, 1, MaxSTOMPTopic)
	between(k, "mqtt.queue_size", m.QueueSize, MinSTOMPTopicSize, MaxSTOMPTopicSize)
	between(k, "mqtt.session_messages", m.SessionMessages, MinMQTTSession, MaxMQTTSession)
	between(k, "mqtt.session_size", m.SessionSize, MinMQTTSessionSize, MaxMQTTSessionSize)
	k.hosts("mqtt.ws_origins", m.WSOrigins)
}

func (k *checker) hosts(key string, hosts []string) {
	for _, o := range hosts {
		if _, err := path.Match(o, ""); err != nil || strings.Contains(o, "/") {
			k.fail(key, "%q is not a host such as *.example.org or localhost:8080", o)
		}
	}
}

// Bounds of access keys.
const (
	MaxAccessKeys     = 1000
	maxAccessKeyBytes = 128 // of an id, and of a secret
)

// AccessKey is what an SQS client signs its requests with.
type AccessKey struct {
	ID string `yaml:"id" json:"id"`
	// Secret is what requests are signed with. Load reads it from SecretFile
	// if that is given.
	Secret     Secret `yaml:"secret,omitempty" json:"secret,omitempty"`
	SecretFile string `yaml:"secret_file,omitempty" json:"secret_file,omitempty"`
}

// accessKeys checks the access keys.
func (k *checker) accessKeys(keys []AccessKey) {
	const key = "sqs.access_keys"
	if len(keys) > MaxAccessKeys {
		k.fail(key, "%d access keys, over %d", len(keys), MaxAccessKeys)
		return
	}
	seen := map[string]bool{}
	for i, a := range keys {
		name := cmp.Or(a.ID, fmt.Sprintf("number %d", i+1))
		switch {
		case !validKeyID(a.ID):
			k.fail(key, "%q: an id has up to %d letters, digits, dots, dashes and underscores", name, maxAccessKeyBytes)
		case seen[a.ID]:
			k.fail(key, "%s is there twice", name)
		}
		seen[a.ID] = true
		switch {
		case a.Secret == "" && a.SecretFile == "":
			k.fail(key, "%s has no secret", name)
		case string(a.Secret) == hidden:
			k.fail(key, "%s: %s is shown in place of a secret, and is none", name, hidden)
		case !validSecret(string(a.Secret)):
			k.fail(key, "%s: a secret has up to %d printable ASCII characters, without spaces", name, maxAccessKeyBytes)
		}
	}
}

func validKeyID(id string) bool {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
	return id != "" && len(id) <= maxAccessKeyBytes && strings.Trim(id, letters) == ""
}

func validSecret(s string) bool {
	for i := range len(s) {
		if s[i] <= ' ' || s[i] >= 0x7F {
			return false
		}
	}
	return len(s) <= maxAccessKeyBytes
}

func between[T int | int64 | time.Duration](k *checker, key string, v, lowest, highest T) {
	if v < lowest || v > highest {
		k.fail(key, "%v is not between %v and %v", v, lowest, highest)
	}
}
