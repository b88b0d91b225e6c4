package sns

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// Config is the "sns" configuration section.
type Config struct {
	Enabled            bool     `yaml:"enabled" doc:"Serve the SNS API on the SQS listener. If false, stored subscriptions are kept, but get no messages."`
	AllowedEndpoints   []string `yaml:"allowed_endpoints" reload:"true" doc:"Hosts that HTTP and HTTPS subscriptions may call: a name, *.DOMAIN or an IP address, each with an optional :PORT; a network such as 10.0.0.0/8; or * for any public address. Development mode also allows loopback and private addresses."`
	CAFile             string   `yaml:"ca_file" doc:"PEM file with the CA certificates to trust for HTTPS endpoints instead of the system's."`
	SignQueueEnvelopes bool     `yaml:"sign_queue_envelopes" reload:"true" doc:"Sign the envelopes for queues, which takes far more processor time than the rest of a publish. If false, their Signature is a placeholder. Envelopes for HTTP and HTTPS endpoints are always signed."`
	CertificateURLBase string   `yaml:"certificate_url_base" doc:"Prefix of SigningCertURL in messages, such as https://sns.us-east-1.amazonaws.com for libraries that accept only Amazon's hosts. If empty, it is that of the other URLs; see sqs.url_base."`
	Topics             []Topic  `yaml:"topics" reload:"true" doc:"Topics to create or update at startup and on reload. A topic that is removed from this list is kept, but loses its declared attributes, tags and subscriptions."`
}

// Topic is a declared topic.
type Topic struct {
	Name          string            `yaml:"name" required:"true" doc:"Name of the topic: 1-256 letters, digits, - or _. The suffix .fifo makes it a FIFO topic."`
	Attributes    map[string]string `yaml:"attributes" doc:"Topic attributes by their SNS names, such as ContentBasedDeduplication."`
	Tags          map[string]string `yaml:"tags" doc:"Tags of the topic."`
	Subscriptions []Subscription    `yaml:"subscriptions" doc:"Subscriptions of the topic. A subscription that is removed from this list gets no new messages."`
}

// Subscription is a declared subscription.
type Subscription struct {
	Queue             string            `yaml:"queue" doc:"Name of the queue that gets the messages. The queue is not created. Set either queue or url."`
	URL               configs.SecretURL `yaml:"url" doc:"HTTP or HTTPS endpoint that gets the messages after it has confirmed the subscription. Its host must be in sns.allowed_endpoints."`
	Raw               bool              `yaml:"raw" doc:"Deliver the bare message instead of the JSON envelope."`
	FilterPolicy      string            `yaml:"filter_policy" doc:"Filter policy, as JSON text in quotes."`
	FilterPolicyScope string            `yaml:"filter_policy_scope" oneof:"MessageAttributes|MessageBody" doc:"What the filter policy tests. Defaults to MessageAttributes."`
	DeadLetterQueue   string            `yaml:"dead_letter_queue" doc:"Queue for the messages that cannot be delivered."`
	DeliveryPolicy    string            `yaml:"delivery_policy" doc:"Retry and throttle policy of an HTTP or HTTPS subscription, as JSON text."`
}

// Validate reports all invalid settings that the struct tags do not cover.
func (c *Config) Validate() error {
	var errs []error
	report := func(err error, key string, args ...any) {
		if err != nil {
			errs = append(errs, fmt.Errorf("sns.%s: %s", fmt.Sprintf(key, args...), plainText(err)))
		}
	}
	_, err := parseAllowList(c.AllowedEndpoints, false)
	report(err, "allowed_endpoints")
	if c.CertificateURLBase != "" && !awswire.ValidURLBase(c.CertificateURLBase) {
		report(fmt.Errorf("invalid URL %q: use a URL such as https://sns.us-east-1.amazonaws.com",
			c.CertificateURLBase), "certificate_url_base")
	}
	if !c.Enabled && len(c.Topics) > 0 {
		report(errors.New("topics cannot be declared while sns.enabled is false"), "topics")
	}
	aws := &awswire.Endpoint{Lenient: true}
	seen := make(map[string]bool)
	for i, declared := range c.Topics {
		record, err := declared.record(topicRecord{Name: declared.Name})
		if err == nil && seen[declared.Name] {
			err = fmt.Errorf("duplicate topic %q", declared.Name)
		}
		report(err, "topics[%d]", i)
		seen[declared.Name] = true
		for j, s := range declared.Subscriptions {
			sub, err := s.record(aws, record.Name)
			if key := declared.Name + " " + sub.Endpoint; err == nil && seen[key] {
				err = errors.New("duplicate subscription")
			} else {
				seen[key] = true
			}
			report(err, "topics[%d].subscriptions[%d]", i, j)
		}
	}
	return errors.Join(errs...)
}

