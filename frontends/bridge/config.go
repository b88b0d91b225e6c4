package bridge

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/certchain"
	"github.com/leasemq/broker/internal/textfile"
)

const (
	defaultWindow = 100
	placeholder   = driver.Placeholder
)

// Config is the bridge section of the configuration.
type Config struct {
	Site    string   `yaml:"site" doc:"Name of this broker or cluster among the sites that bridges join. Required with remotes, and the same on all nodes of a cluster."`
	Remotes []Remote `yaml:"remotes" doc:"Other brokers to connect to. Changes require a restart."`
}

// Remote is another broker.
type Remote struct {
	Name              string         `yaml:"name" required:"true" doc:"Name of the remote: 1-64 letters, digits, - or _."`
	URLs              []string       `yaml:"urls" required:"true" doc:"URLs to try in turn: amqp://HOST[:PORT], amqps://, mqtt://, mqtts:// or sqs://REGION[?endpoint=URL]."`
	User              string         `yaml:"user" doc:"User name, or the access key ID for SQS. Without it, SQS uses the default AWS credential chain."`
	Password          configs.Secret `yaml:"password" doc:"Password, or the secret access key for SQS."`
	PasswordFile      string         `yaml:"password_file" doc:"File containing the password."`
	CAFile            string         `yaml:"ca_file" doc:"PEM file with the CA certificates to trust instead of the system's."`
	CertFile          string         `yaml:"cert_file" doc:"PEM file with a client certificate. Requires key_file."`
	KeyFile           string         `yaml:"key_file" doc:"PEM file with the client certificate's key."`
	ClientID          string         `yaml:"client_id" doc:"MQTT client ID. The default is SITE.REMOTE."`
	CleanSession      bool           `yaml:"clean_session" doc:"Make an MQTT remote keep no messages for the bridge while it is disconnected."`
	LocalCleanSession bool           `yaml:"local_clean_session" doc:"Keep no messages for an MQTT remote while the bridge is disconnected, and never send one over a later connection. Retained messages still cross."`
	KeepAlive         time.Duration  `yaml:"keep_alive" min:"0s" max:"65535s" doc:"Interval between pings to an MQTT remote. The bridge reconnects if the remote is silent for twice as long. 0 means 15s."`
	MQTTVersion       string         `yaml:"mqtt_version" doc:"MQTT version, 5 or 3.1.1. The default is 5, or 3.1.1 if the remote refuses 5."`
	StateTopic        string         `yaml:"state_topic" doc:"Topic whose retained message is 1 while the bridge is connected to an MQTT remote and otherwise 0, on both brokers."`
	StateLocalOnly    bool           `yaml:"state_local_only" doc:"Publish state_topic only on this broker."`
	Links             []Link         `yaml:"links" required:"true" doc:"What to move to or from the remote."`

	// Only importers set these fields, which make the remote read its files as OpenSSL does.
	CompleteChain bool `yaml:"-"` // CAFile supplies the intermediate CAs if CertFile has none
	RequireRoot   bool `yaml:"-"` // the remote's chain must end at a root CA
}

// Link moves a queue, a queue pattern or a topic filter in one direction.
type Link struct {
	Name         string   `yaml:"name" required:"true" doc:"Name of the link: 1-64 letters, digits, - or _."`
	Direction    string   `yaml:"direction" required:"true" oneof:"in|out" doc:"in moves messages from the remote to this broker, and out the other way."`
	Queue        string   `yaml:"queue" doc:"Local queue, or a pattern such as jobs.> that selects existing queues. Set either queue or topic."`
	Topic        string   `yaml:"topic" doc:"Local topic filter, with the wildcards + and #."`
	Exclude      []string `yaml:"exclude" doc:"Local queue patterns or topic filters that the link leaves out, in the syntax of its queue or topic."`
	Address      string   `yaml:"address" doc:"The remote's name of the queue or topic, in which {name} stands for the local name. The default is the local name."`
	LocalPrefix  string   `yaml:"local_prefix" doc:"Text in front of topic on this broker, such as site/eu/. Only for MQTT."`
	RemotePrefix string   `yaml:"remote_prefix" doc:"Text in front of topic at the remote. Only for MQTT."`
	QoS          *int     `yaml:"qos" doc:"Highest QoS with which messages cross an MQTT link: 0 or 1. The default is 1."`
	Selector     string   `yaml:"selector" doc:"JMS selector for the messages to move. Only for queues over AMQP."`
	OnDemand     bool     `yaml:"on_demand" doc:"Move messages only while a consumer at the receiving site is waiting for some. Only for standard queues on one shard. Only LeaseMQ tells an outgoing link of its consumers; any other broker counts as always waiting."`
	Relay        bool     `yaml:"relay" doc:"Also forward messages that arrived over another link. Only for outgoing topic links, and only if the sites form a tree."`
	Window       int      `yaml:"window" min:"0" max:"10000" doc:"Maximum number of unconfirmed messages per queue, and thus of messages that a failure repeats. 0 means 100."`
}

