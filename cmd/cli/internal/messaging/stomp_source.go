package messaging

import (
	"cmp"
	"context"
	"errors"
	"net"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// stompSource receives messages through a STOMP subscription.
type stompSource struct {
	address, destination string
	prefetch             int
	remaining            int // messages left until --count is reached; zero or negative if --count is not set

	conn     *stompConn // nil until the first receive, and after a failure
	sub      *stomp.Subscription
	incoming chan *stomp.Message // closed when the subscription ends
	batch    []*stomp.Message    // result of the latest receive
}

func newSTOMPSource(address, queue string, count, batch int, keep bool) *stompSource {
	s := &stompSource{address: address, destination: queueDestination(queue), prefetch: batch, remaining: count}
	switch {
	case keep:
		s.prefetch = cmp.Or(count, maxKeep)
	case count > 0:
		// With --count, fetch only one message at a time. A larger prefetch could fetch more messages than --count asks
		// for. The extra messages would return to the queue unread, but with their receive counts increased.
		s.prefetch = 1
	}
	return s
}

func (s *stompSource) subscribe(ctx context.Context) error {
	conn, err := dialSTOMP(ctx, s.address)
	if err != nil {
		return err
	}
	sub, err := conn.Subscribe(s.destination, stomp.AckClientIndividual,
		stomp.SubscribeOpt.Header("prefetch-count", strconv.Itoa(s.prefetch)),
		stomp.SubscribeOpt.Header("consumer-window-size", strconv.Itoa(1<<30)))
	s.conn = conn
	if err != nil {
		return conn.withExitCode(err)
	}
	// go-stomp delivers messages on the channel sub.C. When that channel is full, go-stomp stops reading from the
	// socket. A call that is waiting for a RECEIPT frame would then hang.
	//
	// To prevent that, drain sub.C into a channel with room for all prefetched messages and a final error.
	incoming := make(chan *stomp.Message, s.prefetch+1)
	go func() {
		defer close(incoming)
		for m := range sub.C {
			incoming <- m
		}
	}()
	s.sub = sub
	s.incoming = incoming
	return nil
}

func (s *stompSource) receive(ctx context.Context, limit int, wait time.Duration) ([]adminapi.Message, error) {
	messages, err := s.read(ctx, limit, wait)
	if err == nil {
		return messages, nil
	}
	s.conn.close(ctx)
	s.conn = nil
	// A lost connection may just mean a failover, because a standby disconnects its clients when the primary changes.
	// Make the caller retry, by giving the error the exit code command.ExitNotPrimary.
	//
	// Do not retry after a dial error, which means that the node is down.
	op, ok := errors.AsType[*net.OpError](err)
	if down := ok && op.Op == "dial"; s.sub != nil && !down && command.HasExitCode(err, command.ExitCannotConnect) {
		err = command.Fail(command.ExitNotPrimary, err)
	}
	return nil, err
}

func (s *stompSource) read(
	ctx context.Context, limit int, wait time.Duration,
) (messages []adminapi.Message, err error) {
	if s.conn == nil {
		if err := s.subscribe(ctx); err != nil {
			return nil, err
		}
	}
	// STOMP cannot report that a queue is empty. The client can only wait and see whether a message arrives. Enforce a
	// minimum wait, so that a message or an error has time to get here.
	const minWait = 500 * time.Millisecond
	timeout := time.After(max(wait, minWait))
	canTakeMore := func() bool { return len(messages) < limit && len(s.incoming) > 0 }
	s.batch = nil
	for len(messages) == 0 || canTakeMore() {
		select {
		case m, ok := <-s.incoming:
			if !ok {
				m = &stomp.Message{Err: stomp.ErrClosedUnexpectedly}
			}
			if m.Err != nil {
				return nil, s.conn.withExitCode(m.Err)
			}
			s.batch = append(s.batch, m)
			messages = append(messages, fromSTOMP(m))
		case <-timeout:
			return messages, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return messages, nil
}

// ack acknowledges the first n messages of the latest batch and waits for the broker's confirmation.
//
// The go-stomp library cannot request a RECEIPT for an ACK. As a workaround, this method sends the ACKs in a STOMP
// transaction and requests a RECEIPT for its COMMIT frame.
func (s *stompSource) ack(ctx context.Context, n int) error {
	conn := s.conn
	sub := s.sub
	incoming := s.incoming
	batch := s.batch[:n]
	s.remaining -= n
	last := s.remaining == 0
	err := conn.call(ctx, func() error {
		if last {
			// This is the last batch that --count allows. Unsubscribe before acknowledging it. Otherwise, the broker
			// would respond to the ACKs by sending more messages.
			//
			// The Unsubscribe call in go-stomp can hang, so it runs in a goroutine. The incoming channel closes once
			// the subscription has ended.
			go func() { _ = sub.Unsubscribe() }()
			for range incoming {
			}
		}
		tx, err := conn.BeginWithError()
		if err != nil {
			return err
		}
		for _, m := range batch {
			if err := tx.Ack(m); err != nil {
				return err
			}
		}
		return tx.CommitWithReceipt()
	})
	if !command.HasExitCode(err, command.ExitCannotConnect) && !command.HasExitCode(err, command.ExitNotPrimary) {
		return err
	}
	if last {
		return command.Failf(command.ExitCannotConnect,
			"the last message was not acknowledged and may be redelivered: %w", err)
	}
	// The ACK failed because the connection was lost or the primary changed. The command has more messages to receive,
	// so it can recover: the next receive reconnects, and the broker redelivers this batch. Do not report an error.
	s.conn = nil
	return nil
}

func (s *stompSource) close(ctx context.Context) error {
	s.conn.close(ctx)
	return nil
}

// fromSTOMP converts a MESSAGE frame to the admin API's message type. Fields that STOMP does not carry, such as the
// sequence number, stay zero.
func fromSTOMP(m *stomp.Message) adminapi.Message {
	h := m.Header
	number := func(name, fallback string) int64 {
		n, _ := strconv.ParseInt(cmp.Or(h.Get(name), fallback), 10, 64) // a malformed header counts as zero
		return n
	}
	out := adminapi.Message{
		ID:          h.Get("message-id"),
		Group:       cmp.Or(h.Get("JMSXGroupID"), h.Get("message_group")),
		DedupID:     h.Get("_AMQ_DUPL_ID"),
		ContentType: m.ContentType,
		Priority:    uint8(number("priority", "4")),
		EnqueuedAt:  time.UnixMilli(number("timestamp", "0")).UTC(),
		Receives:    uint32(number("JMSXDeliveryCount", "1")),
		Redelivered: h.Get("redelivered") == "true",
	}
	out.Body, out.BodyBase64 = textOrBinary(m.Body)
	if source := h.Get("x-first-death-queue"); source != "" {
		out.DeadLetter = &adminapi.DeadLetter{Source: source, Reason: h.Get("x-first-death-reason")}
	}
	for i := range h.Len() {
		if name, value := h.GetAt(i); !isProtocolHeader(name) {
			a := adminapi.Attribute{Name: name, Type: "String"}
			a.Value, a.ValueBase64 = textOrBinary([]byte(value))
			out.Attributes = append(out.Attributes, a)
		}
	}
	return out
}

// textOrBinary returns b as a string if it is valid UTF-8, and as bytes otherwise.
func textOrBinary(b []byte) (string, []byte) {
	if utf8.Valid(b) {
		return string(b), nil
	}
	return "", b
}
