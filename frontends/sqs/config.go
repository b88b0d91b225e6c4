package sqs

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/plugins"
)

// Config is the "sqs" configuration section.
type Config struct {
	Listen     string `yaml:"listen" address:"plain" doc:"Address of the SQS listener: HOST:PORT, or :PORT to use the host from the top-level listen setting. Port 0 selects a free port."`
	TLSListen  string `yaml:"tls_listen" address:"tls" doc:"Address of the SQS HTTPS listener. Requires tls.cert_file. Disabled if empty."`
	Region     string `yaml:"region" doc:"Fixed region for the ARNs of queues and SNS topics. If empty, ARNs have the region of each request. All regions share the same queues and topics."`
	Account    string `yaml:"account" doc:"12-digit account ID used in queue URLs and ARNs."`
	URLBase    string `yaml:"url_base" doc:"Prefix of queue URLs and of the URLs in SNS messages, such as http://broker:9324. If empty, queue URLs have the host of each request, and SNS messages have the listener's address or a name from allowed_hosts."`
	Validation string `yaml:"validation" oneof:"aws|relaxed|elasticmq" doc:"With 'aws', requests are validated as on AWS. With 'relaxed', clients need not wait 60 seconds to purge a queue again or recreate a deleted queue, and a queue ARN may name another region than the request unless sqs.region is set. With 'elasticmq', there is no wait either, and the broker also accepts requests that only ElasticMQ accepts, such as URLs and ARNs of other accounts and regions. Defaults to 'aws', or to 'relaxed' in development mode. Importing an ElasticMQ file selects 'elasticmq'."`
	AutoCreate string `yaml:"auto_create" oneof:"never|messages|always" doc:"Overrides auto_create for SQS, whose clients expect an error for a missing queue. If neither key is set, the default is 'never'."`

	MaxDelay time.Duration `yaml:"max_delay" min:"15m" max:"365d" doc:"Longest DelaySeconds of a message or a queue. AWS allows 15m."`

	AccessKeys    []AccessKey `yaml:"access_keys" reload:"true" doc:"Access keys for signing requests, each with an id and either secret or secret_file. Until the broker has a key, signatures are not checked and all clients are anonymous."`
	SessionTokens string      `yaml:"session_tokens" oneof:"accept|refuse" doc:"Whether to accept signed requests that include a session token. The token itself is never checked."`
	SigningRegion string      `yaml:"signing_region" doc:"Region that requests must be signed for. If empty, any region is accepted."`

	MQTTPayload string `yaml:"mqtt_payload" oneof:"auto|base64" doc:"How MQTT payloads are encoded for SQS consumers. With 'auto', a payload is base64-encoded only if it is not valid SQS text. With 'base64', every payload is encoded."`

	ExtraPorts []int  `yaml:"extra_ports" min:"1" max:"65535" doc:"Further ports that serve the same as sqs.listen, on the same host. Their listeners are named sqs_PORT."`
	InitLog    string `yaml:"init_log" hidden:"true" doc:"File in which the development image records the progress of its init scripts. In development mode, /_localstack/init reports it."`

	maxBodyBytes, maxConnections int // changed only by tests
}

// An AccessKey is a credential for signing requests.
type AccessKey struct {
	ID         string         `yaml:"id" required:"true" doc:"Access key ID."`
	User       string         `yaml:"user" doc:"User whose permissions and quotas apply to the key. Defaults to the key's ID."`
	Secret     configs.Secret `yaml:"secret" doc:"Secret access key."`
	SecretFile string         `yaml:"secret_file" doc:"File containing the secret access key."`
}

// awsMaxDelay is the longest DelaySeconds on AWS.
const awsMaxDelay = 15 * time.Minute

const (
	maxAccessKeys     = 1000
	maxAccessKeyBytes = 128 // applies to both the ID and the secret
	maxUserBytes      = 128
)

