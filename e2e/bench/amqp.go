package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/spf13/cobra"
)

// amqpDriver speaks AMQP 1.0 through the go-amqp library. Like Qpid JMS, it sends every message unsettled, and omits
// the header of a non-persistent message.
type amqpDriver struct{ jmsOptions }

func amqpCommand(o *options) (*cobra.Command, driver) {
	d := &amqpDriver{jmsOptions{o: o}}
	cmd := &cobra.Command{
		Use:   "amqp",
		Short: "Benchmark an AMQP 1.0 server",
		Long: "The server settles every message that a producer sends, and consumers accept each message.\n" +
			"The queues remain on the server afterward.",
	}
	d.addFlags(cmd, "127.0.0.1:5672")
	return cmd, d
}

// dial connects, logs in and opens a session.
func (d *amqpDriver) dial(ctx context.Context) (*amqp.Conn, *amqp.Session, error) {
	socket, err := dial(ctx, d.o)
	if err != nil {
		return nil, nil, err
	}
	login := amqp.SASLTypeAnonymous()
	if d.username != "" {
		login = amqp.SASLTypePlain(d.username, d.password)
	}
	conn, err := amqp.NewConn(ctx, socket, &amqp.ConnOptions{SASLType: login})
	if err != nil {
		return nil, nil, fmt.Errorf("connect: %w", err)
	}
	session, err := conn.NewSession(ctx, nil)
	return conn, session, errors.Join(err, socket.SetDeadline(time.Time{}))
}

func (d *amqpDriver) connect(ctx context.Context, p *producer) (sender, error) {
	conn, session, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	s := &amqpSender{conn: conn, pending: make(chan amqpReceipt, p.window), stopReplies: func() {}}
	s.link, err = session.NewSender(ctx, d.o.destination(p.index),
		&amqp.SenderOptions{TargetCapabilities: []string{"queue"}})
	if err != nil {
		return nil, fmt.Errorf("create producer: %w", err)
	}
	if d.Persistent {
		s.message.Header = &amqp.MessageHeader{Durable: true, Priority: defaultJMSPriority}
	}
	if d.Reply {
		replies, err := session.NewReceiver(ctx, "", &amqp.ReceiverOptions{
			Credit: d.Prefetch, DynamicAddress: true, SourceCapabilities: []string{"temporary-queue"},
		})
		if err != nil {
			return nil, fmt.Errorf("create reply queue: %w", err)
		}
		s.message.Properties = &amqp.MessageProperties{ReplyTo: new(replies.Address())}
		s.stopReplies = receiveAMQP(ctx, replies, &consumer{run: p.run, index: p.index}, nil)
	}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.wg.Go(func() {
		if err := s.awaitReceipts(p); s.ctx.Err() == nil {
			p.run.fail(fmt.Errorf("send: %w", err))
		}
	})
	return s, nil
}

func (d *amqpDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	conn, session, err := d.dial(ctx)
	if err != nil {
		return nil, err
	}
	if !d.o.Subscribed {
		return func() { conn.Close() }, nil
	}
	link, err := session.NewReceiver(ctx, d.o.destination(to.index),
		&amqp.ReceiverOptions{Credit: d.Prefetch, SourceCapabilities: []string{"queue"}})
	if err != nil {
		return nil, fmt.Errorf("create consumer: %w", err)
	}
	var responder *amqpResponder
	if d.Reply {
		responder = &amqpResponder{session: session}
	}
	stop := receiveAMQP(ctx, link, to, responder)
	return func() { stop(); conn.Close() }, nil
}

// receiveAMQP accepts the messages of a link until stop is called. It passes each one to the responder or, if that is
// nil, delivers it to the consumer.
func receiveAMQP(ctx context.Context, link *amqp.Receiver, to *consumer, responder *amqpResponder) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var m *amqp.Message
	receive := func() (n int, err error) {
		if m, err = link.Receive(ctx, nil); err != nil {
			return 0, err
		}
		if responder != nil {
			return 1, responder.reply(ctx, m)
		}
		to.deliver(m.GetData())
		return 1, nil
	}
	return to.poll(ctx, cancel, receive, func() error { return link.AcceptMessage(ctx, m) })
}

// amqpResponder returns the body of each request to a single requester.
type amqpResponder struct {
	session *amqp.Session
	link    *amqp.Sender // Nil until the first request has named the reply queue.
}

func (r *amqpResponder) reply(ctx context.Context, request *amqp.Message) (err error) {
	if request.Properties == nil || request.Properties.ReplyTo == nil {
		return errors.New("server delivered a request without its reply address")
	}
	if r.link == nil {
		r.link, err = r.session.NewSender(ctx, *request.Properties.ReplyTo,
			&amqp.SenderOptions{TargetCapabilities: []string{"temporary-queue"}})
		if err != nil {
			return fmt.Errorf("create producer of replies: %w", err)
		}
	}
	// The receipt is not needed, because the verifier reports a rejected reply as lost.
	_, err = r.link.SendWithReceipt(ctx, &amqp.Message{Data: request.Data}, nil)
	return err
}

// amqpSender is a producer's connection.
type amqpSender struct {
	ctx         context.Context
	cancel      context.CancelFunc
	wg          sync.WaitGroup
	conn        *amqp.Conn
	link        *amqp.Sender
	message     amqp.Message     // The sections that all messages share.
	pending     chan amqpReceipt // Unsettled sends, oldest first.
	stopReplies func()
}

type amqpReceipt struct {
	amqp.SendReceipt
	slot int
}

func (s *amqpSender) send(slot int, batch []message) error {
	m := s.message
	m.Data = [][]byte{batch[0].body}
	receipt, err := s.link.SendWithReceipt(s.ctx, &m, nil)
	if err == nil {
		s.pending <- amqpReceipt{receipt, slot}
	}
	return err
}

// awaitReceipts reports each accepted send to the producer, until a send fails or the sender is closed.
func (s *amqpSender) awaitReceipts(p *producer) error {
	for receipt := range s.pending {
		state, err := receipt.Wait(s.ctx)
		if err != nil {
			return err
		}
		if _, ok := state.(*amqp.StateAccepted); !ok {
			return refusalf("server did not accept a message: %v", state)
		}
		if err := p.ack(receipt.slot); err != nil {
			return err
		}
	}
	return nil
}

func (*amqpSender) flush() error { return nil }

func (s *amqpSender) close() {
	s.stopReplies()
	s.cancel()
	close(s.pending)
	s.wg.Wait()
	s.conn.Close()
}
