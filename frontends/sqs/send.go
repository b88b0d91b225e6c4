package sqs

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// traceHeader is the name of the only system attribute that clients can set. They send it either in
// MessageSystemAttributes or as the HTTP header X-Amzn-Trace-Id.
const traceHeader = "AWSTraceHeader"

// AWS error messages, verbatim.
const (
	textNoDedupID = "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId " +
		"provided explicitly"
	textNoGroup   = "The request must contain the parameter MessageGroupId."
	textCharacter = "Invalid binary character '%s' was found in %s, " +
		"the set of allowed characters is #x9 | #xA | #xD | [#x20-#xD7FF] | [#xE000-#xFFFD] | [#x10000-#x10FFFF]."
	textQueueType = "The request include parameter that is not valid for this queue type."
)

// countSent counts the n messages of a send request that has ended with err.
func (req *request) countSent(n int, err error) {
	req.traffic.Add(traffic.Received, n)
	if err == nil {
		n = len(req.results) - req.succeeded()
	}
	req.traffic.Add(traffic.Refused, n)
}

func sendMessage(req *request) (err error) {
	defer func() { req.countSent(1, err) }()
	q, err := req.sendQueue()
	if err != nil {
		return err
	}
	e := &req.params.one
	if len(e.body) == 0 && !e.marksEncoding() {
		return missing("MessageBody")
	}
	if q.Config.Kind == settings.KindFIFO && e.group == nil {
		return missing("MessageGroupId")
	}
	if limit := messageLimit(&q); messageBytes(e) > limit {
		return messageTooLarge(limit)
	}
	d, err := req.addMessage(&q, e)
	if err != nil {
		return err
	}
	faults := req.client.SendFaults(core.Target{Queue: q.Name})
	if err := faults.Refuse(); err != nil {
		return err
	}
	req.published, err = req.client.messages.Publish(uncancelable(), q.Name, req.messages, req.published[:0])
	if err := faults.LoseResponse(err, req.published...); err != nil {
		return err
	}
	req.response.open("SendMessage")
	req.writeSent(&q, &req.published[0], &d)
	req.response.close("SendMessage", req.id())
	return nil
}

// writeSent writes the response fields for a message that was stored successfully, such as its MessageId and MD5
// digests.
func (req *request) writeSent(q *core.Queue, p *core.Published, d *digests) {
	w := &req.response
	w.digestField("MD5OfMessageBody", &d.body)
	w.digestField("MD5OfMessageAttributes", &d.attributes)
	w.digestField("MD5OfMessageSystemAttributes", &d.system)
	w.beginPlain("MessageId")
	w.b, _ = p.ID.AppendText(w.b) // never fails
	w.endPlain("MessageId")
	if q.Config.Kind == settings.KindFIFO {
		w.beginPlain("SequenceNumber")
		w.b = p.Seq.AppendPadded(w.b)
		w.endPlain("SequenceNumber")
	}
}

func sendMessageBatch(req *request) (err error) {
	defer func() { req.countSent(req.params.entryCount, err) }()
	const action = "SendMessageBatch"
	q, err := req.sendQueue()
	if err != nil {
		return err
	}
	if err := req.checkBatch(action); err != nil {
		return err
	}
	if err := req.checkSendBatch(&q); err != nil {
		return err
	}
	for i := range req.params.entries {
		r := result{index: len(req.messages)}
		if r.digests, err = req.addEntry(&q, i); err != nil {
			if q.Config.Kind == settings.KindFIFO {
				// On a FIFO queue, an invalid entry fails the whole batch. Skipping the entry but storing the later
				// ones would break the order of the messages.
				return err
			}
			r.failure = asFailure(err)
		}
		req.results = append(req.results, r)
	}
	if err := req.publishBatch(q.Name); err != nil {
		return err
	}
	req.writeBatch(action, func(r *result) { req.writeSent(&q, &req.published[r.index], &r.digests) })
	return nil
}

