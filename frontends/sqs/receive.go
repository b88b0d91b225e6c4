package sqs

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// ReceiveMessage limits.
const (
	maxReceive      = 10
	maxWaitSeconds  = 20
	maxVisibility   = 43_200   // 12 hours, in seconds
	maxReceiveBytes = 10 << 20 // total body size per response: ten maximum-size SQS messages
)

func receiveMessage(req *request) error {
	name, err := req.consumeQueue()
	if err != nil {
		return err
	}
	o, err := req.receiveOptions()
	if err != nil {
		return err
	}
	wanted := req.systemNames()
	req.deliveries, err = req.receive(name, o)
	switch {
	case errors.Is(err, context.Canceled):
		// The server is shutting down or the client disconnected. Return no messages instead of an error.
		req.deliveries = req.deliveries[:0]
		req.http.SetConnectionClose()
	case err != nil:
		return err
	}
	req.releaseIfUnsent(name)
	req.traffic.Add(traffic.Delivered, len(req.deliveries))
	core.ReportDeliveries(req.client.Activity, name, req.deliveries)
	req.growResponse()
	if wanted&nameSequenceNumber != 0 && !req.receivedFromFIFO(name) {
		wanted &^= nameSequenceNumber
	}
	req.response.open("ReceiveMessage")
	if len(req.deliveries) > 0 {
		req.response.beginList("Messages")
		for i := range req.deliveries {
			req.writeMessage(&req.deliveries[i], wanted)
		}
		req.response.endList()
	} else {
		req.response.emptyList("Messages")
	}
	req.response.close("ReceiveMessage", req.id())
	return nil
}

// receivedFromFIFO reports whether req.deliveries came from a FIFO queue.
//
// The ".fifo" suffix does not decide that for a queue that was created outside SQS, so receivedFromFIFO looks up the
// queue's type. It skips the lookup if the first message has no group ID, because every message in a FIFO queue has one.
func (req *request) receivedFromFIFO(name string) bool {
	if len(req.deliveries) == 0 || len(req.deliveries[0].Group) == 0 {
		return false
	}
	q, err := req.client.Queue(uncancelable(), name)
	return err == nil && q.Config.Kind == settings.KindFIFO
}

// growResponse preallocates the buffer for a large response. The buffer counts toward maxBufferedBytes.
func (req *request) growResponse() {
	size := 0
	for i := range req.deliveries {
		size += len(req.deliveries[i].Body)
	}
	size = responseBytes(size)
	if size <= maxPooledBufferBytes {
		req.releaseHeld()
		return
	}
	req.hold(int64(size) - req.held) // replaces the estimate of req.grantBytes
	req.response.b = append(req.server.buffers.Get(size), req.response.b...)
}

func (req *request) receiveOptions() (core.ReceiveOptions, error) {
	p := &req.params
	o := core.ReceiveOptions{
		Max:        1,
		MaxBytes:   maxReceiveBytes,
		Wait:       -1,
		Alive:      req.alive,
		Grant:      req.grant,
		GrantFirst: true,
	}
	if req.server.config.lenient() { // ElasticMQ has no upper limits with sqs-limits = relaxed
		p.max.n = min(p.max.n, maxReceive)
		p.wait.n = min(p.wait.n, maxWaitSeconds)
	}
	if p.max.isSet() {
		if p.max.n < 1 || p.max.n > maxReceive {
			return o, invalid(p.max.raw, "MaxNumberOfMessages", "Must be between 1 and 10, if provided.")
		}
		o.Max = int(p.max.n)
	}
	if p.wait.isSet() {
		if p.wait.n < 0 || p.wait.n > maxWaitSeconds {
			return o, invalid(p.wait.raw, "WaitTimeSeconds", "Must be >= 0 and <= 20, if provided.")
		}
		o.Wait = time.Duration(p.wait.n) * time.Second
	}
	if v := p.one.visibility; v.isSet() {
		if v.n < 0 || v.n > maxVisibility {
			return o, invalidVisibility(v)
		}
		o.Visibility = core.Exactly(time.Duration(v.n) * time.Second)
	}
	if p.attemptID != nil {
		if !awswire.ValidGroup(p.attemptID.view()) {
			return o, invalidGroup(p.attemptID, "ReceiveRequestAttemptId")
		}
		o.AttemptID = string(p.attemptID) // copied because the core retains it for five minutes
	}
	return o, nil
}

