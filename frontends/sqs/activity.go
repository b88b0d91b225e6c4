package sqs

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/awswire"
)

// reportRefusal reports a failed request or batch entry to the connection's traces and the debug log.
func (req *request) reportRefusal(action string, f *failure) {
	if req.activity.Observed() {
		req.activity.Report(activity.Event{Kind: activity.Refused, Queue: req.namedQueue(), Detail: action, Reason: f.withoutSecrets()})
	}
}

// reportSuccess reports a request, unless its messages or the SNS response have been reported instead.
func (req *request) reportSuccess(action string) {
	if req.activity.Traced() && len(req.published)+len(req.deliveries)+len(req.settlements) == 0 && !strings.HasPrefix(action, serviceSNS) {
		req.activity.Report(activity.Event{Kind: activity.Request, Queue: req.namedQueue(), Detail: action})
	}
}

// namedQueue returns the queue that the request names, which need not exist.
func (req *request) namedQueue() string {
	if escaped, _ := splitQueueURL(req.params.queueURL); len(escaped) > 0 {
		name, _, _ := strings.Cut(string(escaped), "?")
		return match.Unescape(name)
	}
	return string(req.params.queueName)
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
	arn := req.queryValue("TopicArn")
	if arn == nil {
		arn = req.queryValue("TargetArn")
	}
	e := activity.Event{Kind: activity.Request, Protocol: serviceSNS, Detail: out.Action}
	e.Topic, _ = url.QueryUnescape(string(arn)) // the plugin refuses a malformed request
	switch out.Action {
	case "Publish":
		e.Kind = activity.Publish
	case "PublishBatch":
		e.Kind, e.Detail = activity.Publish, fmt.Sprintf("PublishBatch: %d of %d accepted", out.Received-out.Refused, out.Received)
	case "Subscribe":
		e.Kind = activity.Subscribe
	case "Unsubscribe":
		e.Kind = activity.Unsubscribe
	}
	if out.Code == "" {
		req.activity.Report(e)
	}
	if out.Reason != "" {
		e.Kind, e.Reason = activity.Refused, out.Reason
		req.activity.Report(e)
	}
}
