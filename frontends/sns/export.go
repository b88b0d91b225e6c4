package sns

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// mask replaces the password and the query of an exported URL.
const mask = "****"

// exportedTopic is a topic in a definitions file.
type exportedTopic struct {
	Name                 string                 `json:"name"`
	Attributes           map[string]string      `json:"attributes,omitempty"`
	Tags                 map[string]string      `json:"tags,omitempty"`
	DataProtectionPolicy string                 `json:"data_protection_policy,omitzero"`
	Subscriptions        []exportedSubscription `json:"subscriptions,omitempty"`
}

// exportedSubscription refers to queues by name, because another broker can have another region or account.
type exportedSubscription struct {
	Protocol        string            `json:"protocol"`
	Endpoint        string            `json:"endpoint"`
	Attributes      map[string]string `json:"attributes,omitempty"`
	DeadLetterQueue string            `json:"dead_letter_queue,omitzero"`
	User            *access.User      `json:"user,omitzero"`             // whose permissions limit the subscription
	DeadLetterUser  *access.User      `json:"dead_letter_user,omitzero"` // if another user has chosen the dead-letter queue
	// NoOwner means that the author is unknown. It keeps an import of an unedited export from adopting the subscription.
	NoOwner bool `json:"no_owner,omitzero"`
	// RemovedOperator is the removed operator of a webhook, which an import keeps paused. Whoever imports any other webhook
	// without a user becomes its operator.
	RemovedOperator *access.User `json:"removed_operator,omitzero"`
	// UserIsKey is ignored. Older exports have it.
	UserIsKey bool `json:"user_is_key,omitzero"`
}

func (s *subscription) exported() exportedSubscription {
	e := exportedSubscription{
		Protocol: s.Protocol, Endpoint: s.shownEndpoint(), Attributes: maps.Clone(s.Attributes),
		DeadLetterQueue: s.deadLetterQueue, User: s.User, DeadLetterUser: s.DeadLetterUser, NoOwner: s.unattributed(),
	}
	if operator := s.webhook().Operator; operator != nil && operator.Retired() {
		e.RemovedOperator = operator
	}
	delete(e.Attributes, attrRedrivePolicy)
	if s.Protocol == protocolSQS {
		e.Endpoint = s.queue
	} else if base, _, found := strings.Cut(e.Endpoint, "?"); found && s.isHTTP() {
		e.Endpoint = base + "?" + mask
	}
	return e
}

func (e exportedSubscription) sameSettings(o exportedSubscription) bool {
	return e.DeadLetterQueue == o.DeadLetterQueue && maps.Equal(e.Attributes, o.Attributes)
}

func (e exportedSubscription) parse(aws *awswire.Endpoint, topic string) (*subscription, error) {
	r := subscriptionRecord{
		Topic:          topic,
		Protocol:       e.Protocol,
		Endpoint:       e.Endpoint,
		Attributes:     map[string]string{},
		User:           e.User,
		DeadLetterUser: e.DeadLetterUser,
		Imported:       !e.NoOwner,
		Operator:       e.RemovedOperator,
	}
	if e.Protocol == protocolSQS {
		r.Endpoint = aws.ARN("", "sqs", e.Endpoint)
	}
	if err := setEach(e.Attributes, r.set); err != nil {
		return nil, err
	}
	if e.DeadLetterQueue != "" {
		policy, _ := json.Marshal(redrivePolicy{aws.ARN("", "sqs", e.DeadLetterQueue)}) // cannot fail
		r.Attributes[attrRedrivePolicy] = string(policy)
	}
	return parseSubscription(aws, r)
}

// exportedWithPause is like subscription.exported, but also keeps an import from resuming the webhook of an operator who has
// lost access in another way than by a removal.
func (s *service) exportedWithPause(sub *subscription) exportedSubscription {
	e := sub.exported()
	if operator := sub.webhook().Operator; operator != nil && !operator.Retired() && s.pauseReason(sub) != "" {
		e.RemovedOperator = new(operator.Retire())
	}
	return e
}

