package sqs

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// redrivePolicy returns the queue's RedrivePolicy attribute. The formatting must match AWS exactly, because Terraform
// compares the value with its saved state.
func (req *request) redrivePolicy(q *core.Queue) (string, bool) {
	c := &q.Config
	if c.Redelivery.DeadLetterQueue == "" {
		return "", false
	}
	b := append([]byte(nil), `{"deadLetterTargetArn":`...)
	b = awswire.AppendQuoted(b, bytesOf(req.arn(settings.DeadLetterName(c.Redelivery.DeadLetterQueue, q.Name))))
	b = append(b, `,"maxReceiveCount":`...)
	b = strconv.AppendInt(b, int64(c.Redelivery.MaxReceives), 10)
	return string(append(b, '}')), true
}

// RedrivePolicy keys and the range of maxReceiveCount.
const (
	keyTarget      = "deadLetterTargetArn"
	keyMaxReceives = "maxReceiveCount"

	minReceiveCount = 1
	maxReceiveCount = 1000
)

// setRedrivePolicy parses a policy such as {"deadLetterTargetArn":"...","maxReceiveCount":3} and stores it in cfg.
// maxReceiveCount may also be a JSON string. An empty value removes the policy.
func (req *request) setRedrivePolicy(cfg *settings.QueueConfig, value string) error {
	if value == "" {
		cfg.Redelivery.DeadLetterQueue = ""
		cfg.Redelivery.MaxReceives = 0
		cfg.Redelivery.ClientTarget = ""
		return nil
	}
	wrong := func(reason string) error { return invalid(text(value), attrRedrive, reason) }
	var p map[string]jsontext.Value
	if err := json.Unmarshal([]byte(value), &p); err != nil {
		return invalidAttributeFor(attrRedrive, "Redrive policy is not a valid JSON map.")
	}
	for _, key := range []string{keyMaxReceives, keyTarget} {
		if p[key] == nil {
			return wrong("Redrive policy does not contain mandatory attribute: " + key + ".")
		}
	}
	if len(p) > 2 && !req.server.config.lenient() {
		return wrong("Only following attributes are supported: [" + keyMaxReceives + ", " + keyTarget + "].")
	}
	count := unquoted(p[keyMaxReceives])
	target := unquoted(p[keyTarget])
	n, err := strconv.Atoi(count)
	if err != nil || n < minReceiveCount || n > maxReceiveCount {
		return wrong("Invalid value for maxReceiveCount: " + count +
			", valid values are from 1 to 1000 both inclusive.")
	}
	name, ok := req.server.config.parseARN(target)
	switch {
	case req.isForeignRegion(target):
		return wrong("Dead-letter target must be in same region as the source." + req.server.endpoint.Mismatch(target))
	case !ok || !req.usable(name):
		return wrong("Dead letter target does not exist." + req.server.endpoint.Mismatch(target))
	}
	cfg.Redelivery.DeadLetterQueue = name
	cfg.Redelivery.MaxReceives = n
	cfg.Redelivery.ClientTarget = name
	return nil
}

// unquoted returns the contents of v if it is a JSON string. Any other JSON value, such as a number, is returned as it
// was written.
func unquoted(v jsontext.Value) string {
	if s, err := jsontext.AppendUnquote(nil, v); err == nil {
		return string(s)
	}
	return string(v)
}

// checkDeadLetterQueue checks that the named queue can use the dead-letter queue in cfg:
//   - The dead-letter queue must exist.
//   - Both queues must be FIFO, or neither. Only AWS has this rule.
//   - The dead-letter queue's RedriveAllowPolicy must allow the named queue.
func (req *request) checkDeadLetterQueue(cfg *settings.QueueConfig, name string, value text) error {
	dlq, err := req.client.Queue(uncancelable(), cfg.Redelivery.DeadLetterQueue)
	switch {
	case errors.Is(err, core.ErrNoQueue):
		return invalid(value, attrRedrive, "Dead letter target does not exist.")
	case err != nil:
		return err
	case (dlq.Config.Kind == settings.KindFIFO) != (cfg.Kind == settings.KindFIFO) && !req.server.config.lenient():
		return invalid(value, attrRedrive, "Dead-letter queue must be same type of queue as the source.")
	}
	if !req.server.config.allowsDeadLetter(&dlq.Config, name) {
		policy := fmt.Sprintf("RedrivePolicy(maxReceiveCount=%d, deadLetterTargetArn=%s)",
			cfg.Redelivery.MaxReceives, req.arn(dlq.Name))
		return invalid(text(policy), attrRedrive, "The value for the dead-letter queue's RedriveAllowPolicy "+
			"attribute prevents you from completing this request.")
	}
	return req.checkOpen(&dlq)
}