// publishBatch publishes req.messages, and records the failures of individual entries in req.results.
//
// In SQS, each entry of a batch succeeds or fails on its own. The core, however, fails the whole batch if an
// interceptor plugin rejects one message. publishBatch then marks the rejected entry as failed and retries the rest.
func (req *request) publishBatch(queue string) (err error) {
	faults := req.client.SendFaults(core.Target{Queue: queue})
	for i, err := range slices.Backward(faults.RefuseEntries(req.messages)) {
		if err != nil {
			req.failMessage(i, err)
		}
	}
	for len(req.messages) > 0 {
		req.published, req.errs, err = req.client.messages.PublishEach(uncancelable(),
			queue, req.messages, req.published[:0], req.errs[:0])
		if err == nil {
			break
		}
		var rejected *core.InterceptError
		if !errors.Is(err, core.ErrRejected) || !errors.As(err, &rejected) {
			return err
		}
		req.failMessage(rejected.Index, err)
	}
	for i := range req.results {
		r := &req.results[i]
		if r.failure != nil {
			continue
		}
		if err := faults.LoseResponse(req.errs[r.index], req.published[r.index]); err != nil {
			r.failure = asFailure(err)
		}
	}
	return nil
}

// failMessage removes the message at an index of req.messages, and records err as the failure of its entry.
func (req *request) failMessage(index int, err error) {
	req.messages = slices.Delete(req.messages, index, index+1)
	for i := range req.results {
		switch r := &req.results[i]; {
		case r.index > index:
			r.index--
		case r.index == index && r.failure == nil:
			r.failure = asFailure(err)
		}
	}
}

// addEntry validates the batch entry at index i and appends its message to req.messages.
func (req *request) addEntry(q *core.Queue, i int) (digests, error) {
	e := &req.params.entries[i]
	what := "cannot be validated"
	empty := faultEmptyValue
	if q.Config.Kind == settings.KindFIFO {
		what = "are invalid"
		empty = faultInvalidParameter
	}
	if len(e.body) == 0 && !e.marksEncoding() {
		return digests{}, fail(empty, "No Value Found for SendMessageBatchRequestEntry.%d.MessageBody.", i+1)
	}
	if limit := messageLimit(q); messageBytes(e) > limit {
		return digests{}, failTooLarge(faultInvalidParameter,
			"One or more parameters %s. Reason: Message must be shorter than %d bytes.", what, limit)
	}
	return req.addMessage(q, e)
}

// checkSendBatch looks for problems that fail the entire SendMessageBatch request rather than one entry.
func (req *request) checkSendBatch(q *core.Queue) error {
	total := 0
	for i := range req.params.entries {
		e := &req.params.entries[i]
		switch {
		case q.Config.Kind == settings.KindFIFO && e.group == nil:
			return fail(faultInvalidParameter, textNoGroup)
		case e.dedupID == nil && q.Config.RequiresDedupID():
			return fail(faultInvalidParameter, textNoDedupID)
		}
		total += messageBytes(e)
	}
	if total > maxMessageBytes {
		return failTooLarge(faultBatchTooLong, "Batch requests cannot be longer than %d bytes. You have sent %d bytes.",
			maxMessageBytes, total)
	}
	return nil
}

// messageLimit returns the maximum message size for q in bytes. The core enforces the queue's limit too, but would fail
// a whole batch instead of one entry.
func messageLimit(q *core.Queue) int {
	if n := q.Config.MaxMessageBytes; n > 0 && n < maxMessageBytes {
		return int(n)
	}
	return maxMessageBytes
}

// messageBytes returns the size that counts toward limits: the body plus the name, type and value of each
// non-system attribute. It returns 0 for the carried form, whose size addCarried checks.
func messageBytes(e *entry) int {
	if e.isCarried() {
		return 0
	}
	n := len(e.body)
	for i := range e.attributes {
		a := &e.attributes[i]
		n += len(a.name) + len(a.dataType) + len(a.str) + base64Bytes(a.binary)
	}
	return n
}

// base64Bytes returns the decoded length of b.
func base64Bytes(b text) int {
	n := len(b)
	for n > 0 && b[n-1] == '=' {
		n--
	}
	return n * 6 / 8
}

