package sqs

import (
	"bytes"
	"cmp"
	"context"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

// The AWS services that share the listener, by their names in a signature's scope.
const (
	serviceSQS = "sqs"
	serviceSNS = "sns"
	serviceSTS = "sts"
)

// The API versions in their Query requests.
const (
	versionSQS = "2012-11-05"
	versionSNS = "2010-03-31"
	versionSTS = "2011-06-15"
)

// queryValue returns the last value of a Query parameter, still escaped, or nil.
func (req *request) queryValue(name string) (found []byte) {
	visit := func(key, value []byte) error {
		if string(key) == name {
			found = value
		}
		return nil
	}
	// The action reports malformed parameters.
	_ = awswire.ScanQuery(req.http.URI().QueryString(), visit)
	_ = awswire.ScanQuery(req.body, visit)
	return found
}

// queryService returns the service that a Query request is for. The action does not decide that, because both SQS and SNS
// have AddPermission. Requests that people write by hand often lack the version, however.
func (req *request) queryService() string {
	switch version := req.queryValue("Version"); {
	case string(version) == versionSNS:
		return serviceSNS
	case string(version) == versionSTS:
		return serviceSTS
	case version != nil:
		return serviceSQS
	}
	switch action := req.queryValue("Action"); {
	case string(action) == "GetCallerIdentity":
		return serviceSTS
	case req.queryValue("TopicArn") != nil, req.queryValue("TargetArn") != nil, req.queryValue("ResourceArn") != nil,
		bytes.Contains(action, []byte("Topic")), bytes.Contains(bytes.ToLower(action), []byte("subscri")):
		return serviceSNS
	}
	return serviceSQS
}

// isSigned reports whether the request has a signature, valid or not.
func (req *request) isSigned() bool {
	return req.http.Request.Header.Peek("Authorization") != nil ||
		bytes.Contains(req.http.URI().QueryString(), []byte("X-Amz-Signature="))
}

// checkScope refuses a request that is signed for another service.
func (req *request) checkScope(service string) error {
	_, byCertificate := req.certificateUser()
	if byCertificate || req.server.keys.Load() == nil || !req.isSigned() {
		return nil
	}
	return req.authFailure(req.claim.CheckService(service))
}

// isPublicURL reports whether the request follows a URL from an SNS message, and would be refused if it had to
// authenticate. Subscribers have no access keys; the token or subscription ID in the URL authorizes them.
func (req *request) isPublicURL() bool {
	if !req.http.IsGet() || req.isSigned() {
		return false
	}
	if bytes.HasPrefix(req.http.Path(), []byte(awswire.CertificatePrefix)) {
		return true
	}
	action := string(req.http.QueryArgs().Peek("Action"))
	if action != "ConfirmSubscription" && action != "Unsubscribe" {
		return false
	}
	return req.server.keys.Load() != nil || req.requiresLogin() || req.checkSameSite() != nil || req.mayBeEmbedded()
}

// callSNS passes the request to the SNS plugin, and returns the action's name for metrics.
func (req *request) callSNS(public bool) (name string, err error) {
	req.traffic = cmp.Or(req.server.endpoint.SNSTraffic, req.traffic)
	req.response.xml = true
	req.response.wrapped = false
	switch {
	case !req.http.IsPost() && !req.http.IsGet():
		return "", req.noAction()
	case !public && req.mayBeEmbedded():
		return "", fail(faultAccessDenied, textCrossSite)
	}
	call := awswire.Request{
		ID:      req.requestID[:],
		Path:    req.http.Path(),
		Query:   req.http.URI().QueryString(),
		URLBase: bytesOf(req.trustedURLBase()),
		Trace:   req.traceHeader(),
		Signed:  req.isSigned(),
		Public:  public,
		Region:  req.requestedRegion(),

		Insecure: !req.isSecure(),
	}
	if !public {
		call.Body = req.body
	}
	decoded := 2 * len(call.Body) // the parameters, and the messages made from them
	req.reservation.Account.Add(decoded)
	defer req.reservation.Account.Add(-decoded)
	fields, err := req.client.Call(context.WithoutCancel(req.ctx), serviceSNS, call.Fields())
	if err != nil {
		return serviceSNS, err
	}
	out, err := awswire.ParseResponse(fields)
	if err != nil {
		return serviceSNS, err
	}
	req.reportSNS(&out)
	req.http.SetStatusCode(out.Status)
	req.http.Response.Header.SetContentType(out.ContentType)
	req.response.b = append(req.response.b, out.Body...)
	req.serviceCode = out.Code
	return serviceSNS + ":" + cmp.Or(out.Action, "Unknown"), nil
}

// callSTS serves GetCallerIdentity, which tools such as Terraform call to learn the account.
func (req *request) callSTS() (name string, err error) {
	const action = "GetCallerIdentity"
	req.response.xml = true
	req.response.wrapped = false
	if asked := req.queryValue("Action"); string(asked) != action {
		return "", fail(faultUnknownAction, textUnserved, asked)
	}
	var result awswire.XML
	result.Text("Arn", req.server.endpoint.UserARN(req.region(), req.client.user))
	result.Text("UserId", cmp.Or(req.client.user, "anonymous"))
	result.Text("Account", req.server.config.Account)
	req.response.b = append(req.response.b, awswire.Result("https://sts.amazonaws.com/doc/2011-06-15/",
		action, result, req.requestID[:])...)
	return serviceSTS + ":" + action, nil
}

// traceHeader returns the header X-Amzn-Trace-Id, or nil if it is missing or cannot be stored.
func (req *request) traceHeader() []byte {
	trace := req.http.Request.Header.Peek("X-Amzn-Trace-Id")
	if len(trace) > 0 && len(trace) <= maxTraceHeader && awswire.ValidText(trace) {
		return trace
	}
	return nil
}
