package sqs

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/plugins"
)

const (
	resetPath    = "/_localstack/state/reset"
	baselinePath = "/_leasemq/state/baseline"
)

// stateCall is an authenticated request for a method of plugins.Resetter or plugins.Controller. A reset waits for the
// running requests, so the gate makes the call after the request's handler has returned.
type stateCall struct {
	action    string
	method    func(context.Context, core.Principal) error
	principal core.Principal
	activity  *activity.Source
}

// stateCallKey identifies a stateCall among the values of a fasthttp.RequestCtx.
type stateCallKey struct{}

func (req *request) isStateCall() bool {
	path := req.http.Path()
	resets := req.http.IsPost() && (string(path) == resetPath || string(path) == baselinePath)
	return resets || req.control() != nil
}

// acceptStateCall checks an authenticated request for which isStateCall is true, and leaves it for the gate.
func (req *request) acceptStateCall() (action string, err error) {
	if c := req.control(); c != nil {
		return req.acceptControl(c)
	}
	host := &req.server.host
	if !host.Dev || host.Resetter == nil {
		return "", fail(faultNotFound, "%s exists only in development mode (--dev).", req.http.Path())
	}
	if string(req.http.Path()) == baselinePath {
		return "SaveBaseline", req.leaveForGate("SaveBaseline", host.Resetter.SaveBaseline)
	}
	return "Reset", req.leaveForGate("Reset", host.Resetter.Reset)
}

// leaveForGate makes the gate call the method, unless the request may come from a web page.
func (req *request) leaveForGate(action string, method func(context.Context, core.Principal) error) error {
	if req.mayBeFromPage() {
		return fail(faultAccessDenied,
			"A web page cannot reset or control the broker. From another client, send Content-Type: application/json, "+
				"and neither Origin nor Referer.")
	}
	req.http.SetUserValue(stateCallKey{}, stateCall{action, method, req.client.Principal(), req.activity})
	req.http.SetContentType("text/plain; charset=utf-8")
	return nil
}

// mayBeFromPage reports whether a POST may come from a web page of any origin, including an allowed one and the broker's own.
//
// Browsers add Origin to every POST, except for the forms of some old ones. A form can neither change User-Agent nor send JSON.
func (req *request) mayBeFromPage() bool {
	h := &req.http.Request.Header
	if h.Peek("Origin") != nil || h.Peek("Referer") != nil || h.Peek("Sec-Fetch-Site") != nil {
		return true
	}
	isBrowser := bytes.HasPrefix(h.UserAgent(), []byte("Mozilla/"))
	return isBrowser && !bytes.HasPrefix(h.ContentType(), []byte(contentWrapped))
}

// run makes the call. If it fails, run replaces the successful response.
func (c stateCall) run(ctx context.Context, rc *fasthttp.RequestCtx) {
	err := c.method(ctx, c.principal)
	_ = rc.SetWriteDeadline(time.Now().Add(writeTimeout)) // an advance may have outlasted the previous deadline
	status := fasthttp.StatusServiceUnavailable
	switch {
	case err == nil:
		return
	case errors.Is(err, core.ErrForbidden):
		status = fasthttp.StatusForbidden
	case errors.Is(err, plugins.ErrNoReset):
		status = fasthttp.StatusNotFound
	case errors.Is(err, core.ErrNotInMemory):
		status = fasthttp.StatusConflict
	case errors.Is(err, core.ErrInvalidArgument):
		status = fasthttp.StatusBadRequest
	}
	c.activity.Report(activity.Event{Kind: activity.Refused, Detail: c.action, Reason: err.Error()})
	if status == fasthttp.StatusServiceUnavailable {
		setRetryDelay(&rc.Response.Header, retrySeconds*time.Second)
	}
	rc.SetStatusCode(status)
	rc.SetBodyString(err.Error() + "\n")
}
