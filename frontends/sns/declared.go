package sns

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/declared"
)

const sectionTopics = "sns.topics"

// DeclaredDigest returns a text that changes whenever the declared topics do, or "" if there are none.
func (p *Plugin) DeclaredDigest(config any) string {
	var entries []string
	for _, t := range config.(*Config).Topics {
		entries = append(entries, fmt.Sprintf("%q %q %q", t.Name, t.Attributes, t.Tags))
		for _, s := range t.Subscriptions {
			entries = append(entries, fmt.Sprintf("%q %q %#v", t.Name, string(s.URL), s)) // s hides the URL's secrets
		}
	}
	if entries == nil {
		return ""
	}
	slices.Sort(entries)
	return declared.Digest(strings.Join(entries, "\n"))
}

// DeclaredSection returns the topics of a [Config], which the node applies.
func (p *Plugin) DeclaredSection(config any, c *core.Client) declared.Section {
	return &topicSection{topics: config.(*Config).Topics, client: c}
}

// topicSection implements declared.Section for the topics and their subscriptions. It never deletes a topic.
type topicSection struct {
	topics []Topic
	client *core.Client
	asked  bool // Apply has asked the unconfirmed endpoints to confirm, which a retry must not repeat

	// Set by Survey.
	*service   // nil if nothing is or was declared
	departures []declared.Departure
	kept       []declared.Departure // changed by command
}

func topicKey(topic, part string) declared.Key {
	return declared.Key{Section: sectionTopics, Name: topic, Part: part}
}

// parts returns the attributes and tags of a topic by their keys in the configuration.
func (r *topicRecord) parts() map[string]string {
	parts := map[string]string{}
	for name, value := range r.Attributes {
		parts["attributes."+name] = value
	}
	for name, value := range r.Tags {
		parts["tags."+name] = value
	}
	return parts
}

// declaredKey identifies a subscription by its endpoint. A URL may hold secrets, so the key has only its digest.
func (r *subscriptionRecord) declaredKey() declared.Key {
	endpoint := r.Endpoint
	if r.Protocol == protocolSQS {
		endpoint = endpoint[strings.LastIndexByte(endpoint, ':')+1:] // the region and the account may have changed
	}
	return topicKey(r.Topic, "subscriptions."+declared.Digest(r.Protocol+" "+endpoint))
}

func (r *subscriptionRecord) declaredValue() string {
	text, _ := json.Marshal(r.Attributes, json.Deterministic(true)) // the same for nil and an empty map
	return string(text)
}

// subject names a subscription in a declared.Change. Like loggedEndpoint, it omits what may be secret.
func (r *subscriptionRecord) subject() string {
	endpoint := "queue " + r.Endpoint[strings.LastIndexByte(r.Endpoint, ':')+1:]
	if u, err := url.Parse(r.Endpoint); err == nil && r.isHTTP() {
		endpoint = u.Scheme + "://" + u.Host
	}
	return fmt.Sprintf("subscription of %s to SNS topic %s", endpoint, r.Topic)
}

