package sqs

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// reportRefusal reports a failed request or batch entry to the connection's traces and the log.
func (req *request) reportRefusal(action string, f *failure) {
	if !req.activity.Observed() {
		return
	}
	e := activity.Event{Kind: activity.Refused, Queue: req.namedQueue(), Detail: action, Reason: f.withoutSecrets()}
	if _, decoded := req.server.actions[action]; !decoded {
		e.Detail = cmp.Or(req.namedAction(), action)
		if req.response.query() && req.queryService() == serviceSNS {
			e.Protocol = serviceSNS
			e.Topic = req.namedTopic()
		}
	}
	req.activity.Report(e)
}

// namedAction returns the action that the request names, which need not exist.
func (req *request) namedAction() string {
	if target := req.http.Request.Header.Peek("X-Amz-Target"); target != nil && !req.response.query() {
		return strings.TrimPrefix(string(target), targetPrefix)
	}
	if req.queryValue("Version") == nil {
		return "" // the body may not be a form
	}
	return string(req.queryValue("Action"))
}

// namedTopic returns the ARN or name of the topic that an SNS request concerns.
func (req *request) namedTopic() string {
	value := func(name string) string {
		s, _ := url.QueryUnescape(string(req.queryValue(name))) // the plugin refuses a malformed request
		return s
	}
	subscribed := value("SubscriptionArn")
	subscribed = subscribed[:max(0, strings.LastIndexByte(subscribed, ':'))] // the ID at the end authorizes Unsubscribe
	return cmp.Or(value("TopicArn"), value("TargetArn"), value("ResourceArn"), subscribed, value("Name"))
}

// reportSuccess reports a request, unless its messages or the SNS response have been reported instead.
func (req *request) reportSuccess(action string) {
	if req.activity.Traced() &&
		len(req.published)+len(req.deliveries)+len(req.settlements) == 0 &&
		!strings.HasPrefix(action, serviceSNS) {
		req.activity.Report(activity.Event{Kind: activity.Request, Queue: req.namedQueue(), Detail: action})
	}
}

// namedQueue returns the queue that the request names, which need not exist.
func (req *request) namedQueue() string {
	if escaped, _ := splitQueueURL(req.params.queueURL); len(escaped) > 0 {
		name, _, _ := strings.Cut(string(escaped), "?")
		return match.Unescape(name)
	}
	return cmp.Or(string(req.params.queueName), string(req.params.move.source))
}

// withoutSecrets returns the error's text without the credentials, receipt handle or content that it may quote.
func (f *failure) withoutSecrets() string {
	code := f.fault.info().code
	switch f.fault {
	case faultSignature, faultIncompleteSignature, faultUnknownKey, faultReceiptHandle, faultMalformed:
		return code
	}
	if !strings.HasPrefix(f.message, "Value ") {
		return f.Error()
	}
	if i := strings.LastIndex(f.message, " for parameter "); i >= 0 {
		return code + ": Value" + f.message[i:]
	}
	return code
}

// reportSNS counts and reports an SNS request for the connection. The plugin cannot, because it may run on another shard.
func (req *request) reportSNS(out *awswire.Response) {
	if c, ok := req.http.Conn().(*conn); ok {
		c.Traffic().AddOwn(traffic.Received, out.Received)
		c.Traffic().AddOwn(traffic.Refused, out.Refused)
		if out.Reason != "" {
			c.Traffic().AddOwn(traffic.Errors, 1)
		}
	}
	if !req.activity.Observed() {
		return
	}
	e := activity.Event{
		Kind:     activity.Request,
		Protocol: serviceSNS,
		Topic:    req.namedTopic(),
		Detail:   cmp.Or(out.Action, req.namedAction()),
	}
	switch out.Action {
	case "Publish":
		e.Kind = activity.Publish
	case "PublishBatch":
		e.Kind = activity.Publish
		e.Detail = fmt.Sprintf("PublishBatch: %d of %d accepted", out.Received-out.Refused, out.Received)
	case "Subscribe":
		e.Kind = activity.Subscribe
	case "Unsubscribe":
		e.Kind = activity.Unsubscribe
	}
	if out.Code == "" {
		req.activity.Report(e)
	}
	for reason := range strings.Lines(out.Reason) {
		e.Kind = activity.Refused
		e.Reason = strings.TrimSpace(reason)
		req.activity.Report(e)
	}
}
