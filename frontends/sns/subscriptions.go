package sns

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/sns/internal/filter"
	"github.com/leasemq/broker/internal/fairshare"
)

// Limits of subscriptions.
const (
	maxSubscriptions  = 10_000 // per topic, so that one commit can delete them all
	maxFilterPolicies = 200    // per topic and user
	maxEndpointBytes  = 2 << 10
	tokenLifetime     = 48 * time.Hour
	idBytes           = 36 // of a subscription's ID, which is a UUID
)

// Protocols. Email and SMS subscriptions get no messages.
const (
	protocolSQS   = "sqs"
	protocolHTTP  = "http"
	protocolHTTPS = "https"
	protocolSMS   = "sms"
)

// Names of subscription attributes, and the values of FilterPolicyScope.
const (
	attrRaw           = "RawMessageDelivery"
	attrFilterPolicy  = "FilterPolicy"
	attrFilterScope   = "FilterPolicyScope"
	attrRedrivePolicy = "RedrivePolicy"
	scopeAttributes   = "MessageAttributes"
	scopeBody         = "MessageBody"
)

// The states of a subscription. The values are persisted.
const (
	statePending   = "pending"
	stateConfirmed = "confirmed"
	stateDeleted   = "deleted" // ended through its UnsubscribeURL; the endpoint can restore it until the token expires
	stateEnding    = "ending"  // has left the configuration, and is deleted once its waiting messages have been sent
)

// subscriptionRecord is the stored form of a subscription.
type subscriptionRecord struct {
	ID         string            `json:"id"`
	Topic      string            `json:"topic"`
	Protocol   string            `json:"protocol"`
	Endpoint   string            `json:"endpoint"`
	Attributes map[string]string `json:"attributes,omitempty"` // only those that differ from their defaults
	User       *access.User      `json:"user,omitzero"`        // see core.Subscription
	URLBase    string            `json:"url_base"`             // starts the URLs in the subscription's messages
	Declared   bool              `json:"declared,omitzero"`    // it comes from the configuration
	Region     string            `json:"region,omitzero"`      // of the Subscribe request, if it is known
	State      string            `json:"state"`
	// DeadLetterUser is the user who has chosen the dead-letter queue. If it is nil, User has.
	DeadLetterUser *access.User `json:"dead_letter_user,omitzero"`
	// Imported means that an operator has imported or added the subscription. Without it, Declared or User, its author is
	// unknown.
	Imported bool `json:"imported,omitzero"`
	// Operator is that operator, for a webhook; see core.Webhook. Older records lack it.
	Operator *access.User `json:"operator,omitzero"`
	// ConfirmedAt is when State last became stateConfirmed, in Unix milliseconds. Older records lack it.
	ConfirmedAt int64 `json:"confirmed_at,omitzero"`
	// Authenticated means that Unsubscribe needs a signature.
	Authenticated bool   `json:"authenticated,omitzero"`
	Token         string `json:"token,omitzero"`
	TokenExpires  int64  `json:"token_expires,omitzero"` // Unix milliseconds
	// SecretID means that the name of the outbox does not reveal the ID. It is set for every new subscription. Without it, the
	// ID is visible in metrics and logs, so the UnsubscribeURL also has a token; see signer.unsubscribeToken.
	SecretID bool `json:"secret_id,omitzero"`
}

// subscription is a parsed subscriptionRecord. A change replaces it; only the field active is ever modified.
type subscription struct {
	subscriptionRecord
	queue           string // gets the copies
	deadLetterQueue string
	raw             bool
	filter          *filter.Policy // nil accepts every message
	delivery        deliveryPolicy

	topic  *topic
	active *core.Subscribed // guarded by service.mu
	outbox *outbox          // nil unless the protocol is HTTP or HTTPS
}

func (r *subscriptionRecord) isHTTP() bool {
	return r.Protocol == protocolHTTP || r.Protocol == protocolHTTPS
}

// delivers reports whether the subscription's waiting messages are sent to its endpoint.
func (r *subscriptionRecord) delivers() bool {
	return r.State == stateConfirmed || r.State == stateEnding
}

// ended reports whether the subscription gets no new messages unless someone creates it again.
func (r *subscriptionRecord) ended() bool { return r.State == stateDeleted || r.State == stateEnding }