// addMessage validates a request entry, converts it to a message and appends the message to req.messages.
func (req *request) addMessage(q *core.Queue, e *entry) (d digests, err error) {
	if e.isCarried() {
		return req.addCarried(q, e)
	}
	if !awswire.ValidText(e.body) {
		return d, fail(faultInvalidMessageContents, textCharacter, firstInvalidChar(e.body), "the message body")
	}
	delay, err := checkDelay(q, e, req.server.config.maxDelaySeconds())
	if err != nil {
		return d, err
	}
	if err := checkGroup(q, e); err != nil {
		return d, err
	}
	start := len(req.attributes)
	if d.attributes, err = req.addAttributes(e); err != nil {
		return d, err
	}
	if d.system, err = req.addSystemAttributes(e); err != nil {
		return d, err
	}
	d.body = req.server.bodyDigests.add(e.body)
	m := core.Message{
		Body:       e.body,
		Attributes: req.attributes[start:len(req.attributes):len(req.attributes)],
		Group:      e.group.view(),
		DedupID:    e.dedupID.view(),
		Delay:      delay,
		Origin:     core.OriginSQS,
	}
	if e.label != nil {
		if err := m.SetPath(e.label.view()); err != nil {
			return d, fail(faultInvalidParameter, "The value of %s is not a valid path.", awswire.LabelAttribute)
		}
	}
	if err := m.ApplyAttributes(); err != nil {
		return d, fail(faultInvalidMessageContents, "Invalid message: %v.", err)
	}
	if len(m.Body) != len(e.body) && q.Config.Kind == settings.KindFIFO && q.Config.ContentDedup && m.DedupID == "" {
		sum := sha256.Sum256(e.body) // the core would hash the decoded body
		m.DedupID = hex.EncodeToString(sum[:])
	}
	if err := req.checkBodySize(&m); err != nil {
		return d, err
	}
	if err := req.checkTopic(&q.Config.Forwarding, &m); err != nil {
		return d, err
	}
	req.messages = append(req.messages, m)
	return d, nil
}

func messageTooLarge(limit int) error {
	return failTooLarge(faultInvalidParameter,
		"One or more parameters are invalid. Reason: Message must be shorter than %d bytes.", limit)
}

// checkBodySize applies the node's max_message_size to one entry. The core would fail the whole batch.
func (req *request) checkBodySize(m *core.Message) error {
	if limit := req.client.MaxBodyBytes(); len(m.Body) > limit {
		return messageTooLarge(limit)
	}
	return nil
}

// checkTopic checks the topic to which a queue forwards m, if any. It can depend on the message's attributes. If Publish
// found a problem with it, the whole batch would fail instead of one entry.
func (req *request) checkTopic(rules *settings.Forwarding, m *core.Message) error {
	if rules.PublishTopic == "" {
		return nil
	}
	to, err := rules.ToTopic(m)
	if err != nil || !rules.SenderChoosesTopic() {
		return err
	}
	return req.client.Authorize(core.OnTopic(access.Write, to.Topic))
}

// checkDelay returns the entry's core.Message.Delay.
func checkDelay(q *core.Queue, e *entry, maxSeconds int64) (time.Duration, error) {
	if !e.delay.isSet() {
		return 0, nil
	}
	if e.delay.n < 0 || e.delay.n > maxSeconds {
		return 0, invalid(e.delay.raw, "DelaySeconds", fmt.Sprintf("DelaySeconds must be >= 0 and <= %d.", maxSeconds))
	}
	if q.Config.Kind != settings.KindFIFO {
		return core.Exactly(time.Duration(e.delay.n) * time.Second), nil
	}
	if e.delay.n != 0 {
		return 0, invalid(e.delay.raw, "DelaySeconds", textQueueType)
	}
	return 0, nil
}

func checkGroup(q *core.Queue, e *entry) error {
	if e.group != nil && !awswire.ValidGroup(e.group.view()) {
		return invalidGroup(e.group, "MessageGroupId")
	}
	if e.dedupID == nil {
		if q.Config.RequiresDedupID() {
			return fail(faultInvalidParameter, textNoDedupID)
		}
		return nil
	}
	if q.Config.Kind != settings.KindFIFO {
		return invalid(e.dedupID, "MessageDeduplicationId", textQueueType)
	}
	if !awswire.ValidGroup(e.dedupID.view()) {
		return invalidGroup(e.dedupID, "MessageDeduplicationId")
	}
	return nil
}

func invalidGroup(id text, parameter string) error {
	return invalid(id, parameter,
		parameter+" can only include alphanumeric and punctuation characters. 1 to 128 in length.")
}
