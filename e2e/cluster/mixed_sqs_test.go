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

// mixedSQS is a client of SQS in TestProtocolsShareQueues.
type mixedSQS struct {
	*mixedTest
	name   string
	client *harness.SQSClient
	next   int // number of its next message
	got    []mixedReceipt
}

// mixedReceipt is a message that was received, and may be deleted, even late.
type mixedReceipt struct {
	*mixedHold
	handle string
}

const maxMixedReceipts = 50 // that a client keeps

func (s *mixedSQS) open() (err error) {
	s.client, err = harness.TryDialSQS(s.t, s.n.SQS)
	return err
}

func (s *mixedSQS) close(*rand.Rand) error { return s.client.Conn.Close() }

func (s *mixedSQS) again(err error) error {
	if strings.Contains(err.Error(), "QueueDoesNotExist") {
		return nil
	}
	return err
}

func (s *mixedSQS) step(r *rand.Rand) error {
	queue, to := oneOf(r, s.from), oneOf(r, s.to)
	if s.deletes && some(r, 10) {
		queue, to = mixedDoomed, mixedDoomed
	}
	switch n := r.IntN(100); {
	case n < 30:
		return s.send(to, r)
	case n < 60:
		got, err := s.receive(queue, 1+r.IntN(10), r.IntN(20)/19, r.IntN(3))
		s.got = append(s.got, got...)
		return err
	case n < 62:
		return s.vanish(queue, r)
	case n < 63:
		return s.clear(r)
	case len(s.got) == 0:
		return nil
	case n < 70:
		return s.change(r)
	}
	i := r.IntN(len(s.got))
	queue = s.got[i].queue
	var some []mixedReceipt
	for j := i; j < len(s.got) && len(some) < 10; j++ {
		if s.got[j].queue == queue {
			some = append(some, s.got[j])
		}
	}
	some = some[:1+r.IntN(len(some))]
	s.got = slices.DeleteFunc(s.got, func(have mixedReceipt) bool { return slices.Contains(some, have) })
	if n := len(s.got) - maxMixedReceipts; n > 0 {
		s.got = slices.Delete(s.got, 0, n)
	}
	return s.deleteAll(queue, some)
}

// send sends one message, or a batch.
func (s *mixedSQS) send(queue string, r *rand.Rand) error {
	entries := make([]harness.SQSSend, 1+r.IntN(10)*r.IntN(2))
	first := s.next + 1
	for i := range entries {
		s.next++
		s.book.sending(keysOf(s.name, s.next, queue)...)
		entries[i] = harness.SQSSend{Id: strconv.Itoa(i), MessageBody: s.body(s.name, s.next), MessageAttributes: map[string]harness.SQSAttribute{
			mixedName: {DataType: "String", StringValue: fmt.Sprint(s.name, s.next)}, mixedColour: {DataType: "String", StringValue: colourOf(s.next)},
		}}
		if isFIFO(queue) {
			entries[i].MessageDeduplicationId = fmt.Sprint(s.name, "-", s.next)
		} else if some(r, 10) {
			entries[i].DelaySeconds = 1
		}
		if isFIFO(queue) || some(r, 30) {
			entries[i].MessageGroupId = s.name
		}
	}
	if len(entries) == 1 {
		entries[0].Id, entries[0].QueueUrl = "", s.url(queue)
		out, err := s.client.Send(entries[0])
		if err != nil {
			return fmt.Errorf("%s: send to %s: %w", s.name, queue, err)
		}
		s.book.sent(out.MessageId, keysOf(s.name, first, queue)...)
		return nil
	}
	var out struct {
		Successful []struct{ Id, MessageId string }
	}
	err := s.client.Call("SendMessageBatch", map[string]any{"QueueUrl": s.url(queue), "Entries": entries}, &out)
	if err != nil || len(out.Successful) != len(entries) {
		return fmt.Errorf("%s: %d of %d sent to %s: %w", s.name, len(out.Successful), len(entries), queue, err)
	}
	for _, e := range out.Successful {
		i, _ := strconv.Atoi(e.Id)
		s.book.sent(e.MessageId, keysOf(s.name, first+i, queue)...)
	}
	return nil
}

// receive books what it gets.
func (s *mixedSQS) receive(queue string, most, wait, visibility int) ([]mixedReceipt, error) {
	in := harness.ReceiveInput(s.url(queue), most, wait)
	in["VisibilityTimeout"] = visibility
	var out struct{ Messages []harness.SQSMessage }
	asked := time.Now()
	if err := s.client.Call("ReceiveMessage", in, &out); err != nil {
		return nil, fmt.Errorf("%s: receive from %s: %w", s.name, queue, err)
	}
	by := &mixedHolder{name: s.name}
	var got []mixedReceipt
	for _, m := range out.Messages {
		a := s.mixedTest.read(queue, m.Body, m.MessageAttributes[mixedName].StringValue, m.MessageAttributes[mixedColour].StringValue)
		a.id, a.asked, a.lease, a.by = m.MessageId, asked, max(time.Duration(visibility)*time.Second, 1), by
		a.count, _ = strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
		if h := s.book.arrived(a); h != nil {
			got = append(got, mixedReceipt{h, m.ReceiptHandle})
		}
	}
	return got, nil
}

