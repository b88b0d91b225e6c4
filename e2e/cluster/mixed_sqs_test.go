package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// mixedSQS is an SQS client in the mixed-protocol workload.
type mixedSQS struct {
	*mixedTest
	name     string
	client   *harness.SQSClient
	next     int // number of the next message to send
	receipts []mixedReceipt
}

// mixedReceipt holds the receipt handle of a received message. The client keeps it for a later request, which it may
// send even after the visibility timeout has expired.
type mixedReceipt struct {
	*mixedLease
	handle string
}

const maxMixedReceipts = 50 // maximum number of receipt handles that each client keeps

func (s *mixedSQS) open() (err error) {
	s.client, err = harness.TryDialSQS(s.t, s.n.SQS)
	return err
}

func (s *mixedSQS) close(*rand.Rand) error { return s.client.Conn.Close() }

func (s *mixedSQS) handleQueueDeleted(err error) error {
	if strings.Contains(err.Error(), "QueueDoesNotExist") {
		return nil
	}
	return err
}

func (s *mixedSQS) step(r *rand.Rand) error {
	queue, to := oneOf(r, s.from), oneOf(r, s.to)
	if s.deletes && chance(r, 10) {
		queue, to = mixedTransient, mixedTransient
	}
	switch n := r.IntN(100); {
	case n < 30:
		return s.send(to, r)
	case n < 60:
		got, err := s.receive(queue, 1+r.IntN(10), r.IntN(20)/19, r.IntN(3))
		s.receipts = append(s.receipts, got...)
		return err
	case n < 62:
		return s.abandonPoll(queue, r)
	case n < 63:
		return s.administer(r)
	case len(s.receipts) == 0:
		return nil
	case n < 70:
		return s.changeVisibility(r)
	}
	i := r.IntN(len(s.receipts))
	queue = s.receipts[i].queue
	var batch []mixedReceipt
	for j := i; j < len(s.receipts) && len(batch) < 10; j++ {
		if s.receipts[j].queue == queue {
			batch = append(batch, s.receipts[j])
		}
	}
	batch = batch[:1+r.IntN(len(batch))]
	s.receipts = slices.DeleteFunc(s.receipts, func(have mixedReceipt) bool { return slices.Contains(batch, have) })
	if n := len(s.receipts) - maxMixedReceipts; n > 0 {
		s.receipts = slices.Delete(s.receipts, 0, n)
	}
	return s.deleteAll(queue, batch)
}

// send sends one message, or a batch.
func (s *mixedSQS) send(queue string, r *rand.Rand) error {
	entries := make([]harness.SQSSend, 1+r.IntN(10)*r.IntN(2))
	first := s.next + 1
	for i := range entries {
		s.next++
		s.checker.sending(keysOf(s.name, s.next, queue)...)
		entries[i] = harness.SQSSend{Id: strconv.Itoa(i), MessageBody: s.body(s.name, s.next), MessageAttributes: map[string]harness.SQSAttribute{
			mixedName: {DataType: "String", StringValue: fmt.Sprint(s.name, s.next)}, mixedColor: {DataType: "String", StringValue: colorOf(s.next)},
		}}
		if isFIFO(queue) {
			entries[i].MessageDeduplicationId = fmt.Sprint(s.name, "-", s.next)
		} else if chance(r, 10) {
			entries[i].DelaySeconds = 1
		}
		if isFIFO(queue) || chance(r, 30) {
			entries[i].MessageGroupId = s.name
		}
	}
	if len(entries) == 1 {
		entries[0].Id, entries[0].QueueUrl = "", s.url(queue)
		out, err := s.client.Send(entries[0])
		if err != nil {
			return fmt.Errorf("%s: send to %s: %w", s.name, queue, err)
		}
		s.checker.sent(out.MessageId, keysOf(s.name, first, queue)...)
		return nil
	}
	var out struct {
		Successful []struct{ Id, MessageId string }
	}
	err := s.client.Call("SendMessageBatch", map[string]any{"QueueUrl": s.url(queue), "Entries": entries}, &out)
	if err != nil || len(out.Successful) != len(entries) {
		return fmt.Errorf("%s: only %d of %d batch entries were sent to %s: %w", s.name, len(out.Successful), len(entries), queue, err)
	}
	for _, e := range out.Successful {
		i, _ := strconv.Atoi(e.Id)
		s.checker.sent(e.MessageId, keysOf(s.name, first+i, queue)...)
	}
	return nil
}

// receive calls ReceiveMessage and records the deliveries.
func (s *mixedSQS) receive(queue string, limit, wait, visibility int) ([]mixedReceipt, error) {
	in := harness.ReceiveInput(s.url(queue), limit, wait)
	in["VisibilityTimeout"] = visibility
	var out struct{ Messages []harness.SQSMessage }
	requestedAt := time.Now()
	if err := s.client.Call("ReceiveMessage", in, &out); err != nil {
		return nil, fmt.Errorf("%s: receive from %s: %w", s.name, queue, err)
	}
	holder := &mixedHolder{name: s.name}
	var got []mixedReceipt
	for _, m := range out.Messages {
		a := s.mixedTest.parseMessage(queue, m.Body, m.MessageAttributes[mixedName].StringValue, m.MessageAttributes[mixedColor].StringValue)
		a.id, a.requestedAt, a.lease, a.holder = m.MessageId, requestedAt, max(time.Duration(visibility)*time.Second, 1), holder
		a.count, _ = strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
		if h := s.checker.arrived(a); h != nil {
			got = append(got, mixedReceipt{h, m.ReceiptHandle})
		}
	}
	return got, nil
}