// Export implements [plugins.Exporter]. Each object is a topic with its subscriptions.
func (p *Plugin) Export(ctx context.Context) (objects [][]byte, err error) {
	s, err := p.awaitService(ctx)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range s.names {
		t := s.topic(name)
		r := t.settings.Load()
		e := exportedTopic{
			Name:                 name,
			Attributes:           r.Attributes,
			Tags:                 r.Tags,
			DataProtectionPolicy: r.DataProtectionPolicy,
		}
		for _, sub := range t.subscriptions {
			if !sub.ended() {
				e.Subscriptions = append(e.Subscriptions, s.exportedWithPause(sub))
			}
		}
		object, err := json.Marshal(e, json.Deterministic(true))
		if err != nil {
			return nil, err
		}
		objects = append(objects, object)
	}
	return objects, nil
}

// Import implements [plugins.Exporter]. The endpoint of a new HTTP subscription must confirm it.
func (p *Plugin) Import(ctx context.Context, object []byte, dryRun bool) (changes, warnings []string, err error) {
	var e exportedTopic
	if err := json.Unmarshal(object, &e, json.RejectUnknownMembers(true)); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
	}
	s, err := p.awaitService(ctx)
	if err != nil {
		return nil, nil, err
	}
	im := topicImport{service: s}
	if err := im.run(ctx, e, dryRun); err != nil {
		return nil, nil, err
	}
	return im.changes, im.warnings, awaitChanges(ctx, s.broker)
}

// topicImport imports one topic.
type topicImport struct {
	*service
	changes, warnings []string
	steps             []func() error // one for each change
}