// arn returns the subscription's ARN in the region of its topic's ARN.
func (r *subscriptionRecord) arn(topicARN string) string { return topicARN + ":" + r.ID }

// outboxQueue returns the name of an HTTP subscription's internal queue.
func (r *subscriptionRecord) outboxQueue() string {
	if !r.SecretID {
		return outboxQueues + r.ID
	}
	sum := sha256.Sum256([]byte(r.ID))
	return outboxQueues + hex.EncodeToString(sum[:16])
}

func (r *subscriptionRecord) userName() string { return cmp.Or(r.User, new(access.User)).Name }

// filterBytes estimates the memory of the parsed filter policy. A list of numbers takes the most for its length.
func (s *subscription) filterBytes() int {
	return 16*len(s.Attributes[attrFilterPolicy]) + 64*min(s.filter.Cost(), 1000)
}

// shownEndpoint returns the endpoint without the password that a URL may have.
func (r *subscriptionRecord) shownEndpoint() string {
	if u, err := url.Parse(r.Endpoint); err == nil && r.isHTTP() && u.User != nil {
		return strings.Replace(u.Redacted(), ":xxxxx@", ":****@", 1)
	}
	return r.Endpoint
}

// set stores an attribute. An empty value removes a policy. Call parseSubscription after the last change.
func (r *subscriptionRecord) set(name, value string) (err error) {
	switch name {
	case attrRaw:
		if !strings.EqualFold(value, "true") && !strings.EqualFold(value, "false") {
			return invalid("%s: Invalid value [%s]. Must be true or false.", name, value)
		}
		value = strings.TrimPrefix(strings.ToLower(value), "false")
	case attrFilterScope:
		if value != scopeAttributes && value != scopeBody {
			return invalid("%s: Invalid value [%s]. Please use either MessageBody or MessageAttributes", name, value)
		}
		value = strings.TrimPrefix(value, scopeAttributes)
	case attrFilterPolicy, attrRedrivePolicy:
		if strings.Join(strings.Fields(value), "") == "{}" {
			value = ""
		}
	case attrDeliveryPolicy:
		if value, err = normalizeDelivery(value); err == nil && value != "" && !r.isHTTP() {
			err = invalid("%s: The attribute applies only to HTTP and HTTPS subscriptions.", name)
		}
	case "SubscriptionRoleArn", "ReplayPolicy":
		if strings.Trim(value, "{} \n") != "" {
			return invalid("%s: Firehose, archiving and replay are not supported.", name)
		}
		value = ""
	default:
		return invalid("AttributeName")
	}
	r.Attributes[name] = value
	if value == "" {
		delete(r.Attributes, name)
	}
	return err
}

type redrivePolicy struct {
	Target string `json:"deadLetterTargetArn"`
}

// queueName returns the name in the ARN of one of this broker's queues, or "".
func queueName(aws *awswire.Endpoint, arn string) string {
	p := awswire.SplitARN(arn)
	if len(p) < 6 || p[0] != "arn" || p[2] != "sqs" || !settings.ValidQueueName(p[5]) {
		return ""
	}
	if aws.Lenient {
		return p[5]
	}
	if !awswire.ValidRegion(p[3]) || aws.Mismatch(arn) != "" {
		return ""
	}
	return p[5]
}

// resolveQueue validates the protocol and the endpoint, and returns the queue that gets the subscription's copies.
func (r *subscriptionRecord) resolveQueue(aws *awswire.Endpoint) (queue string, err error) {
	switch r.Protocol {
	case protocolSQS:
		if queue = queueName(aws, r.Endpoint); queue == "" {
			return "", invalid("SQS endpoint ARN%s", aws.Mismatch(r.Endpoint))
		} else if isFIFO(queue) && !isFIFO(r.Topic) {
			return "", invalid(
				"Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics")
		}
		return queue, nil
	case protocolHTTP, protocolHTTPS:
		if u, bad := url.Parse(r.Endpoint); bad != nil || u.Scheme != r.Protocol || u.Hostname() == "" {
			err = invalid("Endpoint must match the specified protocol")
		}
		queue = r.outboxQueue()
	case "email", "email-json":
		if !strings.Contains(r.Endpoint, "@") {
			err = invalid("Email address")
		}
	case protocolSMS:
		number := r.Endpoint[:min(len(r.Endpoint), maxEndpointBytes)]
		if ok, _ := regexp.MatchString(`^\+?[0-9]+([-./]?[0-9]+)*$`, number); !ok {
			err = fail(http.StatusBadRequest, "InvalidParameter", "Invalid SMS endpoint: %s", r.Endpoint)
		}
		queue = smsQueue
	case "lambda", "firehose", "application":
		err = invalid(
			"Protocol Reason: %s is not supported, because the broker has no such service. Use sqs, http or https.",
			r.Protocol)
	default:
		err = invalid("Amazon SNS does not support this protocol string: %s", r.Protocol)
	}
	switch {
	case err != nil:
	case isFIFO(r.Topic):
		err = invalid("Invalid protocol type: %s Reason: Only queues can subscribe to a FIFO topic", r.Protocol)
	case len(r.Endpoint) > maxEndpointBytes:
		err = invalid("Endpoint Reason: The endpoint is longer than %d bytes", maxEndpointBytes)
	}
	return queue, err
}

