package sqs

import (
	"cmp"
	"encoding/base64"
	"errors"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// recognizeBridge sets req.trust for an authenticated request with awswire.BridgeHeader, whose value is assumed. It moves the
// labels out of the system attributes, and fails if the messages were encoded for a different trust.
func (req *request) recognizeBridge(assumed []byte) error {
	req.trust = message.BridgeTrust(req.client.IsBridge())
	req.http.Response.Header.Set(awswire.BridgeHeader, string(req.trust))
	sends := req.params.one.takeLabel()
	for i := range req.params.entries {
		sends = req.params.entries[i].takeLabel() || sends
	}
	if sends && string(assumed) != string(req.trust) {
		return fail(faultAccessDenied, "The user's authorization as a bridge has changed.")
	}
	return nil
}

// takeLabel sets e.label, and reports whether the entry has a message.
func (e *entry) takeLabel() bool {
	isLabel := func(a attribute) bool { return a.name.view() == awswire.LabelAttribute }
	if i := slices.IndexFunc(e.system, isLabel); i >= 0 {
		e.label = e.system[i].str
		e.system = slices.Delete(e.system, i, i+1)
	}
	return len(e.body) > 0
}

func (e *entry) isCarried() bool { return e.label.view() == message.CarriedLabel }

// addCarried is like addMessage for a message in the carried form. The entry's group is used only if a FIFO queue needs one.
func (req *request) addCarried(q *core.Queue, e *entry) (d digests, err error) {
	data, err := base64.StdEncoding.AppendDecode(nil, e.body)
	if err != nil {
		return d, fail(faultInvalidMessageContents, "The body of a message from a bridge is not valid base64.")
	}
	m, err := transcode.Unpack(req.client.Client, data)
	if errors.Is(err, core.ErrInvalidArgument) {
		return d, fail(faultInvalidMessageContents, "Invalid message: %q.", err.Error())
	} else if err != nil {
		return d, err
	}
	if limit := messageLimit(q); m.SizeBytes() > limit {
		return d, failTooLarge(faultInvalidParameter,
			"One or more parameters are invalid. Reason: Message must be shorter than %d bytes.", limit)
	}
	if q.Config.Kind == settings.KindFIFO {
		m.Group = cmp.Or(m.Group, e.group.view())
		m.DedupID = m.Key
	}
	if err := req.checkBodySize(&m.Message); err != nil {
		return d, err
	}
	if err := req.checkTopic(&q.Config.Forwarding, &m.Message); err != nil {
		return d, err
	}
	req.messages = append(req.messages, m.Message)
	d.body.set(e.body)
	return d, nil
}

// carriedBody returns the body in which a trusted bridge receives a message.
func (req *request) carriedBody(d *core.Delivery) []byte {
	carried := d.AppendCarried(nil, d.Path(), req.server.broker.Now())
	return base64.StdEncoding.AppendEncode(nil, append(carried, d.Body...))
}

// writeLabel writes the system attribute with the label of a message, if the client is a recognized bridge.
func (req *request) writeLabel(d *core.Delivery) {
	label := ""
	switch req.trust {
	case message.Trusted:
		label = message.CarriedLabel
	case message.Untrusted:
		label = message.PathLabel(d.Path())
	}
	if label != "" {
		req.response.member("Attribute", awswire.LabelAttribute, bytesOf(label))
	}
}
