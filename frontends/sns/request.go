package sns

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

const (
	namespace = "http://sns.amazonaws.com/doc/2010-03-31/"
	pageSize  = 100
)

// request is one call of an action.
type request struct {
	*service
	awswire.Request
	params
	ctx      context.Context
	caller   *core.Client
	result   awswire.XML // content of the result element; nil if the action has none
	response awswire.Response
	logHint  string // follows the error in logs and traces, where AWS's text does not reveal the cause
}

// action is an SNS API operation.
type action struct {
	run func(*request) error
	// prepare, if set, does the slow checks before run. It runs without service.mu.
	prepare func(*request) error
	// publishes means that run needs no lock, and waits for its own commit.
	publishes bool
	public    bool // unauthenticated clients may call it; see awswire.Request.Public
}

// findAction returns the named action, whose run function is nil if there is none.
func findAction(name string) action {
	switch name {
	case "Publish":
		return action{run: publish, publishes: true}
	case "PublishBatch":
		return action{run: publishBatch, publishes: true}
	case "Subscribe":
		return action{run: subscribe, prepare: checkEndpoint}
	case "ConfirmSubscription":
		return action{run: confirmSubscription, public: true}
	case "Unsubscribe":
		return action{run: unsubscribe, prepare: awaitSubscription, public: true}
	case "SetSubscriptionAttributes":
		return action{run: setSubscriptionAttributes, prepare: awaitSubscription}
	case "DeleteTopic":
		return action{run: deleteTopic, prepare: awaitTopic}
	}
	return action{run: map[string]func(*request) error{
		"CreateTopic": createTopic, "ListTopics": listTopics,
		"GetTopicAttributes": getTopicAttributes, "SetTopicAttributes": setTopicAttributes,
		"TagResource": tagResource, "UntagResource": untagResource, "ListTagsForResource": listTags,
		"AddPermission": addPermission, "RemovePermission": removePermission,
		"GetDataProtectionPolicy": getDataProtectionPolicy, "PutDataProtectionPolicy": putDataProtectionPolicy,
		"ListSubscriptions": listSubscriptions, "ListSubscriptionsByTopic": listSubscriptionsByTopic,
		"GetSubscriptionAttributes": getSubscriptionAttributes,
	}[name]}
}

// ServeCall implements [core.CallHandler]. It returns as errors those that the SQS frontend reports in the same way for
// both services, such as a full queue or a failover.
func (s *service) ServeCall(ctx context.Context, c *core.Client, fields [][]byte) ([][]byte, error) {
	in, err := awswire.ParseRequest(fields)
	if err != nil {
		return nil, err
	}
	r := &request{service: s, Request: in, ctx: ctx, caller: c}
	out := &r.response
	out.Status = http.StatusOK
	out.ContentType = "text/xml"
	if key := s.signer.Load(); key != nil && string(in.Path) == key.path {
		out.Action = "GetCertificate"
		out.ContentType = "text/plain"
		out.Body = key.certificate
		return out.Fields(), nil
	}
	if out.Action, err = r.serve(); err == nil {
		out.Body = awswire.Result(namespace, out.Action, r.result, in.ID)
		return out.Fields(), nil
	}
	f := asFailure(err)
	if f == nil {
		return nil, err
	}
	x := awswire.XML(`<ErrorResponse xmlns="` + namespace + `">`)
	x.Group("Error", "Type", "Sender", "Code", f.code, "Message", f.message)
	x.Text("RequestId", string(in.ID))
	x.Close("ErrorResponse")
	out.Status = f.status
	out.Code = f.code
	out.Body = x
	out.Reason = f.withoutSecrets() + r.logHint
	return out.Fields(), nil
}

// serve runs the request's action and returns its name, which is empty if there is no such action.
func (r *request) serve() (name string, err error) {
	if strings.HasPrefix(string(r.Path), awswire.CertificatePrefix) {
		return "", fail(http.StatusNotFound, "NotFound", "Certificate does not exist")
	}
	if r.params, err = parseParams(r.Query, r.Body); err != nil {
		return "", fail(http.StatusBadRequest, "MalformedQueryString", "The request is malformed: %v.", err)
	}
	name = r.params["Action"]
	a := findAction(name)
	switch {
	case a.run == nil:
		return "", fail(http.StatusBadRequest, "InvalidAction",
			"The action %s is not valid for this endpoint. Mobile push and SMS are not supported.", name)
	case r.Public && !a.public:
		return name, errUnsigned()
	case a.publishes:
		return name, a.run(r)
	}
	return name, r.perform(a)
}

// perform runs an action that needs the lock.
func (r *request) perform(a action) error {
	if a.prepare != nil {
		if err := a.prepare(r); err != nil {
			return err
		}
	}
	err := r.locked(a.run)
	// The action may have made or seen a change that is not durable yet.
	return cmp.Or(awaitChanges(r.ctx, r.caller), err)
}