func parseSubscription(aws *awswire.Endpoint, r subscriptionRecord) (s *subscription, err error) {
	r.URLBase = cmp.Or(aws.URLBase, r.URLBase)
	s = &subscription{subscriptionRecord: r, raw: r.Attributes[attrRaw] != ""}
	if s.queue, err = r.resolveQueue(aws); err != nil {
		return nil, err
	}
	s.filter, err = filter.Parse(r.Attributes[attrFilterPolicy], r.Attributes[attrFilterScope] == scopeBody)
	if errors.Is(err, filter.ErrNested) {
		return nil, invalid("Filter policy scope MessageAttributes does not support nested filter policy")
	} else if err != nil {
		return nil, invalid("%s: %v", attrFilterPolicy, err)
	}
	if text := r.Attributes[attrRedrivePolicy]; text != "" {
		var policy redrivePolicy
		if err := json.Unmarshal([]byte(text), &policy); err != nil {
			return nil, invalid("%s: failed to parse JSON. %v", attrRedrivePolicy, err)
		}
		switch s.deadLetterQueue = queueName(aws, policy.Target); {
		case s.deadLetterQueue == "":
			return nil, invalid("%s: deadLetterTargetArn is an invalid arn%s",
				attrRedrivePolicy, aws.Mismatch(policy.Target))
		case isFIFO(s.queue) && !isFIFO(s.deadLetterQueue):
			return nil, invalid("%s: must use a FIFO queue as DLQ for a FIFO Subscription to a FIFO Topic.",
				attrRedrivePolicy)
		case isFIFO(s.deadLetterQueue) && !isFIFO(r.Topic):
			return nil, invalid("%s: must use a standard queue as DLQ for a subscription to a standard topic.",
				attrRedrivePolicy)
		}
	}
	s.delivery, err = parseDelivery(r.Attributes[attrDeliveryPolicy])
	return s, err
}

// authorize checks that c could create a subscription with the settings of r, and that the user of r may have them.
func (s *service) authorize(c *core.Client, r *subscriptionRecord) error {
	sub, err := parseSubscription(s.aws, *r)
	if err != nil {
		return err
	}
	wanted := core.Subscription{Topic: prefix + r.Topic, DeadLetterQueue: sub.deadLetterQueue}
	if r.Protocol == protocolSQS {
		wanted.Queue = sub.queue
	}
	if c.ReservedQueue(wanted.Queue) || c.ReservedQueue(wanted.DeadLetterQueue) {
		return invalid("Endpoint Reason: The name of the queue is reserved for internal queues")
	}
	if err := wanted.Authorize(c); err != nil {
		return err
	}
	if c != s.broker { // the operator may declare a subscription for any queue
		if err := s.checkQueuePolicies(wanted.Queue, wanted.DeadLetterQueue); err != nil {
			return err
		}
	}
	policies := 0
	for _, other := range s.topic(r.Topic).subscriptions {
		if other.filter != nil && other.ID != r.ID && other.userName() == r.userName() {
			policies++
		}
	}
	if sub.filter != nil && policies >= maxFilterPolicies {
		return fail(http.StatusForbidden, "FilterPolicyLimitExceeded",
			"A user can have at most %d filter policies on a topic", maxFilterPolicies)
	}
	return nil
}