// SpellingHints returns hints for the names that have the spelling of another protocol. The node shows them as warnings.
func (c *Config) SpellingHints() (hints []string) {
	for _, r := range c.Remotes {
		for _, l := range r.Links {
			for _, text := range append([]string{l.LocalPrefix + l.Topic + l.Queue}, l.Exclude...) {
				name := match.Name{Text: text, Topic: l.Topic != ""}
				hints = append(hints, match.Hints("bridge link "+r.Name+"/"+l.Name, name.Hint())...)
			}
		}
	}
	return hints
}

// The protocols of a remote.
const (
	protocolAMQP = "amqp"
	protocolMQTT = "mqtt"
	protocolSQS  = "sqs"
)

// protocolOf returns the protocol of a URL, or "" if the bridge does not support it.
func protocolOf(address string) string {
	switch scheme, _, _ := strings.Cut(address, "://"); scheme {
	case "amqp", "amqps", "mqtt", "mqtts":
		return strings.TrimSuffix(scheme, "s")
	case protocolSQS:
		return scheme
	}
	return ""
}

func (r *Remote) protocol() string { return protocolOf(r.URLs[0]) }

// principal returns bridge.REMOTE, the name under which the remote's links act locally.
func (r *Remote) principal() string { return queuePrefix + r.Name }

func (l *Link) incoming() bool { return l.Direction == "in" }

func (l *Link) pushesOnDemand() bool { return l.OnDemand && !l.incoming() }

func (l *Link) window() int { return cmp.Or(l.Window, defaultWindow) }

// isPattern reports whether the link can serve several queues.
func (l *Link) isPattern() bool { return strings.ContainsAny(l.Queue, "*>") }

// checker collects errors of the form "key: problem", to which the node adds the file and line.
type checker struct{ errs []error }

func (k *checker) refuse(wrong bool, key, format string, args ...any) {
	if wrong {
		k.errs = append(k.errs, fmt.Errorf("%s: %s", key, fmt.Sprintf(format, args...)))
	}
}

// validName reports whether a site, remote or link can have a name.
func validName(name string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
	return name != "" && len(name) <= 64 && strings.Trim(name, allowed) == ""
}

func (k *checker) name(key, name string, taken bool) {
	k.refuse(name != "" && !validName(name), key, `invalid name %q: use 1-64 letters, digits, "-" or "_"`, name)
	k.refuse(name != "" && taken, key, "the name %q is used twice", name)
}

// Validate checks the settings without reading files.
func (c *Config) Validate() error {
	var k checker
	k.name("bridge.site", c.Site, false)
	k.refuse(c.Site == "" && len(c.Remotes) > 0, "bridge.remotes", "set bridge.site to a name for this broker")
	for i := range c.Remotes {
		r := &c.Remotes[i]
		key := fmt.Sprintf("bridge.remotes[%d]", i)
		duplicate := slices.ContainsFunc(c.Remotes[:i], func(other Remote) bool { return other.Name == r.Name })
		k.name(key+".name", r.Name, duplicate)
		k.remote(key, r)
		k.mqttRemote(key, r)
		for j := 0; j < len(r.Links) && len(r.URLs) > 0; j++ {
			key := fmt.Sprintf("%s.links[%d]", key, j)
			k.link(key, &r.Links[j], r.protocol())
			for other := range r.Links[:j] {
				k.pair(key, &r.Links[j], &r.Links[other], r.protocol())
			}
		}
	}
	return errors.Join(k.errs...)
}

func (k *checker) remote(key string, r *Remote) {
	// The tag "required" catches a missing list, but not an empty one.
	k.refuse(r.URLs != nil && len(r.URLs) == 0, key+".urls", "list at least one URL")
	k.refuse(r.Links != nil && len(r.Links) == 0, key+".links", "list at least one link, or remove the remote")
	for i, text := range r.URLs {
		// Do not quote the URL, which may hold a password.
		key := fmt.Sprintf("%s.urls[%d]", key, i)
		u, err := url.Parse(text)
		if protocol := protocolOf(text); err != nil || protocol == "" || u.Hostname() == "" {
			k.refuse(true, key, "use amqp://HOST[:PORT], amqps://, mqtt://, mqtts:// or sqs://REGION")
		} else {
			query := u.Query()
			if endpoint := query.Get("endpoint"); protocol == protocolSQS && endpoint != "" {
				k.errs = append(k.errs, configs.CheckHTTPURL(key, endpoint))
				query.Del("endpoint")
			}
			k.refuse(strings.Contains(text, "@"), key, "put the credentials in user and password_file, not in the URL")
			k.refuse(protocol != r.protocol(), key, "all URLs of a remote must use the same protocol")
			k.refuse(len(query) > 0, key, "the only query parameter is endpoint, for SQS")
			k.refuse(len(u.Path) > 1 && protocol != protocolAMQP, key,
				"only an AMQP URL can have a path, which is RabbitMQ's virtual host")
			k.refuse(u.Scheme == protocol && protocol != protocolSQS && r.CAFile+r.CertFile != "", key,
				"ca_file and cert_file need %ss://", protocol)
		}
	}
	k.refuse(len(r.URLs) > 1 && r.protocol() == protocolSQS, key+".urls", "an SQS remote has only one URL")
	k.refuse((r.CertFile == "") != (r.KeyFile == ""), key, "set both cert_file and key_file, or neither")
	k.refuse(r.User == "" && r.Password != "", key+".user", "a password needs a user")
}