// allowsDeadLetter reports whether a dead-letter queue's RedriveAllowPolicy accepts the named source queue.
func (c *Config) allowsDeadLetter(deadLetter *settings.QueueConfig, source string) bool {
	allow, err := parseRedriveAllow(deadLetter.Attributes[attrRedriveAllow])
	switch {
	case err != nil:
		return true // not expected: the policy was validated when it was set
	case allow.Permission == allowByQueue:
		return slices.ContainsFunc(allow.Sources, func(arn string) bool {
			name, ok := c.parseARN(arn)
			return ok && name == source
		})
	}
	return allow.Permission != allowNone
}

// Values of a RedriveAllowPolicy's redrivePermission field, and limits on the policy.
const (
	allowAll        = "allowAll"
	allowNone       = "denyAll"
	allowByQueue    = "byQueue"
	maxAllowSources = 10
)

// textNoRedriveAllow is the prefix of AWS's RedriveAllowPolicy errors.
const textNoRedriveAllow = "Amazon SQS can't create the redrive allow policy"

// redriveAllow is a dead-letter queue's parsed RedriveAllowPolicy, which says which source queues may use it.
type redriveAllow struct {
	Permission string   `json:"redrivePermission"`
	Sources    []string `json:"sourceQueueArns"`
}

// setRedriveAllow validates a RedriveAllowPolicy and stores it in canonical form. An empty value removes the policy.
func setRedriveAllow(cfg *settings.QueueConfig, value string) error {
	if value == "" {
		delete(cfg.Attributes, attrRedriveAllow)
		return nil
	}
	if len(value) > maxPolicyBytes {
		return invalidAttribute(attrRedriveAllow)
	}
	p, err := parseRedriveAllow(value)
	if err != nil {
		return err
	}
	storeAttribute(cfg, attrRedriveAllow, p.canonical())
	return nil
}

// checkSourceRegions refuses a RedriveAllowPolicy with a source queue in a foreign region.
func (req *request) checkSourceRegions(value string) error {
	p, err := parseRedriveAllow(value)
	if i := slices.IndexFunc(p.Sources, req.isForeignRegion); i >= 0 {
		const reason = textNoRedriveAllow +
			". All source queue ARNs must be in the same region as the current SQS queue."
		return invalid(text(value), attrRedriveAllow, reason+req.server.endpoint.Mismatch(p.Sources[i]))
	}
	return err
}

// parseRedriveAllow parses a RedriveAllowPolicy. An empty value allows all queues.
func parseRedriveAllow(value string) (redriveAllow, error) {
	if value == "" {
		return redriveAllow{Permission: allowAll}, nil
	}
	wrong := func(reason string) error {
		return invalid(text(value), attrRedriveAllow, textNoRedriveAllow+". "+reason)
	}
	unsupported := invalidAttributeFor(attrRedriveAllow, textNoRedriveAllow+", as it’s in an unsupported format.")
	var p redriveAllow
	if err := json.Unmarshal([]byte(value), &p, json.RejectUnknownMembers(true)); err != nil {
		return p, unsupported
	}
	switch p.Permission {
	case allowAll, allowNone:
		if len(p.Sources) > 0 {
			return p, wrong("To specify one or more source queue ARNs, you must set redrivePermission to byQueue.")
		}
	case allowByQueue:
		if len(p.Sources) == 0 {
			return p, wrong("When you specify the byQueue permission type, " +
				"you must also specify one or more sourceQueueArns values.")
		}
		if len(p.Sources) > maxAllowSources {
			return p, wrong("The maximum number of source queue ARNs you can specify is 10.")
		}
		if i := slices.IndexFunc(p.Sources, func(arn string) bool { return !isQueueARN(arn) }); i >= 0 {
			return p, wrong("The value " + p.Sources[i] + " of sourceQueueArns is not the ARN of a queue.")
		}
	default:
		return p, unsupported
	}
	return p, nil
}

// canonical returns the policy's normalized JSON encoding.
func (p redriveAllow) canonical() string {
	b := append([]byte(nil), `{"redrivePermission":`...)
	b = awswire.AppendQuoted(b, bytesOf(p.Permission))
	if len(p.Sources) > 0 {
		b = append(b, `,"sourceQueueArns":[`...)
		for i, arn := range p.Sources {
			if i > 0 {
				b = append(b, ',')
			}
			b = awswire.AppendQuoted(b, bytesOf(arn))
		}
		b = append(b, ']')
	}
	return string(append(b, '}'))
}

// isQueueARN reports whether arn is a well-formed queue ARN in any account.
func isQueueARN(arn string) bool {
	parts := awswire.SplitARN(arn)
	return len(parts) == 6 &&
		parts[0] == "arn" &&
		parts[2] == "sqs" &&
		isAccount(parts[4]) &&
		settings.ValidQueueName(parts[5])
}