// admit checks that the topic has room for another subscription. A user may have three quarters of those that the others leave.
// If user is nil, only the topic's limit applies.
func (t *topic) admit(user *access.User) error {
	free := maxSubscriptions - len(t.subscriptions)
	if free <= 0 {
		return fail(http.StatusForbidden, "SubscriptionLimitExceeded", "A topic can have at most %d subscriptions",
			maxSubscriptions)
	}
	own := 0
	for _, sub := range t.subscriptions {
		if user != nil && sub.User != nil && sub.User.Name == user.Name {
			own++
		}
	}
	if int64(own) >= fairshare.OfRemainder(free) {
		return fail(http.StatusForbidden, "SubscriptionLimitExceeded",
			"The user %.100q has used its share of the topic's %d subscriptions", user.Name, maxSubscriptions)
	}
	return nil
}

// subscribe stores a subscription that is new or unconfirmed, and asks an HTTP endpoint to confirm it.
func (s *service) subscribe(ctx context.Context, c *core.Client, r *subscriptionRecord) error {
	old := s.subscriptions[r.ID]
	if old == nil {
		if err := s.topic(r.Topic).admit(r.User); err != nil {
			return err
		}
		r.ID = s.newID()
	}
	r.SecretID = old == nil || old.SecretID
	if old != nil && old.State == stateEnding { // the endpoint has confirmed, and keeps its waiting messages
		r.State = stateConfirmed
		r.Authenticated = old.Authenticated
		return s.saveSubscription(ctx, c, *r, "")
	}
	if r.Protocol == protocolSQS || r.Protocol == protocolSMS {
		r.State = stateConfirmed
		r.Authenticated = true
		return s.saveSubscription(ctx, c, *r, "")
	}
	if old != nil && old.State == statePending {
		r.Token = old.Token // the endpoint may not have used the earlier message yet
	}
	r.awaitConfirmation(statePending, s.host.Now())
	if r.isHTTP() {
		// Repeated requests must not fill the disk with messages for an endpoint that does not take them.
		if waiting, _ := s.broker.Stats(ctx, r.outboxQueue()); waiting.Messages < minWindow {
			return s.saveSubscription(ctx, c, *r, typeSubscribe)
		}
	}
	return s.saveSubscription(ctx, c, *r, "")
}

// awaitConfirmation sets the state to statePending or stateDeleted, and gives r a token for ConfirmSubscription unless it has
// one. The token is valid for tokenLifetime from now. It starts with the subscription's ID, by which the request finds r.
func (r *subscriptionRecord) awaitConfirmation(state string, now time.Time) {
	r.State = state
	r.TokenExpires = now.Add(tokenLifetime).UnixMilli()
	r.Token = cmp.Or(r.Token, hex.EncodeToString([]byte(r.ID+rand.Text())))
}

// newRecord returns the record for the parameters of Subscribe.
func (r *request) newRecord() (subscriptionRecord, error) {
	record := subscriptionRecord{
		Protocol:   r.params["Protocol"],
		Endpoint:   r.params["Endpoint"],
		URLBase:    string(r.URLBase),
		Attributes: map[string]string{},
	}
	t, err := r.findTopic("TopicArn", access.Read)
	if err != nil {
		return record, err
	}
	record.Topic = t.settings.Load().Name
	record.User = r.caller.User()
	record.Region = r.Region
	if r.aws.Lenient && record.Protocol == protocolSQS && queueName(r.aws, record.Endpoint) == "" {
		// Scripts for LocalStack 1 and earlier pass a queue's URL or name, or an ARN with the wrong service.
		name := record.Endpoint[strings.LastIndexAny(record.Endpoint, ":/")+1:]
		record.Endpoint = r.aws.ARN(r.Region, "sqs", name)
	}
	_, err = record.resolveQueue(r.aws)
	return record, err
}

// checkEndpoint refuses a subscription whose messages could not be sent.
func checkEndpoint(r *request) error {
	switch record, err := r.newRecord(); {
	case err != nil:
		return err
	case record.Protocol == protocolSMS && !r.host.Dev:
		return invalid(
			"Protocol Reason: sms is accepted only in development mode, because the broker cannot send text messages")
	case record.isHTTP():
		if err := r.dialer.check(r.ctx, record.Endpoint); err != nil {
			if r.caller.Principal().Broker { // the admin API knows the operator, and audits this status
				return denied("%v", err)
			}
			r.caller.Audit(audit.Denied, "subscription.endpoint", prefix+record.Topic)
			return invalid("Endpoint Reason: %v", err)
		}
	}
	return nil
}