func invalidVisibility(v integer) error {
	return invalid(v.raw, "VisibilityTimeout", "Must be between 0 and 43200, if provided.")
}

// systemName is a set of SQS system attributes, such as SenderId, with one bit for each.
type systemName uint16

const (
	nameSenderID systemName = 1 << iota
	nameSentTimestamp
	nameReceiveCount
	nameFirstReceived
	nameSequenceNumber
	nameDedupID
	nameGroupID
	nameTraceHeader
	nameSourceARN

	// The following bits stand for message states, not for attributes. Only a peek uses them. It sets the bit for a
	// message's state to add the attributes IsVisible and IsDelayed, which describe that state, to the response.
	stateReady
	stateInFlight
	stateDelayed

	nameAll = stateReady - 1
)

// systemNames returns the requested system attributes, ignoring unknown names.
func (req *request) systemNames() (wanted systemName) {
	for _, n := range req.params.names {
		switch n.view() {
		case "All":
			wanted |= nameAll
		case "SenderId":
			wanted |= nameSenderID
		case "SentTimestamp":
			wanted |= nameSentTimestamp
		case "ApproximateReceiveCount":
			wanted |= nameReceiveCount
		case "ApproximateFirstReceiveTimestamp":
			wanted |= nameFirstReceived
		case "SequenceNumber":
			wanted |= nameSequenceNumber
		case "MessageDeduplicationId":
			wanted |= nameDedupID
		case "MessageGroupId":
			wanted |= nameGroupID
		case traceHeader:
			wanted |= nameTraceHeader
		case "DeadLetterQueueSourceArn":
			wanted |= nameSourceARN
		}
	}
	return wanted
}

// loadMessage returns the body of a delivery, and sets req.attributes if the request asks for any.
func (req *request) loadMessage(d *core.Delivery) []byte {
	body, encoded := awswire.Body(&d.Stored, req.server.config.MQTTPayload == "base64")
	if len(req.params.messageNames) > 0 {
		req.attributes = awswire.AppendAttributes(req.attributes, &d.Stored, encoded)
	}
	return body
}

// writeMessage writes one received message.
func (req *request) writeMessage(d *core.Delivery, wanted systemName) {
	w := &req.response
	req.attributes = req.attributes[:0]
	var body []byte
	if req.trust == message.Trusted {
		body = req.carriedBody(d)
		wanted = 0
	} else {
		body = req.loadMessage(d)
	}
	w.beginItem("Message")
	w.beginPlain("MessageId")
	w.b, _ = d.ID.AppendText(w.b) // never fails
	w.endPlain("MessageId")
	w.beginPlain("ReceiptHandle")
	if d.Receipt == (core.Receipt{}) {
		w.b = append(w.b, peekedHandle...)
	} else {
		w.b = req.client.AppendHandle(w.b, d.Receipt)
	}
	w.endPlain("ReceiptHandle")
	sum := req.server.bodyDigests.sum(body)
	w.digestField("MD5OfBody", &sum)
	w.field("Body", body)
	if wanted != 0 || req.trust != message.Foreign {
		start := w.beginMap("Attributes")
		req.writeSystem(d, wanted)
		req.writeLabel(d)
		w.endMap(start)
	}
	req.writeAttributes()
	w.endItem("Message")
}