func (im *topicImport) run(ctx context.Context, e exportedTopic, dryRun bool) error {
	im.mu.Lock()
	defer im.mu.Unlock()
	if err := im.planTopic(ctx, e); err != nil {
		return fmt.Errorf("%w: %v", core.ErrInvalidArgument, err)
	}
	if dryRun {
		return nil
	}
	for _, step := range im.steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (im *topicImport) add(change string, step func() error) {
	im.changes = append(im.changes, change)
	im.steps = append(im.steps, step)
}

func (im *topicImport) planTopic(ctx context.Context, e exportedTopic) error {
	old := topicRecord{Name: e.Name}
	t := im.topic(e.Name)
	if t != nil {
		old = t.settings.Load().topicRecord
	}
	r, err := (&Topic{Name: e.Name, Attributes: e.Attributes, Tags: e.Tags}).record(old)
	if err = cmp.Or(err, checkDocument("data_protection_policy", e.DataProtectionPolicy)); err != nil {
		return err
	}
	r.DataProtectionPolicy = cmp.Or(e.DataProtectionPolicy, old.DataProtectionPolicy)
	newPolicy := r.Attributes[attrPolicy] != old.Attributes[attrPolicy] || r.DataProtectionPolicy != old.DataProtectionPolicy
	if newPolicy && r.restrictions().Deny != "" && im.aws.EnforcesPolicies() {
		return fmt.Errorf("invalid policy: %s", awswire.TextNoDeny)
	}
	save := func() error { return im.saveTopic(ctx, im.broker, r) }
	if t == nil {
		t = new(topic)
		im.add("create SNS topic "+e.Name+describeValues(nil, r.shownValues()), save)
	} else if !maps.Equal(r.Attributes, old.Attributes) ||
		!maps.Equal(r.Tags, old.Tags) ||
		r.DataProtectionPolicy != old.DataProtectionPolicy {
		im.add("update SNS topic "+e.Name+describeValues(old.shownValues(), r.shownValues()), save)
	}
	if len(e.Subscriptions) > maxSubscriptions {
		return fmt.Errorf("a topic can have at most %d subscriptions", maxSubscriptions)
	}
	var listed topic
	after := topic{subscriptions: slices.Clone(t.subscriptions)}
	for i, exported := range e.Subscriptions {
		sub, err := exported.parse(im.aws, e.Name)
		switch {
		case err != nil:
		case sub.isHTTP() && strings.Contains(sub.Endpoint, mask):
			im.skipMasked(t, sub)
		case listed.find(&sub.subscriptionRecord) != nil:
			err = errors.New("listed twice")
		default:
			listed.subscriptions = append(listed.subscriptions, sub)
			existing := t.find(&sub.subscriptionRecord)
			err = im.planSubscription(ctx, existing, sub)
			if existing == nil {
				err = cmp.Or(err, after.admit(sub.User))
				after.subscriptions = append(after.subscriptions, sub)
			}
		}
		if err != nil {
			return fmt.Errorf("subscriptions[%d]: %w", i, err)
		}
	}
	return nil
}

// shownValues returns the settings of a topic for describeValues.
func (r *topicRecord) shownValues() map[string]string {
	values := map[string]string{"data_protection_policy": r.DataProtectionPolicy}
	maps.Copy(values, r.Attributes)
	for name, value := range r.Tags {
		values["tags."+name] = value
	}
	return values
}

// shownValues returns the settings of a subscription for describeValues.
func (s *subscription) shownValues() map[string]string {
	values := map[string]string{"dead_letter_queue": s.deadLetterQueue}
	maps.Copy(values, s.exported().Attributes)
	return values
}

// describeValues returns the end of the description of a change, which has the old and new values that differ.
func describeValues(old, next map[string]string) string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(old)), maps.Keys(next))
	slices.Sort(names)
	var parts []string
	for _, name := range slices.Compact(names) {
		if old[name] != next[name] {
			parts = append(parts, name+": "+cmp.Or(old[name], "(none)")+" -> "+cmp.Or(next[name], "(none)"))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + strings.Join(parts, "; ") + ")"
}

// skipMasked warns about a subscription whose URL is incomplete, unless the topic already has it.
func (im *topicImport) skipMasked(t *topic, sub *subscription) {
	want := sub.exported()
	if !slices.ContainsFunc(t.subscriptions, func(other *subscription) bool {
		have := other.exported()
		return have.Endpoint == want.Endpoint && have.sameSettings(want) && !sub.adopts(other)
	}) {
		im.warnings = append(im.warnings, fmt.Sprintf(
			"skipped the subscription of %s to SNS topic %s: replace %s in its URL with the secret",
			sub.loggedEndpoint(), sub.Topic, mask))
	}
}

// planSubscription plans to replace old, which may be nil.
func (im *topicImport) planSubscription(ctx context.Context, old, sub *subscription) error {
	subject := fmt.Sprintf("subscription of %s to SNS topic %s", sub.loggedEndpoint(), sub.Topic)
	switch {
	case sub.Protocol == protocolSQS && im.broker.ReservedQueue(sub.queue),
		im.broker.ReservedQueue(sub.deadLetterQueue):
		return errors.New("the name of the queue is reserved for internal queues")
	case old == nil && sub.Protocol == protocolSMS && !im.host.Dev:
		return errors.New("sms is accepted only in development mode")
	case old == nil || old.ended():
		r := sub.subscriptionRecord
		r.URLBase = im.ownURL()
		if r.User == nil && r.Imported && r.Operator == nil {
			r.setOperator(access.OperatorOf(ctx))
		}
		if old != nil {
			r.ID = old.ID
		}
		if sub.isHTTP() {
			im.warnings = append(im.warnings, "the "+subject+
				" gets messages only once the endpoint confirms it; its host must be in sns.allowed_endpoints")
		}
		im.add("create "+subject+describeValues(nil, sub.shownValues()), func() error { return im.subscribe(ctx, im.broker, &r) })
	case sub.adopts(old):
		r := old.subscriptionRecord
		r.User = nil
		r.Attributes = sub.Attributes
		r.DeadLetterUser = sub.DeadLetterUser
		r.setOperator(access.OperatorOf(ctx))
		change := "adopt " + subject + describeValues(old.shownValues(), sub.shownValues())
		im.add(change, func() error { return im.saveSubscription(ctx, im.broker, r, "") })
	case old.exported().sameSettings(sub.exported()):
	case old.Declared:
		return errors.New("the subscription is declared in sns.topics; change it in the configuration file")
	default:
		r := old.subscriptionRecord
		r.Attributes = sub.Attributes
		if sub.deadLetterQueue != old.deadLetterQueue {
			r.DeadLetterUser = sub.DeadLetterUser
		}
		change := "update " + subject + describeValues(old.shownValues(), sub.shownValues())
		im.add(change, func() error { return im.saveSubscription(ctx, im.broker, r, "") })
	}
	return nil
}