// Survey implements declared.Section.
func (d *topicSection) Survey(_ context.Context, memory declared.Memory) (declared.Survey, error) {
	survey := declared.Survey{Section: sectionTopics, Empty: len(d.topics) == 0, Entries: map[declared.Key]string{}}
	if survey.Empty && memory.Missing(survey) == nil {
		return survey, nil // a broker that declares no topics need not load any before it starts
	}
	handler, err := d.client.Service(pluginName)
	if err != nil {
		return survey, err
	}
	d.service = handler.(*service)
	for _, t := range d.topics {
		r, _ := t.record(topicRecord{Name: t.Name}) // Validate has reported any error
		for part, value := range r.parts() {
			survey.Entries[topicKey(t.Name, part)] = value
		}
		for _, s := range t.Subscriptions {
			sub, _ := s.record(d.aws, t.Name)
			survey.Entries[sub.declaredKey()] = sub.declaredValue()
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.departures = nil
	d.kept = nil
	depart := func(k declared.Key, value string, undo declared.Change) {
		if len(memory[k].Digests) == 0 || memory.Declared(k, value) {
			undo.Action = declared.Removed
			d.departures = append(d.departures, declared.Departure{Key: k, Undo: undo})
		} else {
			undo.Action = declared.Kept
			d.kept = append(d.kept, declared.Departure{Key: k, Undo: undo})
		}
	}
	for _, k := range memory.Missing(survey) {
		if t := d.topic(k.Name); t != nil {
			if value, isSet := t.settings.Load().parts()[k.Part]; isSet {
				depart(k, value, declared.Change{Subject: "SNS topic " + k.Name, Setting: k.Part, Old: value})
			}
		}
	}
	for _, sub := range d.subscriptions {
		k := sub.declaredKey()
		if _, listed := survey.Entries[k]; sub.Declared && !listed && sub.State != stateEnding {
			depart(k, sub.declaredValue(), declared.Change{Subject: sub.subject(), Old: declared.Summary(sub.Attributes)})
		}
	}
	survey.Departures = d.departures
	return survey, nil
}

// Apply implements declared.Section. It removes a subscription only once any replacement exists.
func (d *topicSection) Apply(ctx context.Context, pass *declared.Pass) error {
	if d.service == nil {
		return nil
	}
	refused := map[string]bool{} // by topic
	// Each step may wait for a commit, so the lock is released between them to let requests run.
	step := func(topic, subject string, f func() error) {
		d.mu.Lock()
		defer d.mu.Unlock()
		if err := f(); err != nil {
			refused[topic] = true
			pass.Refuse(sectionTopics, topic, subject, errors.New(plainText(err)))
		}
	}
	for _, t := range d.topics {
		step(t.Name, "SNS topic "+t.Name, func() error { return d.applyTopic(ctx, pass, &t) })
		for _, s := range t.Subscriptions {
			want, _ := s.record(d.aws, t.Name) // Validate has reported any error
			step(t.Name, want.subject(), func() error { return d.applySubscription(ctx, pass, want) })
		}
	}
	d.asked = true
	for _, departure := range d.departures {
		if pass.Undo[departure.Key] && !refused[departure.Name] {
			step(departure.Name, departure.Undo.Name(), func() error { return d.undo(ctx, pass, departure) })
		}
	}
	for _, kept := range d.kept {
		step(kept.Name, kept.Undo.Name(), func() error { return d.release(ctx, pass, kept) })
	}
	return awaitChanges(ctx, d.broker)
}

func (d *topicSection) applyTopic(ctx context.Context, pass *declared.Pass, topic *Topic) error {
	old := topicRecord{Name: topic.Name}
	t := d.topic(topic.Name)
	if t != nil {
		old = t.settings.Load().topicRecord
	}
	r, err := topic.record(old)
	subject := "SNS topic " + topic.Name
	changes := declared.Compare(subject, old.parts(), r.parts())
	if t == nil {
		changes = []declared.Change{{Action: declared.Created, Subject: subject, New: declared.Summary(r.parts())}}
	}
	if err == nil && changes != nil && !pass.DryRun {
		err = d.saveTopic(ctx, d.broker, r)
	}
	if err == nil {
		pass.Changed(changes...)
	}
	return err
}

func (d *topicSection) applySubscription(ctx context.Context, pass *declared.Pass, want subscriptionRecord) error {
	var old *subscription
	t := d.topic(want.Topic)
	if t != nil {
		old = t.find(&want)
	} else if !pass.DryRun {
		return errNoTopic()
	}
	changes := []declared.Change{{Action: declared.Created, Subject: want.subject(), New: declared.Summary(want.Attributes)}}
	if old != nil && old.State != stateEnding {
		changes = declared.Compare(want.subject(), old.Attributes, want.Attributes)
	}
	if !pass.DryRun {
		if err := d.saveDeclared(ctx, old, want); err != nil {
			return err
		}
	}
	pass.Changed(changes...)
	return nil
}

// saveDeclared creates a declared subscription, or updates old.
func (d *topicSection) saveDeclared(ctx context.Context, old *subscription, want subscriptionRecord) error {
	if old != nil {
		want.ID = old.ID
	}
	if err := d.authorize(d.broker, &want); err != nil {
		return err
	}
	// An endpoint that has not confirmed is asked again at each start and reload.
	if old == nil || (!old.delivers() && !d.asked) {
		want.URLBase = d.ownURL()
		return d.subscribe(ctx, d.broker, &want)
	}
	r := old.subscriptionRecord
	r.Attributes = want.Attributes
	r.User = nil
	r.DeadLetterUser = nil
	r.Operator = nil
	r.Declared = true
	if r.State == stateEnding {
		r.State = stateConfirmed
	}
	if reflect.DeepEqual(r, old.subscriptionRecord) {
		return nil
	}
	return d.saveSubscription(ctx, d.broker, r, "")
}

// declaredSubscription returns the subscription with a key, or nil.
func (d *topicSection) declaredSubscription(k declared.Key) *subscription {
	if t := d.topic(k.Name); t != nil && strings.HasPrefix(k.Part, "subscriptions.") {
		for _, sub := range t.subscriptions {
			if sub.Declared && sub.declaredKey() == k {
				return sub
			}
		}
	}
	return nil
}

// undo removes a subscription, or an attribute or tag of a topic.
func (d *topicSection) undo(ctx context.Context, pass *declared.Pass, departure declared.Departure) (err error) {
	t := d.topic(departure.Name)
	switch sub := d.declaredSubscription(departure.Key); {
	case pass.DryRun, t == nil:
	case sub != nil:
		err = d.end(ctx, sub)
	case departure.Undo.Setting != "":
		r := t.settings.Load().clone()
		kind, name, _ := strings.Cut(departure.Part, ".")
		if kind == "tags" {
			delete(r.Tags, name)
		} else {
			delete(r.Attributes, name)
		}
		err = d.saveTopic(ctx, d.broker, r)
	}
	if err == nil {
		pass.Changed(departure.Undo)
	}
	return err
}

// release leaves a subscription to the command that has changed it.
func (d *topicSection) release(ctx context.Context, pass *declared.Pass, kept declared.Departure) error {
	if sub := d.declaredSubscription(kept.Key); sub != nil && !pass.DryRun {
		r := sub.subscriptionRecord
		r.Declared = false
		r.Imported = true
		if err := d.saveSubscription(ctx, d.broker, r, ""); err != nil {
			return err
		}
	}
	pass.Changed(kept.Undo)
	return nil
}

// end gives a subscription no further messages. It remains until those in its outbox and its holding queue have left.
func (s *service) end(ctx context.Context, sub *subscription) error {
	mayHaveMessages := sub.isHTTP() || s.mayHold(ctx, sub)
	if !mayHaveMessages || sub.State != stateConfirmed {
		return s.deleteSubscription(ctx, s.broker, sub)
	}
	r := sub.subscriptionRecord
	r.State = stateEnding
	r.Token = "" // the endpoint could otherwise confirm the subscription again
	if err := s.saveSubscription(ctx, s.broker, r, ""); err != nil {
		return err
	}
	return s.deleteIfEnded(ctx, s.subscriptions[r.ID])
}

// deleteIfEnded deletes a subscription in stateEnding once it has no messages. The subscription may be nil.
func (s *service) deleteIfEnded(ctx context.Context, sub *subscription) error {
	if sub == nil || sub.State != stateEnding {
		return nil
	}
	if err := awaitChanges(ctx, s.broker); err != nil { // the last copies are then counted
		return err
	}
	if s.mayHold(ctx, sub) {
		return nil
	}
	if sub.isHTTP() {
		stats, err := s.broker.Stats(ctx, sub.queue)
		if err != nil || stats.Messages > 0 {
			return err
		}
	}
	return s.deleteSubscription(ctx, s.broker, sub)
}

// declaresTopic reports whether the configuration lists a topic.
func (p *Plugin) declaresTopic(name string) bool {
	return slices.ContainsFunc(*p.declared.Load(), func(t Topic) bool { return t.Name == name })
}

// declaresSubscription is like declaresTopic. A subscription can be left over from an earlier configuration.
func (p *Plugin) declaresSubscription(sub *subscription) bool {
	topics := *p.declared.Load()
	i := slices.IndexFunc(topics, func(t Topic) bool { return t.Name == sub.Topic })
	return sub.Declared && i >= 0 && slices.ContainsFunc(topics[i].Subscriptions, func(s Subscription) bool {
		if sub.isHTTP() {
			return string(s.URL) == sub.Endpoint
		}
		return s.Queue == sub.queue
	})
}

// ownURL returns the start of the URLs in the messages of a declared subscription.
func (s *service) ownURL() string {
	addrs := s.host.Addrs()
	scheme := "http://"
	addr := addrs["sqs"]
	if addr == "" {
		scheme = "https://"
		addr = addrs["sqs_tls"]
	}
	toLocalhost := strings.NewReplacer("[::]", "localhost", "0.0.0.0", "localhost")
	return cmp.Or(s.aws.URLBase, scheme+toLocalhost.Replace(cmp.Or(addr, "localhost")))
}