func (k *checker) link(key string, l *Link, protocol string) {
	k.name(key+".name", l.Name, false)
	queue := l.Queue != ""
	placeholders := strings.Count(l.Address, placeholder)
	switch {
	case queue == (l.Topic != ""):
		k.refuse(true, key, "set either queue or topic")
		return
	case queue:
		_, err := match.ParsePattern(l.Queue)
		k.refuse(err != nil && l.isPattern(), key+".queue", "%v", err)
		k.refuse(!settings.ValidQueueName(l.Queue), key+".queue", "invalid queue name %q", l.Queue)
		k.refuse(protocol == protocolMQTT, key+".queue", "an MQTT remote has only topics")
		k.refuse(l.incoming() && l.isPattern() && l.Address != "" && placeholders == 0, key+".address",
			"the address of an incoming pattern needs %s", placeholder)
	default:
		err := cmp.Or(match.CheckFilter(l.Topic), match.CheckFilterSyntax(l.Topic))
		k.refuse(err != nil, key+".topic", "%v", err)
		reserved := protocol != protocolMQTT && strings.HasPrefix(l.Topic, "$")
		k.refuse(systemTopic(l.LocalPrefix+l.Topic) || reserved, key+".topic",
			"system topics cannot cross a bridge; an incoming MQTT link can copy them below a local_prefix")
		k.refuse(protocol == protocolSQS, key+".topic",
			"an SQS remote has only queues; bind a queue to the topic, and move that queue")
		k.refuse(protocol == protocolAMQP && l.incoming(), key+".direction",
			"topics cross AMQP only outward; give the remote an outgoing link, or use MQTT")
	}
	k.mqttLink(key, l, protocol)
	k.exclude(key, l)
	k.refuse(placeholders > 1, key+".address", "%s may appear only once", placeholder)
	if l.Selector != "" {
		_, err := selector.ParseStrict(l.Selector)
		k.refuse(err != nil, key+".selector", "%v", err)
		k.refuse(!queue || protocol != protocolAMQP, key+".selector", "only a queue link over AMQP can have a selector")
	}
	k.refuse(l.OnDemand && !queue, key+".on_demand", "only a queue link can be on demand")
	k.refuse(l.pushesOnDemand() && (protocol != protocolAMQP || l.Address != "" || l.Selector != ""), key+".on_demand",
		"an outgoing link can be on demand only over AMQP, and without an address or a selector")
	k.refuse(l.OnDemand && strings.HasSuffix(l.Queue, ".fifo"), key+".on_demand",
		"a FIFO queue cannot be on demand, because order does not hold across sites")
	k.refuse(l.Relay && (queue || l.incoming()), key+".relay", "only an outgoing topic link can relay")
}

// pair checks two links of one remote against each other.
func (k *checker) pair(key string, l, other *Link, protocol string) {
	k.refuse(l.Name == other.Name && l.Name != "", key+".name", "the name %q is used twice", l.Name)
	a, errA := match.ParsePattern(l.Queue)
	b, errB := match.ParsePattern(other.Queue)
	opposed := l.Queue != "" && other.Queue != "" && l.Direction != other.Direction && !l.OnDemand && !other.OnDemand
	if opposed && !l.excludesLink(other) && !other.excludesLink(l) {
		overlap := errA == nil && errB == nil && a.Overlaps(b)
		k.refuse(l.Queue == other.Queue || overlap, key,
			"messages would circle, because link %q moves the same queue the other way; "+
				"give each site an incoming link with on_demand instead", other.Name)
	}
	subscribers := l.Topic != "" && other.Topic != "" && l.incoming() && other.incoming()
	k.refuse(subscribers && match.Overlap(l.resolved(protocol).remoteFilter(), other.resolved(protocol).remoteFilter()),
		key+".topic", "messages would arrive twice, because the filter overlaps that of link %q", other.Name)
}

// tlsConfig reads the remote's certificates.
func (r *Remote) tlsConfig() (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS12}
	if r.CAFile != "" {
		pool, err := textfile.ReadCertPool(r.CAFile)
		if err != nil {
			return nil, fmt.Errorf("ca_file: %w", err)
		}
		c.RootCAs = pool
	}
	if r.RequireRoot {
		cas, err := certchain.Read(r.CAFile)
		if err != nil {
			return nil, fmt.Errorf("ca_file: %w", err)
		}
		c.VerifyConnection = func(s tls.ConnectionState) error {
			return certchain.RequireRoot(cas, s.PeerCertificates, x509.ExtKeyUsageServerAuth, time.Now())
		}
	}
	if r.CertFile != "" {
		cert, err := textfile.ReadKeyPair(r.CertFile, r.KeyFile)
		if err == nil && r.CompleteChain {
			err = certchain.Complete(&cert, r.CAFile)
		}
		if err != nil {
			return nil, fmt.Errorf("cert_file: %w", err)
		}
		c.Certificates = []tls.Certificate{cert}
	}
	return c, nil
}