// resolve returns a copy of c with URLBase normalized and with defaults filled in for Validation and AutoCreate.
func (c Config) resolve(host plugins.Host) Config {
	validation := "aws"
	if host.Dev {
		validation = "relaxed"
	}
	c.Validation = cmp.Or(c.Validation, validation)
	c.AutoCreate = cmp.Or(c.AutoCreate, host.Protocols.AutoCreate, "never")
	c.URLBase = strings.TrimRight(c.URLBase, "/")
	return c
}

// maxDelaySeconds returns the largest valid DelaySeconds.
func (c *Config) maxDelaySeconds() int64 { return int64(cmp.Or(c.MaxDelay, awsMaxDelay) / time.Second) }

// hasCooldowns reports whether clients must wait after a purge or a deletion, as on AWS.
func (c *Config) hasCooldowns() bool { return c.Validation == "aws" }

// lenient reports whether to accept the requests that ElasticMQ accepts although AWS does not.
func (c *Config) lenient() bool { return c.Validation == "elasticmq" }

// Validate reports all invalid settings that the struct tags do not cover.
func (c *Config) Validate() error {
	var errs []error
	check := func(ok bool, key, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf("sqs.%s: %s", key, fmt.Sprintf(format, args...)))
		}
	}
	const badRegion = "invalid region %q: use a name such as us-east-1"
	tolerated := c.lenient() && validKeyID(c.Account)
	check(isAccount(c.Account) || tolerated, "account", "invalid account ID %q: use 12 digits", c.Account)
	check(c.Region == "" || awswire.ValidRegion(c.Region), "region", badRegion, c.Region)
	check(c.SigningRegion == "" || awswire.ValidRegion(c.SigningRegion), "signing_region", badRegion, c.SigningRegion)
	check(c.URLBase == "" || awswire.ValidURLBase(c.URLBase), "url_base",
		"invalid URL %q: use a URL such as http://broker:9324", c.URLBase)
	check(len(c.ExtraPorts) == 0 || c.Listen != "", "extra_ports", "requires sqs.listen")

	const keys = "access_keys"
	check(len(c.AccessKeys) <= maxAccessKeys, keys, "%d access keys exceed the limit of %d",
		len(c.AccessKeys), maxAccessKeys)
	seen := map[string]bool{}
	for i, k := range c.AccessKeys[:min(len(c.AccessKeys), maxAccessKeys)] {
		name := cmp.Or(k.ID, fmt.Sprintf("number %d", i+1))
		check(validKeyID(k.ID), keys, `invalid ID %q: use 1-%d letters, digits, ".", "-" or "_"`,
			k.ID, maxAccessKeyBytes)
		check(!seen[name], keys, "duplicate ID %q", k.ID)
		seen[name] = true
		err := checkKeyUser(k.User)
		check(err == nil, keys, "key %s: %v", name, err)
		check(k.Secret != "" || k.SecretFile != "", keys, "key %s has no secret: set secret or secret_file", name)
		check(validSecret(string(k.Secret)), keys,
			"key %s has an invalid secret: use up to %d printable ASCII characters without spaces",
			name, maxAccessKeyBytes)
	}
	return errors.Join(errs...)
}

func validKeyID(id string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"
	return id != "" && len(id) <= maxAccessKeyBytes && strings.Trim(id, allowed) == ""
}

// checkKeyUser validates the user of an access key, which may be empty.
func checkKeyUser(name string) error {
	printable := utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
	special := name == "*" || strings.Contains(name, ":") // as in user:* and group:staff
	if !printable || special || len(name) > maxUserBytes || strings.TrimSpace(name) != name {
		return fmt.Errorf("invalid user %.100q: use the name of one user, in up to %d bytes without colons, "+
			"control characters or surrounding spaces", name, maxUserBytes)
	}
	return nil
}

func validSecret(s string) bool {
	return len(s) <= maxAccessKeyBytes && !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r >= 0x7F })
}
