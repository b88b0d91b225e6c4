package sqs

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"fmt"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	injected "github.com/leasemq/broker/core/fault"
)

// These routes take the same bodies as those of the admin API.
const (
	advancePath = "/_leasemq/clock/advance"
	faultsPath  = "/_leasemq/faults"
)

// control is a request that advances the time or manages faults.
type control struct {
	name   string // in metrics and traces
	action string // in the audit log; empty if the request changes nothing
	// run returns the JSON value of the response, or nil.
	run func(ctx context.Context, c *core.Controls, body []byte) (any, error)
}

// control returns nil if the request is of another kind.
func (req *request) control() *control {
	path := req.http.Path()
	switch {
	case string(path) == advancePath && req.http.IsPost():
		return &control{"AdvanceClock", "clock.advance", advanceClock}
	case string(path) != faultsPath:
		return nil
	case req.http.IsPost():
		return &control{"AddFault", "fault.add", addFault}
	case req.http.IsDelete():
		return &control{"ClearFaults", "fault.clear", clearFaults}
	case req.http.IsGet():
		return &control{"ListFaults", "", listFaults}
	}
	return nil
}

// acceptControl checks an authenticated request, and leaves it for the gate.
func (req *request) acceptControl(c *control) (action string, err error) {
	controller := req.server.host.Controller
	if controller == nil {
		return "", fail(faultNotFound, "%s exists only on a standalone broker in development mode (--dev).", req.http.Path())
	}
	rc := req.http
	body := bytes.Clone(req.body) // the request is reused before the gate makes the call
	return c.name, req.leaveForGate(c.name, func(ctx context.Context, p core.Principal) error {
		return controller.Control(p, c.action, func(controls *core.Controls) error {
			out, err := c.run(ctx, controls, body)
			if err != nil || out == nil {
				return err
			}
			rc.SetContentType(contentWrapped)
			rc.ResetBody()
			return json.MarshalWrite(rc, out)
		})
	})
}

func advanceClock(ctx context.Context, c *core.Controls, body []byte) (any, error) {
	var in struct {
		By string `json:"by"`
	}
	if err := json.Unmarshal(body, &in, json.RejectUnknownMembers(true)); err != nil {
		return nil, fmt.Errorf(`%w: send a body such as {"by": "90s"}: %w`, core.ErrInvalidArgument, err)
	}
	by, err := configs.ParseDuration(in.By)
	if err != nil {
		return nil, fmt.Errorf("%w: invalid duration %.100q: use a form such as 90s", core.ErrInvalidArgument, in.By)
	}
	return nil, c.Advance(ctx, by)
}

func addFault(_ context.Context, c *core.Controls, body []byte) (any, error) {
	rule, err := injected.ParseRule(body)
	if err != nil {
		return nil, err
	}
	return nil, c.AddFault(rule)
}

func clearFaults(_ context.Context, c *core.Controls, _ []byte) (any, error) {
	c.ClearFaults()
	return nil, nil
}

func listFaults(_ context.Context, c *core.Controls, _ []byte) (any, error) {
	return map[string]any{"faults": c.Faults()}, nil
}