// writeSystem writes the requested system attributes, omitting those that the delivery does not have.
func (req *request) writeSystem(d *core.Delivery, wanted systemName) {
	w := &req.response
	if wanted&nameSenderID != 0 {
		w.member("Attribute", "SenderId", bytesOf(req.server.config.Account))
	}
	if wanted&nameSentTimestamp != 0 {
		w.number("SentTimestamp", d.EnqueuedAt)
	}
	if wanted&nameReceiveCount != 0 {
		w.number("ApproximateReceiveCount", int64(d.PriorReceives)+int64(d.State.Receives))
	}
	if wanted&nameFirstReceived != 0 {
		w.number("ApproximateFirstReceiveTimestamp", d.State.FirstReceived)
	}
	if wanted&nameSequenceNumber != 0 {
		w.beginMember("Attribute", "SequenceNumber")
		w.b = d.Seq.AppendPadded(w.b)
		w.endMember("Attribute")
	}
	if wanted&nameDedupID != 0 && len(d.DedupID) > 0 {
		// Without the prefix, the ID is valid in SQS, so a consumer can send it on.
		w.member("Attribute", "MessageDeduplicationId", bytes.TrimPrefix(d.DedupID, []byte(dedup.ScopedPrefix)))
	}
	if wanted&nameGroupID != 0 && len(d.Group) > 0 {
		w.member("Attribute", "MessageGroupId", d.Group)
	}
	if wanted&nameTraceHeader != 0 {
		for a := range d.AttributeViews {
			if a.Kind == core.AttributeSystem && a.Name == traceHeader {
				w.member("Attribute", traceHeader, a.Value)
			}
		}
	}
	if wanted&nameSourceARN != 0 && d.DeadLetter.Source != "" {
		w.member("Attribute", "DeadLetterQueueSourceArn", bytesOf(req.arn(d.DeadLetter.Source)))
	}
	if state := wanted &^ nameAll; state != 0 {
		w.member("Attribute", "IsVisible", bytesOf(strconv.FormatBool(state != stateInFlight)))
		w.member("Attribute", "IsDelayed", bytesOf(strconv.FormatBool(state == stateDelayed)))
	}
}

// number writes a numeric system attribute.
func (w *responseWriter) number(name string, n int64) {
	w.beginMember("Attribute", name)
	w.b = strconv.AppendInt(w.b, n, 10)
	w.endMember("Attribute")
}

// writeAttributes writes the requested message attributes and their digest.
func (req *request) writeAttributes() {
	req.order = req.order[:0]
	if len(req.params.messageNames) == 0 {
		return
	}
	for i := range req.attributes {
		if req.wantsAttribute(req.attributes[i].Name) {
			req.order = append(req.order, i)
		}
	}
	// Other protocols allow several attributes with the same name, but SQS does not. Keep the last attribute of each
	// name.
	slices.SortStableFunc(req.order, func(i, j int) int {
		return strings.Compare(req.attributes[i].Name, req.attributes[j].Name)
	})
	req.order = dropRepeated(req.order, req.attributes)
	if len(req.order) == 0 {
		return
	}
	w := &req.response
	sum := req.digestAttributes(req.attributes, req.order)
	w.digestField("MD5OfMessageAttributes", &sum)
	start := w.beginMap("MessageAttributes")
	for _, i := range req.order {
		s := &req.attributes[i]
		w.beginEntry("MessageAttribute", s.Name)
		if s.IsBinary() {
			w.binaryField("BinaryValue", s.Value)
		} else {
			w.field("StringValue", s.Value)
		}
		w.field("DataType", bytesOf(s.Type))
		w.endEntry("MessageAttribute")
	}
	w.endMap(start)
}

// dropRepeated keeps only the last attribute with each name. Its first argument lists attribute indexes, sorted by
// attribute name. dropRepeated filters that list in place and returns it.
func dropRepeated(order []int, attributes []core.Attribute) []int {
	kept := order[:0]
	for n, i := range order {
		if n+1 == len(order) || attributes[order[n+1]].Name != attributes[i].Name {
			kept = append(kept, i)
		}
	}
	return kept
}

// wantsAttribute reports whether the client asked for the named message attribute. Each item of MessageAttributeNames
// is one of:
//   - "All" or "*", for every attribute
//   - an exact name
//   - a prefix followed by ".*"; for example, "col.*" matches "color"
func (req *request) wantsAttribute(name string) bool {
	for _, n := range req.params.messageNames {
		switch pattern := n.view(); {
		case pattern == "All" || pattern == "*" || pattern == ".*" || pattern == name:
			return true
		case strings.HasSuffix(pattern, ".*") && strings.HasPrefix(name, pattern[:len(pattern)-2]):
			return true
		}
	}
	return false
}
