package sns

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// TopicRequest is the body of PUT /api/v1/plugins/sns/topics/NAME. The topic keeps its other attributes.
type TopicRequest struct {
	ContentDedup    bool `json:"content_dedup,omitzero"`     // only for a FIFO topic
	MaxMessageBytes int  `json:"max_message_bytes,omitzero"` // zero means 256 KiB
}

// SubscriptionRequest is the body of POST /api/v1/plugins/sns/topics/NAME/subscriptions, where it needs either Queue or
// URL, and of PUT .../subscriptions/ID, where it has neither. The fields are those of [Subscription].
type SubscriptionRequest struct {
	Queue             string `json:"queue,omitzero"`
	URL               string `json:"url,omitzero"`
	Raw               bool   `json:"raw,omitzero"`
	FilterPolicy      string `json:"filter_policy,omitzero"`
	FilterPolicyScope string `json:"filter_policy_scope,omitzero"`
	DeadLetterQueue   string `json:"dead_letter_queue,omitzero"`
}

func (in SubscriptionRequest) settings() *Subscription {
	return &Subscription{
		Queue: in.Queue, URL: configs.SecretURL(in.URL), Raw: in.Raw, DeadLetterQueue: in.DeadLetterQueue,
		FilterPolicy: in.FilterPolicy, FilterPolicyScope: in.FilterPolicyScope,
	}
}

// addAdminRoutes registers the plugin's part of the admin API.
func (p *Plugin) addAdminRoutes() {
	change := func(pattern, action string, serve func(*adminRequest) (any, error)) {
		p.host.Admin(pattern, plugins.OperatorRoute{Action: action, Handler: p.changeHandler(serve)})
	}
	change("PUT /topics/{topic}", "topic.put", (*adminRequest).putTopic)
	change("DELETE /topics/{topic}", "topic.delete", (*adminRequest).removeTopic)
	change("POST /topics/{topic}/subscriptions", "subscription.create", (*adminRequest).addSubscription)
	change("PUT /topics/{topic}/subscriptions/{id}", "subscription.configure", (*adminRequest).putSubscription)
	change("DELETE /topics/{topic}/subscriptions/{id}", "subscription.delete", (*adminRequest).removeSubscription)
	change("POST /topics/{topic}/subscriptions/{id}/resume", "subscription.resume", (*adminRequest).resumeSubscription)
	p.host.Admin("GET /topics", plugins.StatusRoute{Handler: p.statusHandler((*service).serveTopics)})
	p.host.Admin("GET /topics/{topic}/subscriptions",
		plugins.StatusRoute{Handler: p.statusHandler((*service).serveSubscriptions)})
	p.host.Admin("POST /signing-key", http.HandlerFunc(p.replaceKey))
}

// statusHandler responds with the result of serve. A nil result has no body.
func (p *Plugin) statusHandler(serve func(*service, *http.Request) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body any
		s, err := p.awaitService(r.Context())
		if err == nil {
			body, err = serve(s, r)
		}
		status := http.StatusOK
		if err != nil {
			f := adminFailure(err)
			status = f.status
			body = map[string]any{"error": map[string]string{"code": f.code, "message": plainText(f)}}
		} else if body == nil {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = fmt.Fprintln(w, toJSON(body)) // fails only if the client has left
	})
}

// adminFailure gives an error the status and code that it has in the admin API.
func adminFailure(err error) *failure {
	f := asFailure(err)
	switch {
	case errors.Is(err, core.ErrNotPrimary):
		return &failure{http.StatusServiceUnavailable, "not_primary", err.Error()}
	case f == nil:
		return &failure{http.StatusServiceUnavailable, "busy", err.Error()}
	case f.status == http.StatusConflict: // not from the SNS API
		return f
	case f.status == http.StatusNotFound:
		return &failure{f.status, "no_definition", f.message}
	case f.code == "AuthorizationError":
		return &failure{f.status, "forbidden", f.message}
	case f.status == http.StatusBadRequest:
		return &failure{f.status, "invalid_argument", f.message}
	}
	return &failure{http.StatusTooManyRequests, "quota_exceeded", f.message}
}

// adminRequest is a change through the admin API. It runs an action of the SNS API as the operator.
type adminRequest struct {
	*request
	http      *http.Request
	name      string  // of the topic
	ifVersion *uint64 // nil if the request has no condition
	// ifSubscriptions is a further condition for the removal of a topic, or nil.
	ifSubscriptions *uint64
}

