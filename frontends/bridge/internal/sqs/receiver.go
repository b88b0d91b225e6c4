package sqs

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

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
)

// receiver implements [driver.Receiver].
type receiver struct {
	conn     *conn
	o        driver.ReceiverOptions
	ctx      context.Context
	fail     func(error)
	queue    *string
	requests sync.WaitGroup
	working  atomic.Bool // a poll has succeeded

	mu      sync.Mutex
	limit   int
	taken   int // messages that have been asked for, and that are neither deleted nor known to be missing
	polls   int
	backlog bool // the latest poll got all that it asked for
	// settling is set after a slow poll until its messages are deleted. They may be visible again, and a poll would repeat them.
	settling bool
}

// Receiver implements [driver.Conn].
func (c *conn) Receiver(ctx context.Context, o driver.ReceiverOptions, fail func(error)) (driver.Receiver, error) {
	queue, err := c.queueURL(ctx, o.Address)
	return &receiver{conn: c, o: o, ctx: ctx, fail: fail, queue: queue}, err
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

// poll receives and delivers up to n messages.
func (r *receiver) poll(n int) (got int, err error) {
	began := time.Now()
	patience := pollWait
	if !r.working.Load() { // learn soon whether the remote works
		patience = minEmptyPoll
	}
	out, err := r.conn.client.ReceiveMessage(r.ctx, &sqs.ReceiveMessageInput{
		QueueUrl:                    r.queue,
		MaxNumberOfMessages:         int32(n),
		WaitTimeSeconds:             int32(patience / time.Second),
		MessageAttributeNames:       []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll},
		VisibilityTimeout:           r.conn.visibility.Load(),
	})
	if err != nil {
		return 0, err
	}
	if len(out.Messages) > n {
		return 0, fmt.Errorf("the remote returned %d messages instead of at most %d", len(out.Messages), n)
	}
	if took := time.Since(began); took > slowPoll && len(out.Messages) > 0 {
		// A message that becomes visible during each download might never be deleted.
		r.conn.visibility.Store(int32(min(2*took, maxVisibility) / time.Second))
		r.update(func() { r.settling = true })
	}
	if !r.working.Swap(true) {
		r.o.Working()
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
		in := &sqs.DeleteMessageBatchInput{QueueUrl: r.queue}
		for i, m := range part {
			in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{
				Id:            aws.String(strconv.Itoa(i)),
				ReceiptHandle: m.Token.(*string),
			})
		}
		r.requests.Go(func() {
			if err := r.delete(in); err != nil {
				r.fail(err)
			}
			r.update(func() { r.taken -= len(in.Entries) })
		})
	}
	return nil
}

func (r *receiver) delete(in *sqs.DeleteMessageBatchInput) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer context.AfterFunc(r.ctx, func() { time.AfterFunc(deleteGrace, cancel) })()
	out, err := r.conn.client.DeleteMessageBatch(ctx, in)
	if err == nil && len(out.Failed) > 0 {
		err = fmt.Errorf("the remote did not delete a message, which will arrive again: %.100s",
			aws.ToString(out.Failed[0].Code))
	}
	return err
}

// Close implements [driver.Receiver]. The messages that have not been accepted return after their visibility timeout.
func (r *receiver) Close() { r.requests.Wait() }