func subscribe(r *request) error {
	record, err := r.newRecord()
	if err != nil {
		return err
	}
	given := r.attributes()
	old := r.topic(record.Topic).find(&record)
	if old != nil {
		record.ID = old.ID
	}
	if err = setEach(given, record.set); err == nil {
		err = r.authorize(r.caller, &record)
	}
	switch {
	case err != nil:
		return inAttributes(err)
	case old != nil && !old.ended() && !r.includes(old.Attributes, record.Attributes, given):
		return invalid("Attributes Reason: Subscription already exists with different attributes")
	case old != nil && old.State == statePending,
		old != nil && old.Protocol == protocolSQS && old.User != nil && r.lapsed(old):
		user := record.User
		record = old.subscriptionRecord
		record.User = user
		record.DeadLetterUser = cmp.Or(old.DeadLetterUser, old.User)
		if _, chosen := given[attrRedrivePolicy]; chosen {
			record.DeadLetterUser = nil
		}
		if err := r.authorize(r.caller, &record); err != nil {
			return err
		}
		fallthrough
	case old == nil || old.ended():
		record.Imported = false
		if record.User == nil {
			record.setOperator(access.OperatorOf(r.ctx))
		}
		if err := r.service.subscribe(r.ctx, r.caller, &record); err != nil {
			return overLimit("SubscriptionLimitExceeded", err)
		}
		r.caller.Audit(audit.Changed, "subscription.create", prefix+record.Topic)
		if record.Protocol != protocolSQS && !record.isHTTP() && r.placeholderWarning.Allow() {
			r.host.Logger.Warn("subscription will get no messages: the broker sends no email or SMS",
				"topic", record.Topic, "protocol", record.Protocol)
		}
	}
	sub := r.subscriptions[record.ID]
	if sub.State == stateConfirmed || strings.EqualFold(r.params["ReturnSubscriptionArn"], "true") {
		r.result.Text("SubscriptionArn", sub.arn(r.arn(sub.Topic)))
	} else {
		r.result.Text("SubscriptionArn", "pending confirmation")
	}
	return nil
}

// lapsed reports whether the user of a queue's subscription has lost the permissions for it. Whoever subscribes the queue
// again then takes that user's place.
func (s *service) lapsed(sub *subscription) bool {
	err := core.Subscription{Topic: prefix + sub.Topic, Queue: sub.queue, User: sub.User}.Authorize(s.broker)
	return errors.Is(err, core.ErrForbidden)
}

// confirmSubscription needs no permission, because only the endpoint knows the token. As on AWS, the token alone
// identifies the subscription, but a SubscribeURL must keep its region.
func confirmSubscription(r *request) error {
	if _, _, err := r.resource("TopicArn"); err != nil {
		return invalid("Topic%s", r.aws.Mismatch(r.params["TopicArn"]))
	}
	token, err := hex.DecodeString(r.params["Token"])
	if err != nil {
		return fail(http.StatusBadRequest, "InvalidParameter", "Invalid token")
	}
	sub := r.subscriptions[string(token[:min(len(token), idBytes)])]
	if sub == nil ||
		subtle.ConstantTimeCompare([]byte(sub.Token), []byte(r.params["Token"])) != 1 ||
		r.host.Now().UnixMilli() >= sub.TokenExpires {
		return invalid("Token")
	}
	if !r.Signed && sub.Region != "" && r.aws.Region(sub.Region) != r.aws.Region(r.Region) {
		return invalid("Topic")
	}
	if err := r.checkPolicy(sub.topic); err != nil {
		return err
	}
	authenticate := strings.EqualFold(r.params["AuthenticateOnUnsubscribe"], "true")
	if authenticate && (r.Public || !r.Signed) {
		return errUnsigned()
	}
	r.result.Text("SubscriptionArn", sub.arn(r.arn(sub.Topic)))
	if sub.State == stateConfirmed && (sub.Authenticated || !authenticate) {
		return nil
	}
	record := sub.subscriptionRecord
	record.State = stateConfirmed
	record.Authenticated = authenticate
	return overLimit("SubscriptionLimitExceeded", r.saveSubscription(r.ctx, r.caller, record, ""))
}