func (p *Plugin) changeHandler(serve func(*adminRequest) (any, error)) http.Handler {
	return p.statusHandler(func(s *service, in *http.Request) (any, error) {
		r := &request{service: s, ctx: in.Context(), caller: s.operator}
		r.Signed = true
		r.URLBase = []byte(s.ownURL())
		a := &adminRequest{request: r, http: in, name: in.PathValue("topic")}
		r.params = params{"TopicArn": r.arn(a.name)}
		query, err := url.ParseQuery(in.URL.RawQuery)
		if err != nil {
			return nil, invalid("%v", err)
		}
		for name, values := range query {
			version, err := strconv.ParseUint(values[0], 10, 64)
			valid := len(values) == 1 && err == nil
			removesTopic := in.Method == http.MethodDelete && in.PathValue("id") == ""
			switch {
			case valid && name == "if_version":
				a.ifVersion = &version
			case valid && name == "if_subscriptions" && removesTopic:
				a.ifSubscriptions = &version
			default:
				return nil, invalid("invalid query parameter %.100q: use only if_version, "+
					"or if_subscriptions to remove a topic, with a number", name)
			}
		}
		return serve(a)
	})
}

func (a *adminRequest) decode(body any) error {
	if err := json.UnmarshalRead(a.http.Body, body, json.RejectUnknownMembers(true)); err != nil {
		return invalid("invalid request body: %v", err)
	}
	return nil
}

// performAs runs the slow checks of the named action, and then run with the lock held.
func (a *adminRequest) performAs(name string, run func(*request) error) error {
	a.params["Action"] = name
	return a.perform(action{prepare: findAction(name).prepare, run: run})
}

// checkVersion applies if_version to a resource, whose version is 0 if it does not exist.
func (a *adminRequest) checkVersion(what string, version uint64) error {
	switch {
	case a.ifVersion == nil || *a.ifVersion == version:
		return nil
	case *a.ifVersion == 0:
		return fail(http.StatusConflict, "definition_exists", "%s already exists", what)
	}
	return fail(http.StatusConflict, "definition_changed", "%s was changed or removed by another request", what)
}

// errDeclared refuses a change that the next reload or restart would undo.
func errDeclared(what string) error {
	return fail(http.StatusConflict, "from_file", "%s is declared in sns.topics; change it in the configuration file",
		what)
}

// checkTopic checks that the request may create, change or delete its topic.
func (a *adminRequest) checkTopic() error {
	what := fmt.Sprintf("the SNS topic %.300q", a.name)
	var version uint64
	if t := a.topic(a.name); t != nil {
		version = t.settings.Load().version()
	}
	if err := a.checkVersion(what, version); err != nil {
		return err
	}
	if a.declaresTopic(a.name) {
		return errDeclared(what)
	}
	return nil
}

func (a *adminRequest) putTopic() (any, error) {
	var in TopicRequest
	if err := a.decode(&in); err != nil {
		return nil, err
	}
	attributes := map[string]string{
		attrFIFO:         strconv.FormatBool(isFIFO(a.name)),
		attrContentDedup: strconv.FormatBool(in.ContentDedup),
		attrMaxBytes:     "",
	}
	if in.MaxMessageBytes != 0 {
		attributes[attrMaxBytes] = strconv.Itoa(in.MaxMessageBytes)
	}
	// The configuration's checks have clearer errors than CreateTopic.
	if _, err := (&Topic{Name: a.name, Attributes: attributes}).record(topicRecord{Name: a.name}); err != nil {
		return nil, invalid("%v", err)
	}
	a.params["Name"] = a.name
	a.setAttributes(attributes)
	return nil, a.performAs("CreateTopic", func(r *request) error {
		if err := a.checkTopic(); err != nil {
			return err
		}
		if r.topic(a.name) == nil {
			return createTopic(r)
		}
		return r.editTopic("TopicArn", func(t *topicRecord) error { return setEach(attributes, t.set) })
	})
}

func (a *adminRequest) removeTopic() (any, error) {
	return nil, a.performAs("DeleteTopic", func(r *request) error {
		if err := a.checkTopic(); err != nil {
			return err
		}
		t := r.topic(a.name)
		if t == nil {
			return errNoTopic()
		}
		if a.ifSubscriptions != nil && *a.ifSubscriptions != subscriptionsVersion(t.subscriptions) {
			return fail(http.StatusConflict, "definition_changed",
				"the subscriptions of the SNS topic %.300q were changed by another request", a.name)
		}
		return deleteTopic(r)
	})
}

