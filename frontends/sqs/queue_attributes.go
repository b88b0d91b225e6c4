package sqs

import (
	"encoding/json/jsontext"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// Queue attribute names.
const (
	attrPolicy            = "Policy"
	attrVisibility        = "VisibilityTimeout"
	attrMaxMessageSize    = "MaximumMessageSize"
	attrRetention         = "MessageRetentionPeriod"
	attrMessages          = "ApproximateNumberOfMessages"
	attrNotVisible        = "ApproximateNumberOfMessagesNotVisible"
	attrCreated           = "CreatedTimestamp"
	attrModified          = "LastModifiedTimestamp"
	attrARN               = "QueueArn"
	attrDelayed           = "ApproximateNumberOfMessagesDelayed"
	attrDelay             = "DelaySeconds"
	attrWait              = "ReceiveMessageWaitTimeSeconds"
	attrRedrive           = "RedrivePolicy"
	attrFIFOQueue         = "FifoQueue"
	attrContentDedup      = "ContentBasedDeduplication"
	attrKMSKey            = "KmsMasterKeyId"
	attrKMSReuse          = "KmsDataKeyReusePeriodSeconds"
	attrDedupScope        = "DeduplicationScope"
	attrThroughput        = "FifoThroughputLimit"
	attrRedriveAllow      = "RedriveAllowPolicy"
	attrManagedEncryption = "SqsManagedSseEnabled"
	attrPublishTopic      = "PublishTopic" // LeaseMQ extension; see settings.Forwarding.PublishTopic
)

// attributeList lists the names of all queue attributes. AWS's come first, in the order of its API reference,
// followed by LeaseMQ's own.
var attributeList = []string{
	attrPolicy, attrVisibility, attrMaxMessageSize, attrRetention, attrMessages, attrNotVisible, attrCreated,
	attrModified, attrARN, attrDelayed, attrDelay, attrWait, attrRedrive, attrFIFOQueue, attrContentDedup,
	attrKMSKey, attrKMSReuse, attrDedupScope, attrThroughput, attrRedriveAllow, attrManagedEncryption,
	attrPublishTopic,
}

func isCount(name string) bool {
	return name == attrMessages || name == attrNotVisible || name == attrDelayed
}

// Values of the attributes DeduplicationScope, FifoThroughputLimit and KmsDataKeyReusePeriodSeconds.
const (
	scopeQueue      = "queue"
	scopeGroup      = "messageGroup"
	perQueue        = "perQueue"
	perGroup        = "perMessageGroupId"
	defaultKMSReuse = "300"
)

// attribute returns the value of the named queue attribute for GetQueueAttributes, and reports whether the attribute is
// set. The stats argument is used only for attributes that count messages.
func (req *request) attribute(q *core.Queue, stats *core.QueueStats, name string) (value string, ok bool) {
	c := &q.Config
	switch name {
	case attrARN:
		return req.arn(q.Name), true
	case attrCreated:
		return strconv.FormatInt(q.CreatedAt/1000, 10), true
	case attrModified:
		return strconv.FormatInt(q.ModifiedAt/1000, 10), true
	case attrDelay:
		return seconds(c.Delay), true
	case attrVisibility:
		return seconds(c.VisibilityTimeout), true
	case attrRetention:
		return seconds(c.Retention), true
	case attrWait:
		return seconds(c.ReceiveWait), true
	case attrMaxMessageSize:
		if c.MaxMessageBytes == 0 {
			return strconv.Itoa(maxMessageBytes), true
		}
		return strconv.FormatInt(c.MaxMessageBytes, 10), true
	case attrRedrive:
		return req.redrivePolicy(q)
	case attrRedriveAllow:
		value, ok = c.Attributes[name]
		return req.inRegion(value), ok
	case attrPublishTopic:
		return c.Forwarding.PublishTopic, c.Forwarding.PublishTopic != ""
	}
	if isCount(name) && stats != nil {
		return count(stats, name), true
	}
	if v, ok, isFIFO := fifoAttribute(c, name); isFIFO {
		return v, ok
	}
	return storedAttribute(c, name)
}

func seconds(d time.Duration) string { return strconv.FormatInt(int64(d/time.Second), 10) }

func count(stats *core.QueueStats, name string) string {
	n := stats.Ready
	switch name {
	case attrNotVisible:
		n = stats.InFlight
	case attrDelayed:
		n = stats.Delayed
	}
	return strconv.FormatInt(n, 10)
}

// fifoAttribute looks up an attribute that only FIFO queues have. It returns:
//   - value: the attribute's value
//   - ok: whether this queue is a FIFO queue
//   - known: whether the name is that of a FIFO-only attribute
func fifoAttribute(c *settings.QueueConfig, name string) (value string, ok, known bool) {
	isFIFO := c.Kind == settings.KindFIFO
	switch name {
	case attrFIFOQueue:
		return "true", isFIFO, true
	case attrContentDedup:
		return strconv.FormatBool(c.ContentDedup), isFIFO, true
	case attrDedupScope:
		if c.DedupScope == settings.DedupGroup {
			return scopeGroup, isFIFO, true
		}
		return scopeQueue, isFIFO, true
	case attrThroughput:
		if v, ok := c.Attributes[attrThroughput]; ok {
			return v, isFIFO, true
		}
		return perQueue, isFIFO, true
	}
	return "", false, false
}

// storedAttribute returns an attribute that is stored verbatim in QueueConfig.Attributes, and whether it is
// set.
func storedAttribute(c *settings.QueueConfig, name string) (value string, ok bool) {
	value, ok = c.Attributes[name]
	_, hasKey := c.Attributes[attrKMSKey]
	switch {
	case name == attrManagedEncryption && hasKey:
		return "false", true
	case name == attrManagedEncryption && !ok:
		return "false", true // unlike on AWS, because nothing is encrypted
	case name == attrKMSReuse && hasKey && !ok:
		return defaultKMSReuse, true
	case name == attrKMSReuse && !hasKey && value == defaultKMSReuse:
		return "", false
	}
	return value, ok
}

func invalidAttribute(name string) error {
	return fail(faultInvalidAttributeValue, "Invalid value for the parameter %s.", name)
}

// invalidAttributeFor returns the error for an invalid value of the named attribute, including the reason.
func invalidAttributeFor(name, reason string) error {
	return fail(faultInvalidAttributeValue, "Invalid value for the parameter %s. Reason: %s", name, reason)
}

func unknownAttribute(name string) error {
	return fail(faultInvalidAttributeName, "Unknown Attribute %s.", name)
}

// dropUnchanged removes the request's attributes that have the value that GetQueueAttributes reports for q. Setting them
// would hide them from policies, round them to seconds, or fail for a value outside the range of SQS.
func (req *request) dropUnchanged(q *core.Queue) {
	changed := map[string]bool{}
	for _, a := range req.params.attributes {
		name := a.name.view()
		value, ok := req.attribute(q, nil, name)
		// These are validated in any case: a read-only attribute, and a dead-letter queue that must exist.
		readOnly := name == attrARN || name == attrCreated || name == attrModified
		needsQueue := name == attrRedrive && !q.Config.Redelivery.OnDemand()
		if !ok || readOnly || needsQueue || value != a.value.view() {
			changed[attributeGroup(name)] = true
		}
	}
	kept := req.params.attributes[:0]
	for _, a := range req.params.attributes {
		if changed[attributeGroup(a.name.view())] {
			kept = append(kept, a)
		}
	}
	req.params.attributes = kept
}

// attributeGroup returns the same name for attributes that reconcile checks together.
func attributeGroup(name string) string {
	switch name {
	case attrKMSReuse, attrManagedEncryption:
		return attrKMSKey
	case attrThroughput:
		return attrDedupScope
	}
	return name
}

// applyAttributes applies the request's attributes to cfg. Unlike setAttributes, it also checks that the queue may use
// the dead-letter queue that a new RedrivePolicy names.
func (req *request) applyAttributes(cfg *settings.QueueConfig, name string, create bool) error {
	if err := req.setAttributes(cfg, create); err != nil {
		return err
	}
	for _, a := range req.params.attributes {
		if a.name.view() == attrRedrive && len(a.value) > 0 {
			return req.checkDeadLetterQueue(cfg, name, a.value)
		}
	}
	return nil
}

// setAttributes applies the request's attributes to cfg. It first clones cfg.Attributes, because that map may be shared
// with other copies of the configuration.
func (req *request) setAttributes(cfg *settings.QueueConfig, create bool) error {
	cfg.Attributes = maps.Clone(cfg.Attributes)
	var sse encryption
	for _, a := range req.params.attributes {
		name := string(a.name)
		if req.server.config.lenient() && ignoredByElasticMQ(cfg, name, create) {
			continue
		}
		if err := req.setAttribute(cfg, name, string(a.value), create); err != nil {
			return err
		}
		sse.record(name, a.value.view())
		cfg.SetExplicit(settingKeys(name)...)
	}
	return reconcile(cfg, sse)
}

// ignoredByElasticMQ reports whether ElasticMQ accepts an attribute that cannot apply to the queue: a FIFO attribute of
// a standard queue, or an unknown attribute of a new queue.
func ignoredByElasticMQ(cfg *settings.QueueConfig, name string, create bool) bool {
	_, isFIFO, fifoOnly := fifoAttribute(cfg, name)
	if fifoOnly && !isFIFO {
		return true
	}
	return create && !slices.Contains(attributeList, name)
}

// settingKeys returns the configuration keys that correspond to an SQS queue attribute. For example, DelaySeconds
// corresponds to "delay".
func settingKeys(attribute string) []string {
	return map[string][]string{
		attrDelay:          {"delay"},
		attrVisibility:     {"visibility_timeout"},
		attrRetention:      {"retention"},
		attrWait:           {"receive_wait"},
		attrMaxMessageSize: {"max_message_size"},
		attrRedrive:        {"dead_letter.queue", "dead_letter.max_receives"},
		attrContentDedup:   {"content_dedup"},
		attrDedupScope:     {"dedup_scope"},
		attrPublishTopic:   {"publish_topic"},
	}[attribute]
}

// encryption records the types of server-side encryption that a request enables.
type encryption struct{ kms, managed bool }

func (e *encryption) record(name, value string) {
	switch {
	case name == attrKMSKey && value != "":
		e.kms = true
	case name == attrManagedEncryption && strings.EqualFold(value, "true"):
		e.managed = true
	}
}

// reconcile checks and adjusts attributes that depend on each other, such as the two types of encryption. Call it after
// all attributes have been set.
func reconcile(cfg *settings.QueueConfig, asked encryption) error {
	switch {
	case asked.kms && asked.managed:
		return fail(faultInvalidAttributeName, "You can use one type of server-side encryption (SSE) at one time. "+
			"You can either enable KMS SSE or SQS SSE.")
	case asked.kms:
		// A KMS key replaces SQS-managed encryption, which stays off if the key is removed later.
		storeAttribute(cfg, attrManagedEncryption, "false")
	case asked.managed:
		delete(cfg.Attributes, attrKMSKey)
		delete(cfg.Attributes, attrKMSReuse)
	}
	if cfg.Attributes[attrThroughput] == perGroup && cfg.DedupScope != settings.DedupGroup {
		return invalidAttributeFor(attrThroughput,
			perGroup+" is allowed only when "+attrDedupScope+" is set to "+scopeGroup+".")
	}
	return nil
}

func (req *request) setAttribute(cfg *settings.QueueConfig, name, value string, create bool) error {
	longestDelay := req.server.config.maxDelaySeconds()
	shortestRetention := int64(60)
	longestRetention := int64(1_209_600)
	if year := int64(settings.MaxDelay / time.Second); req.server.config.lenient() {
		longestDelay = year
		shortestRetention = 0
		longestRetention = 100 * year
	}
	switch name {
	case attrDelay:
		return setSeconds(&cfg.Delay, name, value, 0, longestDelay)
	case attrVisibility:
		return setSeconds(&cfg.VisibilityTimeout, name, value, 0, maxVisibility)
	case attrRetention:
		return setSeconds(&cfg.Retention, name, value, shortestRetention, longestRetention)
	case attrWait:
		return setSeconds(&cfg.ReceiveWait, name, value, 0, maxWaitSeconds)
	case attrMaxMessageSize:
		n, err := strconv.ParseInt(value, 10, 64)
		if err != nil || n < 1024 || n > maxMessageBytes {
			return invalidAttribute(name)
		}
		cfg.MaxMessageBytes = n
		return nil
	case attrPolicy:
		if err := setStoredAttribute(cfg, name, value); err != nil || !req.server.enforcesPolicies() {
			return err
		}
		return checkNoDeny(value)
	case attrRedrive:
		return req.setRedrivePolicy(cfg, value)
	case attrRedriveAllow:
		if err := setRedriveAllow(cfg, value); err != nil {
			return err
		}
		return req.checkSourceRegions(value)
	case attrFIFOQueue, attrContentDedup, attrDedupScope, attrThroughput:
		return setFIFOAttribute(cfg, name, value, create)
	case attrPublishTopic:
		if !awswire.ValidText(bytesOf(value)) {
			return invalidAttribute(name)
		}
		cfg.Forwarding.PublishTopic = value // validated by the core
		return nil
	}
	return setStoredAttribute(cfg, name, value)
}

func setSeconds(field *time.Duration, name, value string, low, high int64) error {
	n, err := strconv.ParseInt(value, 10, 64)
	if err != nil || n < low || n > high {
		return invalidAttribute(name)
	}
	*field = time.Duration(n) * time.Second
	return nil
}

// setFIFOAttribute validates and sets a FIFO-only attribute.
func setFIFOAttribute(cfg *settings.QueueConfig, name, value string, create bool) error {
	if cfg.Kind != settings.KindFIFO {
		if name == attrFIFOQueue || name == attrContentDedup {
			return unknownAttribute(name)
		}
		return fail(faultInvalidAttributeName, "You can specify the %s only when FifoQueue is set to true.", name)
	}
	if name == attrFIFOQueue || name == attrContentDedup {
		value = strings.ToLower(value)
	}
	switch name + "=" + value {
	case attrFIFOQueue + "=true":
	case attrFIFOQueue + "=false":
		if !create {
			return invalidAttributeFor(attrFIFOQueue, "Modifying queue type is not supported.")
		}
		return invalidAttribute(name)
	case attrContentDedup + "=true":
		cfg.ContentDedup = true
	case attrContentDedup + "=false":
		cfg.ContentDedup = false
	case attrDedupScope + "=" + scopeQueue:
		cfg.DedupScope = settings.DedupQueue
	case attrDedupScope + "=" + scopeGroup:
		cfg.DedupScope = settings.DedupGroup
	case attrThroughput + "=" + perQueue, attrThroughput + "=" + perGroup:
		storeAttribute(cfg, name, value)
	default:
		return invalidAttribute(name)
	}
	return nil
}

// setStoredAttribute validates and stores an attribute that has no field in QueueConfig. An empty value
// removes the attribute.
func setStoredAttribute(cfg *settings.QueueConfig, name, value string) error {
	ok := false
	switch name {
	case attrPolicy:
		if value != "" {
			if err := checkPolicy(value); err != nil {
				return err
			}
		}
		ok = true
	case attrKMSKey:
		ok = len(value) <= 2048 && awswire.ValidText(bytesOf(value))
	case attrKMSReuse:
		n, err := strconv.ParseInt(value, 10, 64)
		ok = err == nil && 60 <= n && n <= 86_400
	case attrManagedEncryption:
		value = strings.ToLower(value)
		ok = value == "true" || value == "false"
	case "QueueName": // serverless-offline-sqs sends it. Other names get AWS's exact text, which test suites compare
		return fail(faultInvalidAttributeName, "Unknown Attribute QueueName. "+
			"To ignore it as ElasticMQ does, start the broker with --sqs-validation elasticmq.")
	default:
		return unknownAttribute(name)
	}
	if !ok {
		return invalidAttribute(name)
	}
	if value == "" {
		delete(cfg.Attributes, name)
		return nil
	}
	storeAttribute(cfg, name, value)
	return nil
}

func storeAttribute(cfg *settings.QueueConfig, name, value string) {
	if cfg.Attributes == nil {
		cfg.Attributes = make(map[string]string)
	}
	cfg.Attributes[name] = value
}

func isJSONObject(s string) bool {
	v := jsontext.Value(s)
	return v.IsValid() && v.Kind() == '{'
}

// AllowDeadLetter reports whether the source queue may use dlq as its dead-letter queue, according to dlq's
// RedriveAllowPolicy. It implements [plugins.QueuePolicy].
func (p *Plugin) AllowDeadLetter(dlq *settings.QueueConfig, source string) bool {
	return p.config.allowsDeadLetter(dlq, source)
}

// SetAttributes implements [plugins.QueuePolicy]. It replaces these SQS-specific attributes in cfg:
//   - Policy and RedriveAllowPolicy
//   - KmsMasterKeyId, KmsDataKeyReusePeriodSeconds and SqsManagedSseEnabled
//   - FifoThroughputLimit, for FIFO queues
//
// The values are validated as in SetQueueAttributes. On failure, cfg is unchanged and the error wraps
// [core.ErrInvalidConfig].
//
// SetAttributes rejects a Deny statement that the broker cannot enforce. Unlike the SQS API, it does so even without access
// keys. Otherwise, a reload that adds keys would invalidate the queues that the configuration declares.
func (p *Plugin) SetAttributes(cfg *settings.QueueConfig, attributes map[string]string) error {
	next := *cfg
	next.Attributes = nil
	var sse encryption
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		value := attributes[name]
		var err error
		switch name {
		case attrRedriveAllow:
			err = setRedriveAllow(&next, value)
		case attrPolicy, attrKMSKey, attrKMSReuse, attrManagedEncryption:
			err = setStoredAttribute(&next, name, value)
		case attrThroughput:
			err = setFIFOAttribute(&next, name, value, true)
		default:
			err = unknownAttribute(name)
			if slices.Contains(attributeList, name) {
				err = fmt.Errorf("the attribute %s is read-only or must be set through its dedicated queue setting",
					name)
			}
		}
		if err != nil {
			return fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
		}
		sse.record(name, value)
	}
	if err := reconcile(&next, sse); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
	}
	if err := checkNoDeny(attributes[attrPolicy]); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
	}
	*cfg = next
	return nil
}
