package sqs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxPolls = 8 // that one receiver has in flight while the queue has messages
	// minEmptyPoll is the least time between empty polls, in case a server does not wait.
	minEmptyPoll = time.Second
	// slowPoll is a duration that only the download of a response can explain.
	slowPoll = pollWait + 5*time.Second
	// deleteGrace is how long deletions may continue after the receiver has ended.
	deleteGrace = time.Second
	// minVisibility is the default of SQS. The queue's own timeout may be too short to store a message, or even 0.
	minVisibility = 30 * time.Second
	// extendInterval leaves time for several attempts before a visibility timeout ends.
	extendInterval = minVisibility / 6
	// minRetry and maxRetry bound the delay before a failed call is repeated.
	minRetry, maxRetry = 100 * time.Millisecond, 20 * time.Second
)

// receiver implements [driver.Receiver].
type receiver struct {
	conn     *conn
	o        driver.ReceiverOptions
	ctx      context.Context
	fail     func(error)
	queue    *string
	requests sync.WaitGroup
	working  atomic.Bool // the latest call has succeeded

	mu      sync.Mutex
	limit   int
	taken   int                   // messages that have been asked for, and that are neither deleted nor known to be missing
	held    map[*string]time.Time // when each message that has not been deleted arrived, by receipt
	polls   int
	backlog bool // the latest poll got all that it asked for
	// settling is set after a slow poll until its messages are deleted. They may be visible again, and a poll would repeat them.
	settling bool
}

// Receiver implements [driver.Conn].
func (c *conn) Receiver(ctx context.Context, o driver.ReceiverOptions, fail func(error)) (driver.Receiver, error) {
	queue, err := c.queueURL(ctx, o.Address)
	if err != nil {
		return nil, err
	}
	r := &receiver{conn: c, o: o, ctx: ctx, fail: fail, queue: queue, held: map[*string]time.Time{}}
	r.requests.Go(r.keepInvisible)
	return r, nil
}

// Grant implements [driver.Receiver].
func (r *receiver) Grant(n int) error {
	r.update(func() { r.limit = n })
	return nil
}

// update changes the receiver's state, and then starts as many polls as there is room for.
func (r *receiver) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
	r.settling = r.settling && r.taken > 0
	pollLimit := 1
	if r.backlog {
		pollLimit = maxPolls
	}
	for r.ctx.Err() == nil && !r.settling && r.taken < r.limit && r.polls < pollLimit {
		n := min(r.limit-r.taken, maxBatch)
		r.taken += n
		r.polls = r.polls + 1
		r.requests.Go(func() {
			got, err := r.poll(n)
			if err != nil {
				r.fail(err)
			}
			r.update(func() {
				r.taken -= n - got
				r.polls--
				r.backlog = got == n
			})
		})
	}
}

// retry repeats a call until it succeeds or the receiver ends. Ending the receiver instead would abandon the messages of
// its other calls, and the remote would count those deliveries as failed.
func (r *receiver) retry(call func() error) error {
	for delay := minRetry; ; delay = min(2*delay, maxRetry) {
		err := call()
		if err == nil {
			if !r.working.Swap(true) {
				r.o.Working()
			}
			return nil
		}
		if r.ctx.Err() != nil {
			return err
		}
		r.o.Retrying(err)
		r.working.Store(false)
		if !wait.For(r.ctx.Done(), delay/2+rand.N(delay/2)) {
			return err
		}
	}
}

// receive asks for up to n messages until the remote responds. It also returns when the successful request began.
func (r *receiver) receive(n int) (out *sqs.ReceiveMessageOutput, began time.Time, err error) {
	in := &sqs.ReceiveMessageInput{
		QueueUrl:                    r.queue,
		MaxNumberOfMessages:         int32(n),
		MessageAttributeNames:       []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll},
		VisibilityTimeout:           r.conn.visibility.Load(),
	}
	if strings.HasSuffix(r.o.Address, ".fifo") { // a retry then gets the messages of a lost response
		in.ReceiveRequestAttemptId = aws.String(core.NewMessageID().String())
	}
	err = r.retry(func() (err error) {
		began = time.Now()
		in.WaitTimeSeconds = int32(pollWait / time.Second)
		if !r.working.Load() { // learn soon whether the remote works
			in.WaitTimeSeconds = int32(minEmptyPoll / time.Second)
		}
		out, err = r.conn.client.ReceiveMessage(r.ctx, in)
		if err == nil && len(out.Messages) > n {
			return fmt.Errorf("the remote returned %d messages instead of at most %d", len(out.Messages), n)
		}
		return err
	})
	return out, began, err
}

// poll receives and delivers up to n messages.
func (r *receiver) poll(n int) (got int, err error) {
	out, began, err := r.receive(n)
	if err != nil {
		return 0, err
	}
	if took := time.Since(began); took > slowPoll && len(out.Messages) > 0 {
		// A message that becomes visible during each download might never be deleted.
		r.conn.visibility.Store(int32(min(2*took, maxVisibility) / time.Second))
		r.update(func() { r.settling = true })
	}
	if len(out.Messages) == 0 {
		wait.For(r.ctx.Done(), minEmptyPoll-time.Since(began))
	}
	batch := make([]driver.Incoming, 0, len(out.Messages))
	size := 0
	for i := range out.Messages {
		if in := decode(&out.Messages[i], isFromLeaseMQ(out.ResultMetadata)); !r.skipLarge(&in) {
			batch = append(batch, in)
			size = size + in.Bytes
		}
	}
	r.update(func() {
		for i := range batch {
			r.held[batch[i].Token.(*string)] = time.Now()
		}
	})
	r.conn.account.Add(size) // Deliver may block for a long time
	defer r.conn.account.Add(-size)
	for i := 0; i < len(batch) && err == nil; i++ {
		err = r.o.Deliver(batch[i])
	}
	return len(batch), err
}