// addSubscription responds with the [SubscriptionStatus].
func (a *adminRequest) addSubscription() (any, error) {
	var in SubscriptionRequest
	if err := a.decode(&in); err != nil {
		return nil, err
	}
	want, err := in.settings().record(a.aws, a.name)
	if err != nil {
		return nil, invalid("%v", err)
	}
	attributes, _ := in.settings().attributes(a.aws) // with the defaults, which an existing subscription must have too
	a.params["Protocol"] = want.Protocol
	a.params["Endpoint"] = want.Endpoint
	a.setAttributes(attributes)
	var sub *subscription
	err = a.performAs("Subscribe", func(r *request) error {
		t := r.topic(a.name)
		if t == nil {
			return errNoTopic()
		}
		old := t.find(&want)
		if old != nil && old.ended() {
			old = nil
		}
		if err := a.checkVersion("the subscription", old.version()); err != nil {
			return err
		}
		err := subscribe(r)
		if same := t.find(&want); err == nil && r.pauseReason(same) != "" {
			err = a.adopt(same)
		}
		sub = t.find(&want)
		return err
	})
	if err != nil {
		return nil, err
	}
	return a.status(a.ctx, sub), nil
}

func (a *adminRequest) putSubscription() (any, error) {
	var in SubscriptionRequest
	if err := a.decode(&in); err != nil {
		return nil, err
	}
	if in.Queue != "" || in.URL != "" {
		return nil, invalid("the endpoint of a subscription cannot be changed; omit queue and url")
	}
	attributes, err := in.settings().attributes(a.aws)
	if err != nil {
		return nil, invalid("%v", err)
	}
	return nil, a.changeSubscription("SetSubscriptionAttributes", func(sub *subscription) error {
		if in.DeadLetterQueue == sub.deadLetterQueue {
			delete(attributes, attrRedrivePolicy) // keeps the ARN as the subscriber wrote it
		} else if in.DeadLetterQueue != "" {
			// The operator is not a user, so the subscriber's permissions will apply to the dead-letter queue.
			dead := core.Subscription{Topic: prefix + a.name, DeadLetterQueue: in.DeadLetterQueue, User: sub.User}
			if err := dead.Authorize(a.caller); err != nil {
				return err
			}
		}
		return a.editSubscription(attributes)
	})
}

func (a *adminRequest) removeSubscription() (any, error) {
	return nil, a.changeSubscription("Unsubscribe", func(sub *subscription) error {
		if sub.State == stateDeleted { // the SNS API no longer knows it, but its endpoint could restore it
			return a.deleteSubscription(a.ctx, a.caller, sub)
		}
		return unsubscribe(a.request)
	})
}

// changeSubscription performs an action on the subscription in the request's path.
func (a *adminRequest) changeSubscription(action string, change func(*subscription) error) error {
	var id string
	for _, sub := range a.subscriptionsOf(a.name) {
		if sub.publicID() == a.http.PathValue("id") {
			id = sub.ID
		}
	}
	a.params["SubscriptionArn"] = a.arn(a.name + ":" + id)
	return a.performAs(action, func(r *request) error {
		sub := r.subscriptions[id]
		switch err := a.checkVersion("the subscription", sub.version()); {
		case err != nil:
			return err
		case sub == nil:
			return fail(http.StatusNotFound, "NotFound", "Subscription does not exist")
		case r.declaresSubscription(sub):
			return errDeclared("the subscription")
		}
		return change(sub)
	})
}

// publicID identifies a subscription in the admin API without revealing its ID, which is a secret.
func (s *subscription) publicID() string {
	sum := sha256.Sum256([]byte(s.ID))
	return hex.EncodeToString(sum[:8])
}

// version returns the value for if_version.
func (r *topicRecord) version() uint64 { return hashVersion(r.Name, r.Attributes) }

// version returns the value for if_version, which is 0 for a nil subscription.
func (s *subscription) version() uint64 {
	if s == nil {
		return 0
	}
	return hashVersion(s.ID, s.Attributes)
}

// subscriptionsVersion returns the value for if_subscriptions. It changes when a subscription is added or removed.
func subscriptionsVersion(subscriptions []*subscription) uint64 {
	ids := map[string]string{}
	for _, sub := range subscriptions {
		ids[sub.ID] = ""
	}
	return hashVersion("", ids)
}

// hashVersion returns a positive number that JavaScript can represent.
func hashVersion(name string, attributes map[string]string) uint64 {
	content, _ := json.Marshal(attributes, json.Deterministic(true)) // the same for nil and an empty map
	sum := sha256.Sum256(append(content, name...))
	return binary.BigEndian.Uint64(sum[:])>>12 + 1
}