// owns reports whether the caller may see and change a subscription. Its ID is a secret, because the ID is all that an
// UnsubscribeURL needs. A queue's subscription also belongs to the users who could have created it.
func (r *request) owns(sub *subscription) bool {
	if r.Public {
		return false
	}
	isSubscriber := sub.User != nil && sub.User.Name == r.caller.Principal().Name
	if isSubscriber || r.mayManage(sub.Topic) {
		return true
	}
	return sub.Protocol == protocolSQS &&
		r.caller.Check(core.OnQueue(access.Manage|access.Write, sub.queue)) == nil &&
		r.caller.Check(core.OnTopic(access.Read, prefix+sub.Topic)) == nil
}

// findSubscription returns the subscription in the parameter SubscriptionArn, or nil if there is none.
func (r *request) findSubscription() (*subscription, error) {
	resource, own, err := r.resource("SubscriptionArn")
	topic, id, found := strings.Cut(resource, ":")
	if err == nil && (!found || len(id) != idBytes) {
		err = invalid("SubscriptionId")
	}
	if sub := r.subscriptions[id]; err == nil && own && sub != nil && sub.Topic == topic && sub.State != stateDeleted {
		return sub, nil
	}
	return nil, err
}

// ownSubscription is like findSubscription, but fails unless the subscription exists and the caller owns it.
func (r *request) ownSubscription() (*subscription, error) {
	sub, err := r.findSubscription()
	switch {
	case err != nil:
		return nil, err
	case sub == nil:
		return nil, fail(http.StatusNotFound, "NotFound", "Subscription does not exist%s",
			r.aws.Mismatch(r.params["SubscriptionArn"]))
	case !r.owns(sub):
		return sub, r.caller.Authorize(core.OnTopic(access.Manage, prefix+sub.Topic))
	}
	return sub, r.checkPolicy(sub.topic)
}

// hasUnsubscribeURL reports whether a request with the ID of an HTTP subscription has all secrets of its UnsubscribeURL.
func (r *request) hasUnsubscribeURL(sub *subscription) bool {
	return sub.SecretID ||
		subtle.ConstantTimeCompare([]byte(r.signer.Load().unsubscribeToken(sub.ID)), []byte(r.params["Token"])) == 1
}

func unsubscribe(r *request) error {
	sub, err := r.findSubscription()
	if sub == nil {
		return err
	}
	allowedByURL := sub.isHTTP() && !sub.Authenticated && r.hasUnsubscribeURL(sub)
	signedByOwner := r.Signed && r.owns(sub)
	if allowedByURL || r.owns(sub) {
		if err := r.checkPolicy(sub.topic); err != nil {
			return err
		}
	}
	switch {
	case allowedByURL && sub.State == stateConfirmed && !signedByOwner:
		// Anyone who has seen a message can do this, so the endpoint is told how to undo it.
		record := sub.subscriptionRecord
		record.Token = ""
		record.awaitConfirmation(stateDeleted, r.host.Now())
		err = r.saveSubscription(r.ctx, r.caller, record, typeUnsubscribe)
	case r.Public, !r.Signed && sub.isHTTP() && !allowedByURL:
		return errUnsigned()
	case !r.owns(sub):
		return r.caller.Authorize(core.OnTopic(access.Manage, prefix+sub.Topic))
	default:
		err = r.deleteSubscription(r.ctx, r.caller, sub)
	}
	if err == nil {
		r.caller.Audit(audit.Changed, "subscription.delete", prefix+sub.Topic)
	}
	return err
}

// shownARNs returns the endpoint or RedrivePolicy of a subscription for the caller. In the subscriber's region, that is the
// text as it was written, which may name a queue in another region. Terraform compares the two.
func (r *request) shownARNs(sub *subscription, text string) string {
	if r.aws.Region(sub.Region) == r.aws.Region(r.Region) && !sub.Declared {
		return text
	}
	return r.aws.InRegion(r.Region, text)
}

