package sqs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

const (
	// maxBatchBytes is the total size up to which messages share a request. It is the limit of older compatible servers.
	maxBatchBytes = 256 << 10
	maxRequests   = 16 // that one sender has in flight
)

// sender implements [driver.Sender].
type sender struct {
	conn     *conn
	ctx      context.Context
	queue    *string
	fifo     bool
	trust    message.Trust // see assumeTrust
	slots    chan struct{}
	requests sync.WaitGroup
}

// entry is a converted message.
type entry struct {
	types.SendMessageBatchRequestEntry
	done func(error)
}

// Sender implements [driver.Conn].
func (c *conn) Sender(ctx context.Context, address string, _ func(error)) (driver.Sender, error) {
	if strings.Contains(address, "://") { // even a refusal shows whether the remote is a LeaseMQ broker
		_, _ = c.queueURL(ctx, path.Base(address))
	}
	queue, err := c.queueURL(ctx, address)
	s := &sender{
		conn:  c,
		ctx:   ctx,
		queue: queue,
		fifo:  strings.HasSuffix(address, ".fifo"),
		slots: make(chan struct{}, maxRequests),
	}
	s.assumeTrust()
	return s, err
}

// Send implements [driver.Sender]. Requests are concurrent, which only a FIFO queue could notice. The bridge sends such a
// queue one message per group at a time.
func (s *sender) Send(batch []*driver.Outgoing) error {
	for len(batch) > 0 {
		var entries []entry
		for size := 0; len(batch) > 0 && len(entries) < maxBatch; batch = batch[1:] {
			m := batch[0]
			size += m.SizeBytes() + len(m.Path)
			if size > maxBatchBytes && entries != nil {
				break
			}
			if e, err := s.encode(m); err != nil {
				m.Done(err)
			} else {
				entries = append(entries, e)
			}
		}
		if entries != nil {
			s.slots <- struct{}{}
			s.requests.Go(func() { s.send(entries); <-s.slots })
		}
	}
	return nil
}

// convert converts a message to what a consumer of the SQS frontend would get.
func (s *sender) convert(m *driver.Outgoing) (e entry, err error) {
	body, encoded := awswire.Body(&m.Stored, false)
	if len(body) == 0 {
		body = []byte("\n") // SQS refuses an empty body, and base64 decoders skip line breaks
	}
	e.done = m.Done
	e.MessageBody = aws.String(string(body))
	e.MessageAttributes = map[string]types.MessageAttributeValue{}
	if len(m.Group) > 0 { // a standard queue uses it for fairness
		e.MessageGroupId = aws.String(string(m.Group))
	}
	if s.fifo {
		e.MessageDeduplicationId = &m.Key
	}
	for a := range m.Attributes {
		if a.Kind == core.AttributeSystem && a.Name == traceHeader {
			e.MessageSystemAttributes = map[string]types.MessageSystemAttributeValue{
				traceHeader: {DataType: &a.Type, StringValue: aws.String(string(a.Value))},
			}
		}
	}
	for _, a := range awswire.AppendAttributes(nil, &m.Stored, encoded) {
		if a.IsBinary() {
			e.MessageAttributes[a.Name] = types.MessageAttributeValue{DataType: &a.Type, BinaryValue: a.Value}
		} else {
			e.MessageAttributes[a.Name] = types.MessageAttributeValue{
				DataType:    &a.Type,
				StringValue: aws.String(string(a.Value)),
			}
		}
	}
	// What the broker adds must not make a valid message poison.
	optional := []string{message.HeaderDueTime, message.PropertyQoS, message.PropertyRetain, message.AttributeTopic}
	if aws.ToString(e.MessageAttributes[message.AttributePropertyList].StringValue) == "[]" {
		optional = slices.Insert(optional, 0, message.AttributePropertyList) // it only marks that there are too many
	}
	for _, name := range optional {
		if len(e.MessageAttributes) > maxAttributes {
			delete(e.MessageAttributes, name)
		}
	}
	if len(e.MessageAttributes) > maxAttributes {
		maps.DeleteFunc(e.MessageAttributes, func(name string, _ types.MessageAttributeValue) bool {
			return strings.HasPrefix(name, driver.TracePrefix)
		})
	}
	if n := len(e.MessageAttributes); n > maxAttributes {
		return e, driver.Poison("the message has %d attributes, but SQS accepts only %d", n, maxAttributes)
	}
	return e, nil
}

// send makes one request, and reports the result of each entry.
func (s *sender) send(entries []entry) {
	in := &sqs.SendMessageBatchInput{QueueUrl: s.queue}
	for i, e := range entries {
		e.Id = aws.String(strconv.Itoa(i))
		in.Entries = append(in.Entries, e.SendMessageBatchRequestEntry)
	}
	out, err := s.conn.client.SendMessageBatch(s.ctx, in)
	if refusal, ok := errors.AsType[smithy.APIError](err); ok && invalid(refusal.ErrorCode()) {
		err = driver.Poison("%s: %.500s", refusal.ErrorCode(), refusal.ErrorMessage())
		if len(entries) > 1 {
			for i := range entries { // find out which one is invalid
				s.send(entries[i : i+1])
			}
			return
		}
	}
	var ungrouped []entry
	for i, e := range entries {
		result := err
		if err == nil {
			result = entryResult(out, *in.Entries[i].Id)
		}
		// SQS accepts fewer names than this broker, and older compatible servers allow groups only in FIFO queues.
		groupIsOptional := e.MessageGroupId != nil && e.MessageDeduplicationId == nil
		if groupIsOptional && errors.Is(result, driver.ErrPoison) {
			e.MessageGroupId = nil
			ungrouped = append(ungrouped, e)
		} else {
			e.done(result)
		}
	}
	if ungrouped != nil {
		s.send(ungrouped)
	}
}

func entryResult(out *sqs.SendMessageBatchOutput, id string) error {
	hasID := func(e types.SendMessageBatchResultEntry) bool { return aws.ToString(e.Id) == id }
	if slices.ContainsFunc(out.Successful, hasID) {
		return nil
	}
	for _, e := range out.Failed {
		if code := aws.ToString(e.Code); aws.ToString(e.Id) == id && invalid(code) {
			return driver.Poison("%s: %.500s", code, aws.ToString(e.Message))
		} else if aws.ToString(e.Id) == id {
			return fmt.Errorf("the remote refused the message: %.100s: %.500s", code, aws.ToString(e.Message))
		}
	}
	return errors.New("the remote's response does not mention the message")
}

// invalid reports whether an error code blames a message's content.
func invalid(code string) bool {
	switch strings.TrimPrefix(code, "AWS.SimpleQueueService.") {
	case "InvalidParameterValue", "InvalidParameterValueException", "InvalidMessageContents",
		"InvalidAttributeValue", "BatchRequestTooLong", "EmptyValue":
		return true
	}
	return false
}

// Close implements [driver.Sender].
func (s *sender) Close() { s.requests.Wait() }