// plainText rewords an error of the SNS API, which uses AWS's names, for the configuration and the admin API.
func plainText(err error) string {
	return strings.NewReplacer(textInvalid, "",
		"Endpoint Reason: ", "",
		"Attributes Reason: ", "",
		attrFilterPolicy+":", "filter_policy:",
		attrRedrivePolicy+":", "dead_letter_queue:",
		attrDeliveryPolicy+":", "delivery_policy:",
		"Filter policy scope MessageAttributes does not support nested filter policy",
		"a nested filter_policy needs filter_policy_scope: MessageBody").Replace(err.Error())
}

// SpellingHints returns hints for the names that have the spelling of another protocol. The node shows them as warnings.
func (c *Config) SpellingHints() (hints []string) {
	for _, t := range c.Topics {
		for _, s := range t.Subscriptions {
			hints = append(hints, match.Hints("sns.topics", match.QueueHint(s.Queue), match.QueueHint(s.DeadLetterQueue))...)
		}
	}
	return hints
}

// record returns a topic's stored record with the declared attributes and tags added.
func (t *Topic) record(r topicRecord) (_ topicRecord, err error) {
	if !validTopicName(t.Name, isFIFO(t.Name)) {
		return r, fmt.Errorf(`invalid name %q: use 1-%d letters, digits, "-" or "_", optionally ending in .fifo`,
			t.Name, maxTopicName)
	}
	r = r.clone()
	maps.Copy(r.Tags, t.Tags)
	err = setEach(t.Attributes, func(name, value string) error {
		err := r.set(name, value)
		if err != nil && name == attrFIFO {
			return fmt.Errorf("attribute %s contradicts the name: a topic is a FIFO topic if its name ends in .fifo",
				name)
		} else if err != nil && err.Error() == textInvalid+"AttributeName" {
			return fmt.Errorf("unknown attribute %q: use a name from the SNS API, such as %s",
				name, attrSignatureVersion)
		}
		return err
	})
	return r, cmp.Or(err, checkTags(r.Tags))
}

// record returns the record of a declared subscription, without the fields that the broker chooses.
func (s *Subscription) record(aws *awswire.Endpoint, topic string) (subscriptionRecord, error) {
	r := subscriptionRecord{
		Topic:      topic,
		Protocol:   protocolSQS,
		Endpoint:   aws.ARN("", "sqs", s.Queue),
		Declared:   true,
		Attributes: map[string]string{},
	}
	if (s.Queue == "") == (s.URL == "") {
		return r, errors.New("set either queue or url")
	}
	attributes, err := s.attributes(aws)
	if err != nil {
		return r, err
	}
	if s.URL != "" {
		u, err := url.Parse(string(s.URL))
		if err != nil || u.Hostname() == "" || !slices.Contains([]string{protocolHTTP, protocolHTTPS}, u.Scheme) {
			return r, errors.New("invalid url: use a URL such as https://example.com/events")
		}
		r.Protocol = u.Scheme
		r.Endpoint = string(s.URL)
	}
	attributes[attrDeliveryPolicy] = s.DeliveryPolicy
	if err := setEach(attributes, r.set); err != nil {
		return r, err
	}
	_, err = parseSubscription(aws, r)
	return r, err
}

// attributes checks the names of the queues, and returns the SNS attributes apart from the delivery policy.
func (s *Subscription) attributes(aws *awswire.Endpoint) (map[string]string, error) {
	for _, name := range []string{s.Queue, s.DeadLetterQueue} {
		isAddress := strings.HasPrefix(name, "arn:aws") || strings.Contains(name, "://")
		valid := settings.ValidQueueName(name) && !isAddress
		if name != "" && !valid {
			return nil, fmt.Errorf("invalid queue %q: use the queue's name, not its ARN or URL", name)
		}
	}
	attributes := map[string]string{
		attrRaw:           fmt.Sprint(s.Raw),
		attrFilterPolicy:  s.FilterPolicy,
		attrFilterScope:   cmp.Or(s.FilterPolicyScope, scopeAttributes),
		attrRedrivePolicy: "",
	}
	if s.DeadLetterQueue != "" {
		attributes[attrRedrivePolicy] = toJSON(redrivePolicy{aws.ARN("", "sqs", s.DeadLetterQueue)})
	}
	return attributes, nil
}