func (r *request) locked(run func(*request) error) error {
	defer r.turns.Take(r.caller.Principal().Name, nil)()
	r.mu.Lock()
	defer r.mu.Unlock()
	return run(r)
}

// awaitSubscription lets a subscription get its delayed copies before it changes. The action reports an invalid request.
func awaitSubscription(r *request) error {
	var active []*core.Subscribed
	_ = r.locked(func(r *request) error {
		if sub, _ := r.findSubscription(); sub != nil && !r.Public && r.owns(sub) {
			active = append(active, sub.active)
		}
		return nil
	})
	return overLimit("Throttled", core.AwaitCopies(r.ctx, active...))
}

// awaitTopic is like awaitSubscription for all subscriptions of a topic.
func awaitTopic(r *request) error {
	var active []*core.Subscribed
	_ = r.locked(func(r *request) error {
		arn := r.params["TopicArn"]
		name := arn[strings.LastIndexByte(arn, ':')+1:]
		if t := r.topic(name); t != nil && r.caller.Check(core.OnTopic(access.Manage, prefix+name)) == nil {
			for _, sub := range t.subscriptions {
				active = append(active, sub.active)
			}
		}
		return nil
	})
	return overLimit("Throttled", core.AwaitCopies(r.ctx, active...))
}

// failure is an SNS error that the client has caused.
type failure struct {
	status        int
	code, message string
}

// Error returns the message.
func (f *failure) Error() string { return f.message }

func fail(status int, code, format string, args ...any) error {
	const maxBytes = 2 << 10 // the message may quote the request
	message := fmt.Sprintf(format, args...)
	return &failure{status, code, message[:min(len(message), maxBytes)]}
}

const textInvalid = "Invalid parameter: "

func invalid(format string, args ...any) error {
	return fail(http.StatusBadRequest, "InvalidParameter", textInvalid+format, args...)
}

// inAttributes changes an error about one attribute to the form that it has for the parameter Attributes.
func inAttributes(err error) error {
	if f, ok := err.(*failure); ok && strings.HasPrefix(f.message, textInvalid) {
		return invalid("Attributes Reason: %s", f.message[len(textInvalid):])
	}
	return err
}

func errNull(member string) error {
	return fail(http.StatusBadRequest, "ValidationError",
		"1 validation error detected: Value null at '%s' failed to satisfy constraint: Member must not be null", member)
}

func errNoTopic() error { return fail(http.StatusNotFound, "NotFound", "Topic does not exist") }

func errUnsigned() error {
	return fail(http.StatusForbidden, "AuthorizationError", "The request must be signed")
}