// abandonPoll starts a long poll and disconnects at about the time the broker responds.
func (s *mixedSQS) abandonPoll(queue string, r *rand.Rand) error {
	if err := s.client.Write("ReceiveMessage", harness.ReceiveInput(s.url(queue), 1+r.IntN(10), 1)); err != nil {
		return fmt.Errorf("%s: receive from %s: %w", s.name, queue, err)
	}
	harness.Spin(time.Duration(r.IntN(2000)) * time.Microsecond)
	if err := s.client.Conn.Close(); err != nil {
		return err
	}
	return s.open()
}

// administer randomly does one of the following, or nothing: it purges a queue, deletes a queue, or moves dead-lettered
// messages back to their source queue.
func (s *mixedSQS) administer(r *rand.Rand) error {
	action, in := "PurgeQueue", map[string]any{}
	queue := oneOf(r, []string{mixedPlain, "plain.fifo"})
	switch {
	case s.deletes && chance(r, 50):
		return s.deleteQueue()
	case s.checker.redrives && chance(r, 50):
		action, queue = "StartMessageMoveTask", ""
		in["SourceArn"] = "arn:aws:sqs:us-east-1:000000000000:" + deadLetterQueue(oneOf(r, []string{"limited", mixedPriority}))
	case s.purges && chance(r, 20):
		in["QueueUrl"] = s.url(queue)
	default:
		return nil
	}
	queued := s.checker.purging(queue)
	err := s.client.Call(action, in, nil)
	if rejected := new(harness.StatusError); errors.As(err, &rejected) && rejected.Status < 500 {
		return nil // a purge or redrive is already in progress
	}
	if err != nil {
		return fmt.Errorf("%s: %s %v: %w", s.name, action, in, err)
	}
	s.checker.purged(queue, queued)
	return nil
}

// deleteQueue deletes the queue named by mixedTransient. The broker recreates it when a STOMP client next uses it.
func (s *mixedSQS) deleteQueue() error {
	queued := s.checker.purging(mixedTransient)
	err := s.client.Call("DeleteQueue", map[string]any{"QueueUrl": s.url(mixedTransient)}, nil)
	if err != nil {
		return fmt.Errorf("%s: delete a queue: %w", s.name, err)
	}
	s.checker.purged(mixedTransient, queued)
	return nil
}

// changeVisibility picks a random received message and changes its visibility timeout. A timeout of 0 releases the
// message.
func (s *mixedSQS) changeVisibility(r *rand.Rand) error {
	m := oneOf(r, s.receipts)
	seconds := r.IntN(4)
	ran := s.checker.receiptValid(m.mixedLease)
	if seconds == 0 {
		s.checker.releasing(m.mixedLease)
	}
	requestedAt := time.Now()
	err := s.client.SetVisibility(s.url(m.queue), m.handle, seconds)
	rejected := new(harness.StatusError)
	switch {
	case err == nil && seconds > 0:
		s.checker.extended(m.mixedLease, requestedAt, time.Duration(seconds)*time.Second)
	case err == nil:
	case !errors.As(err, &rejected) || rejected.Status >= 500 || ran && seconds > 0 && s.checker.receiptValid(m.mixedLease):
		return fmt.Errorf("%s: change the visibility of %s in %s to %d s: %w", s.name, m.entry.key, m.queue, seconds, err)
	}
	return nil
}

// deleteAll deletes messages from one queue.
func (s *mixedSQS) deleteAll(queue string, batch []mixedReceipt) error {
	entries := make([]map[string]string, len(batch))
	for i, m := range batch {
		entries[i] = map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.handle}
		s.checker.settling(m.mixedLease)
	}
	if len(batch) == 1 {
		err := s.client.Delete(s.url(queue), batch[0].handle)
		return s.deleted(batch[0], err)
	}
	var out struct {
		Successful []struct{ Id string }
		Failed     []struct{ Id, Code, Message string }
	}
	if err := s.client.Call("DeleteMessageBatch", map[string]any{"QueueUrl": s.url(queue), "Entries": entries}, &out); err != nil {
		return fmt.Errorf("%s: delete from %s: %w", s.name, queue, err)
	}
	for _, e := range out.Successful {
		i, _ := strconv.Atoi(e.Id)
		s.checker.settled(batch[i].mixedLease)
	}
	for _, e := range out.Failed {
		i, _ := strconv.Atoi(e.Id)
		if err := s.deleted(batch[i], &harness.StatusError{Status: 400, Body: e.Code + ": " + e.Message}); err != nil {
			return err
		}
	}
	return nil
}

// deleted records the result of a delete request. The broker is allowed to reject the request if the message's lease
// has expired.
func (s *mixedSQS) deleted(m mixedReceipt, err error) error {
	rejected := new(harness.StatusError)
	switch {
	case err == nil:
		s.checker.settled(m.mixedLease)
	case !errors.As(err, &rejected) || rejected.Status >= 500 || s.checker.receiptValid(m.mixedLease):
		return fmt.Errorf("%s: delete %s from %s: %w", s.name, m.entry.key, m.queue, err)
	}
	return nil
}