// vanish sends a long poll and goes, at about the time when it is answered.
func (s *mixedSQS) vanish(queue string, r *rand.Rand) error {
	if err := s.client.Write("ReceiveMessage", harness.ReceiveInput(s.url(queue), 1+r.IntN(10), 1)); err != nil {
		return fmt.Errorf("%s: receive from %s: %w", s.name, queue, err)
	}
	harness.Spin(time.Duration(r.IntN(2000)) * time.Microsecond)
	if err := s.client.Conn.Close(); err != nil {
		return err
	}
	return s.open()
}

// clear purges a queue, or has dead letters moved back.
func (s *mixedSQS) clear(r *rand.Rand) error {
	action, in := "PurgeQueue", map[string]any{}
	queue := oneOf(r, []string{mixedPlain, "plain.fifo"})
	switch {
	case s.deletes && some(r, 50):
		return s.remove()
	case s.book.moves && some(r, 50):
		action, queue = "StartMessageMoveTask", ""
		in["SourceArn"] = "arn:aws:sqs:us-east-1:000000000000:" + deadQueue(oneOf(r, []string{"limited", mixedRanked}))
	case s.purges && some(r, 20):
		in["QueueUrl"] = s.url(queue)
	default:
		return nil
	}
	there := s.book.purging(queue)
	err := s.client.Call(action, in, nil)
	if refused := new(harness.StatusError); errors.As(err, &refused) && refused.Status < 500 {
		return nil // one is under way
	}
	if err != nil {
		return fmt.Errorf("%s: %s %v: %w", s.name, action, in, err)
	}
	s.book.purged(queue, there)
	return nil
}

// remove deletes a queue, which STOMP's clients make again.
func (s *mixedSQS) remove() error {
	there := s.book.purging(mixedDoomed)
	err := s.client.Call("DeleteQueue", map[string]any{"QueueUrl": s.url(mixedDoomed)}, nil)
	if err != nil {
		return fmt.Errorf("%s: delete a queue: %w", s.name, err)
	}
	s.book.purged(mixedDoomed, there)
	return nil
}

// change ends a lease, or has it go on.
func (s *mixedSQS) change(r *rand.Rand) error {
	m := oneOf(r, s.got)
	seconds := r.IntN(4)
	ran := s.book.owed(m.mixedHold)
	if seconds == 0 {
		s.book.letGo(m.mixedHold)
	}
	asked := time.Now()
	err := s.client.SetVisibility(s.url(m.queue), m.handle, seconds)
	refused := new(harness.StatusError)
	switch {
	case err == nil && seconds > 0:
		s.book.extended(m.mixedHold, asked, time.Duration(seconds)*time.Second)
	case err == nil:
	case !errors.As(err, &refused) || refused.Status >= 500 || ran && seconds > 0 && s.book.owed(m.mixedHold):
		return fmt.Errorf("%s: change the visibility of %s in %s to %d s: %w", s.name, m.entry.key, m.queue, seconds, err)
	}
	return nil
}

// deleteAll deletes messages of one queue.
func (s *mixedSQS) deleteAll(queue string, some []mixedReceipt) error {
	entries := make([]map[string]string, len(some))
	for i, m := range some {
		entries[i] = map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.handle}
		s.book.settling(m.mixedHold)
	}
	if len(some) == 1 {
		err := s.client.Delete(s.url(queue), some[0].handle)
		return s.deleted(some[0], err)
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
		s.book.settled(some[i].mixedHold)
	}
	for _, e := range out.Failed {
		i, _ := strconv.Atoi(e.Id)
		if err := s.deleted(some[i], &harness.StatusError{400, e.Code + ": " + e.Message}); err != nil {
			return err
		}
	}
	return nil
}

// deleted books the answer to a delete. One whose lease has ended may be refused.
func (s *mixedSQS) deleted(m mixedReceipt, err error) error {
	refused := new(harness.StatusError)
	switch {
	case err == nil:
		s.book.settled(m.mixedHold)
	case !errors.As(err, &refused) || refused.Status >= 500 || s.book.owed(m.mixedHold):
		return fmt.Errorf("%s: delete %s from %s: %w", s.name, m.entry.key, m.queue, err)
	}
	return nil
}