// skipLarge reports a message that is too large to be stored. It returns after its visibility timeout.
func (r *receiver) skipLarge(in *driver.Incoming) bool {
	large := len(in.Message.Body) > r.conn.maxBodyBytes
	if in.Label == message.CarriedLabel {
		large = driver.CheckCarriedSize(in.Message.Body, r.conn.maxBodyBytes) != nil
	}
	if large {
		r.o.Skip(fmt.Errorf("a message exceeds the limit of %d bytes, and stays at the remote", r.conn.maxBodyBytes))
	}
	return large
}

func convert(from *types.Message) driver.Incoming {
	const attributeBytes = 96 // estimated memory, not counting the name and the value
	m := core.Message{
		Body:   []byte(aws.ToString(from.Body)),
		Origin: core.OriginSQS,
		Group:  from.Attributes["MessageGroupId"],
	}
	for _, name := range slices.Sorted(maps.Keys(from.MessageAttributes)) {
		v := from.MessageAttributes[name]
		if v.StringValue != nil {
			v.BinaryValue = []byte(*v.StringValue)
		}
		m.Attributes = append(m.Attributes, core.Attribute{
			Name:  name,
			Type:  aws.ToString(v.DataType),
			Value: v.BinaryValue,
		})
	}
	if trace := from.Attributes[traceHeader]; trace != "" {
		m.Attributes = append(m.Attributes, core.Attribute{
			Kind:  core.AttributeSystem,
			Name:  traceHeader,
			Type:  "String",
			Value: []byte(trace),
		})
	}
	err := m.ApplyAttributes()
	in := driver.Incoming{Message: m, Err: err, ID: aws.ToString(from.MessageId), Token: from.ReceiptHandle}
	in.Bytes = len(m.Body) + len(m.Group) + len(in.ID) + len(aws.ToString(from.ReceiptHandle))
	for _, a := range m.Attributes {
		in.Bytes += attributeBytes + len(a.Name) + len(a.Type) + len(a.Value)
	}
	return in
}

// Accept implements [driver.Receiver].
func (r *receiver) Accept(batch []driver.Incoming) error {
	for part := range slices.Chunk(batch, maxBatch) {
		receipts := make([]*string, len(part))
		for i := range part {
			receipts[i] = part[i].Token.(*string)
		}
		r.requests.Go(func() {
			r.delete(receipts)
			r.update(func() {
				r.taken -= len(receipts)
				for _, receipt := range receipts {
					delete(r.held, receipt)
				}
			})
		})
	}
	return nil
}

// delete deletes messages. It gives up on one only if the remote refuses its receipt, or the receiver ends.
func (r *receiver) delete(receipts []*string) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer context.AfterFunc(r.ctx, func() { time.AfterFunc(deleteGrace, cancel) })()
	in := &sqs.DeleteMessageBatchInput{QueueUrl: r.queue}
	for i, receipt := range receipts {
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{
			Id:            aws.String(strconv.Itoa(i)),
			ReceiptHandle: receipt,
		})
	}
	_ = r.retry(func() error {
		if len(in.Entries) == 0 { // repeating would not help the messages that failed
			return nil
		}
		out, err := r.conn.client.DeleteMessageBatch(ctx, in)
		if err != nil || len(out.Failed) == 0 {
			return err
		}
		in.Entries = slices.DeleteFunc(in.Entries, func(e types.DeleteMessageBatchRequestEntry) bool {
			return !slices.ContainsFunc(out.Failed, func(f types.BatchResultErrorEntry) bool {
				return aws.ToString(f.Id) == *e.Id && !f.SenderFault
			})
		})
		return fmt.Errorf("the remote did not delete a message, which may arrive again: %.100s",
			aws.ToString(out.Failed[0].Code))
	})
}

// keepInvisible extends the visibility timeout of the messages that wait, as for a full local queue, until the receiver ends.
func (r *receiver) keepInvisible() {
	for wait.For(r.ctx.Done(), extendInterval) {
		var entries []types.ChangeMessageVisibilityBatchRequestEntry
		r.mu.Lock()
		for receipt, since := range r.held {
			if time.Since(since) >= extendInterval {
				entries = append(entries, types.ChangeMessageVisibilityBatchRequestEntry{
					Id:                aws.String(strconv.Itoa(len(entries))),
					ReceiptHandle:     receipt,
					VisibilityTimeout: r.conn.visibility.Load(),
				})
			}
		}
		r.mu.Unlock()
		for part := range slices.Chunk(entries, maxBatch) {
			// The next round repeats a call that fails. At worst, the messages arrive twice.
			_, err := r.conn.client.ChangeMessageVisibilityBatch(r.ctx,
				&sqs.ChangeMessageVisibilityBatchInput{QueueUrl: r.queue, Entries: part})
			refusal, ok := errors.AsType[smithy.APIError](err)
			if ok && strings.HasPrefix(refusal.ErrorCode(), "AccessDenied") {
				r.o.Warn("messages that wait to be stored can arrive twice, or be dead-lettered at the remote; " +
					"grant the link's role sqs:ChangeMessageVisibility")
			}
		}
	}
}

// Close implements [driver.Receiver]. The messages that have not been accepted return after their visibility timeout.
func (r *receiver) Close() { r.requests.Wait() }