func getSubscriptionAttributes(r *request) error {
	sub, err := r.ownSubscription()
	if err != nil {
		return err
	}
	t := sub.topic.settings.Load()
	all := map[string]string{
		"SubscriptionArn":              sub.arn(r.arn(sub.Topic)),
		"TopicArn":                     r.arn(sub.Topic),
		"Owner":                        r.aws.Account,
		"Protocol":                     sub.Protocol,
		"Endpoint":                     r.shownARNs(sub, sub.shownEndpoint()),
		"SubscriptionPrincipal":        r.aws.UserARN(r.Region, sub.userName()),
		"PendingConfirmation":          strconv.FormatBool(sub.State == statePending),
		"ConfirmationWasAuthenticated": strconv.FormatBool(sub.Authenticated),
		attrRaw:                        "false",
		attrFilterScope:                scopeAttributes,
	}
	maps.Copy(all, sub.Attributes)
	if policy, ok := all[attrRedrivePolicy]; ok {
		all[attrRedrivePolicy] = r.shownARNs(sub, policy)
	}
	if sub.filter == nil {
		delete(all, attrFilterScope)
	}
	if sub.isHTTP() {
		all["EffectiveDeliveryPolicy"] = toJSON(t.delivery.apply(sub.delivery))
	}
	r.writeAttributes(all)
	return nil
}

func setSubscriptionAttributes(r *request) error {
	return r.editSubscription(map[string]string{r.params["AttributeName"]: r.params["AttributeValue"]})
}

// editSubscription sets attributes. It keeps the subscription's user, who has chosen its endpoint. The caller needs the
// same permissions, and becomes the user only of a dead-letter queue that it chooses.
func (r *request) editSubscription(attributes map[string]string) error {
	sub, err := r.ownSubscription()
	if err != nil {
		return err
	}
	record := sub.subscriptionRecord
	record.Attributes = maps.Collect(maps.All(record.Attributes))
	if err := setEach(attributes, record.set); err != nil {
		return err
	}
	if err := r.authorize(r.caller, &record); err != nil {
		return err
	}
	if edited, _ := parseSubscription(r.aws, record); edited.deadLetterQueue != sub.deadLetterQueue { // authorize has parsed it
		record.DeadLetterUser = r.caller.User()
	}
	if err = r.saveSubscription(r.ctx, r.caller, record, ""); err == nil {
		r.caller.Audit(audit.Changed, "subscription.configure", prefix+sub.Topic)
	}
	return overLimit("SubscriptionLimitExceeded", err)
}

func listSubscriptions(r *request) error { return r.writeSubscriptions(r.names) }

func listSubscriptionsByTopic(r *request) error {
	t, err := r.findTopic("TopicArn", access.See)
	if err != nil {
		return err
	}
	return r.writeSubscriptions([]string{t.settings.Load().Name})
}

// writeSubscriptions writes one page of the caller's subscriptions to the given topics, which are sorted.
func (r *request) writeSubscriptions(topics []string) error {
	after, err := r.after()
	afterTopic, afterID, _ := strings.Cut(after, ":")
	start, _ := slices.BinarySearch(topics, afterTopic)
	n := 0
	last := ""
	r.result.Open("Subscriptions")
	for _, name := range topics[start:] {
		t := r.topic(name)
		for _, sub := range t.subscriptions {
			onEarlierPage := name == afterTopic && sub.ID <= afterID
			if onEarlierPage || !r.owns(sub) {
				continue
			}
			n++
			if n > pageSize {
				r.endList("Subscriptions", last)
				return err
			}
			// Unlike AWS, also for an HTTP endpoint that has not confirmed, so that its owner can remove it.
			arn := sub.arn(r.arn(sub.Topic))
			if sub.State == stateDeleted {
				arn = "Deleted"
			} else if sub.State == statePending && !sub.isHTTP() {
				arn = "PendingConfirmation"
			}
			r.result.Group("member", "SubscriptionArn", arn, "Owner", r.aws.Account, "Protocol", sub.Protocol,
				"Endpoint", r.shownARNs(sub, sub.shownEndpoint()), "TopicArn", r.arn(name))
			last = name + ":" + sub.ID
		}
	}
	r.endList("Subscriptions", "")
	return err
}

// describeFilter returns the filter policy as taps and traces show it.
func (r *subscriptionRecord) describeFilter() string {
	if r.Attributes[attrFilterScope] == scopeBody {
		return "on the body: " + r.Attributes[attrFilterPolicy]
	}
	return r.Attributes[attrFilterPolicy]
}