// asFailure returns the SNS error for err, or nil if the client is not the cause.
func asFailure(err error) *failure {
	is := func(targets ...error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
	switch f, ok := errors.AsType[*failure](err); {
	case ok:
		return f
	case is(core.ErrForbidden):
		return &failure{http.StatusForbidden, "AuthorizationError", err.Error()}
	case is(quota.ErrRate) && is(fault.ErrInjected): // unlike Throttled, every SDK retries this code
		return &failure{http.StatusTooManyRequests, "Throttling", err.Error()}
	case is(quota.ErrRate):
		return &failure{http.StatusTooManyRequests, "Throttled", err.Error()}
	case is(core.ErrTooLarge, core.ErrRejected, core.ErrCrossShard, core.ErrInvalidArgument, core.ErrInvalidName,
		core.ErrInvalidTopic, core.ErrInvalidConfig, core.ErrDeadLetterQueue, core.ErrForward, core.ErrMissingGroup,
		core.ErrMissingDedupID):
		return &failure{http.StatusBadRequest, "InvalidParameter", textInvalid + err.Error()}
	}
	return nil
}

// overLimit converts an exceeded quota to the SNS error with the given code.
func overLimit(code string, err error) error {
	if errors.Is(err, core.ErrQuota) {
		return fail(http.StatusForbidden, code, "%v", err)
	}
	return err
}

// params holds Query parameters by name.
type params map[string]string

func parseParams(forms ...[]byte) (params, error) {
	p := make(params)
	var buf []byte
	for _, form := range forms {
		err := awswire.ScanQuery(form, func(name, value []byte) (err error) {
			buf, err = awswire.AppendUnescaped(slices.Grow(buf[:0], len(name)+len(value)), name)
			n := len(buf)
			if err == nil {
				buf, err = awswire.AppendUnescaped(buf, value)
			}
			if err == nil && !utf8.Valid(buf[n:]) {
				err = errors.New("a parameter is not valid UTF-8")
			}
			p[string(buf[:n])] = string(buf[n:])
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return p, nil
}

// list returns the items of a list or map in order. Given "Tags.member.", it turns "Tags.member.1.Key" into the parameter
// "Key" of the first item. The value of an item that has no fields has the empty name.
func (p params) list(prefix string) (items []params) {
	var byIndex map[int]params
	for name, value := range p {
		rest, ok := strings.CutPrefix(name, prefix)
		if !ok {
			continue
		}
		number, field, _ := strings.Cut(rest, ".")
		i, _ := strconv.Atoi(number)
		if byIndex == nil {
			byIndex = make(map[int]params)
		}
		if byIndex[i] == nil {
			byIndex[i] = make(params)
		}
		byIndex[i][field] = value
	}
	if byIndex == nil {
		return nil
	}
	for _, i := range slices.Sorted(maps.Keys(byIndex)) {
		items = append(items, byIndex[i])
	}
	return items
}

// values returns a list of strings.
func (p params) values(name string) (values []string) {
	for _, item := range p.list(name + ".member.") {
		values = append(values, item[""])
	}
	return values
}

// attributes returns the parameter Attributes.
func (p params) attributes() map[string]string {
	m := make(map[string]string)
	for _, item := range p.list("Attributes.entry.") {
		m[item["key"]] = item["value"]
	}
	return m
}

// setAttributes sets the parameter Attributes.
func (p params) setAttributes(attributes map[string]string) {
	for i, name := range slices.Sorted(maps.Keys(attributes)) {
		entry := "Attributes.entry." + strconv.Itoa(i+1)
		p[entry+".key"] = name
		p[entry+".value"] = attributes[name]
	}
}

// setEach calls set for each attribute, in name order, until it fails.
func setEach(attributes map[string]string, set func(name, value string) error) error {
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		if err := set(name, attributes[name]); err != nil {
			return err
		}
	}
	return nil
}

func (r *request) writeAttributes(attributes map[string]string) {
	r.result.Open("Attributes")
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		r.result.Group("entry", "key", name, "value", attributes[name])
	}
	r.result.Close("Attributes")
}

// resource returns the last part of the SNS ARN in a parameter. It reports whether the ARN is of this broker's account.
// From then on, the request has the region of the ARN.
func (r *request) resource(parameter string) (resource string, own bool, err error) {
	arn, ok := r.params[parameter]
	parts := awswire.SplitARN(arn)
	switch {
	case !ok:
		return "", false, invalid("%s Reason: no value for required parameter", parameter)
	case len(parts) < 6:
		return "", false, invalid("%s Reason: An ARN must have at least 6 elements, not %d", parameter, len(parts))
	case parts[0] != "arn" || parts[2] != "sns":
		return "", false, invalid("%s", parameter)
	case r.aws.Lenient:
	case r.aws.Region(parts[3]) != parts[3] || !awswire.ValidRegion(parts[3]):
		return "", false, invalid("%s%s", parameter, r.aws.Mismatch(arn))
	case parameter != "SubscriptionArn" && !r.reaches(parts[3], parts[5]):
		r.logHint = fmt.Sprintf(
			" (the ARN is for %s, but the request is for %s: change the client's region, or set sqs.region)",
			parts[3], r.Region)
		return "", false, invalid("%s", parameter)
	}
	if awswire.ValidRegion(parts[3]) {
		r.Region = strings.Clone(parts[3]) // a record may keep it
	}
	return parts[5], parts[4] == r.aws.Account || r.aws.Lenient, nil
}

// reaches reports whether the request may name a topic by its ARN in the given region. As on AWS, a signed request must be
// for that region. The exception is a topic without a region of its own, such as a declared one: the broker shows its ARN in
// the default region, so that ARN works for all clients.
func (r *request) reaches(region, topic string) bool {
	if !r.Signed || r.Region == "" || r.aws.Region(r.Region) == region {
		return true
	}
	t := r.topic(topic)
	return region == r.aws.Region("") && t != nil && t.settings.Load().Region == "" && r.mayUse(topic)
}

// arn returns the ARN of a topic or subscription in the request's region.
func (r *request) arn(resource string) string { return r.aws.ARN(r.Region, pluginName, resource) }

// after returns the position that the parameter NextToken stands for, or "".
func (r *request) after() (string, error) {
	position, err := base64.StdEncoding.DecodeString(r.params["NextToken"])
	if err != nil {
		return "", invalid("NextToken")
	}
	return string(position), nil
}

// endList closes a list. If it has more pages, next is the position of its last item.
func (r *request) endList(name, next string) {
	r.result.Close(name)
	if next != "" {
		r.result.Text("NextToken", base64.StdEncoding.EncodeToString([]byte(next)))
	}
}

// withoutSecrets returns the error's text as one line for traces and logs. An endpoint's URL can contain a password.
func (f *failure) withoutSecrets() string {
	if f.code == "MalformedQueryString" {
		return f.code
	}
	message, _, _ := strings.Cut(f.message, "://")
	return f.code + ": " + strings.ReplaceAll(message, "\n", " ")
}
