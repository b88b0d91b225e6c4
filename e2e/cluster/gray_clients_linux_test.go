package cluster

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

const streamPause = 500 * time.Millisecond // between two sends of a producer

// queueConn is a connection that either sends to one queue or consumes from it.
type queueConn struct {
	send    func(body string) error              // waits for the acknowledgement
	receive func(record func(body string)) error // waits for a message, records it and then acknowledges it
}

// queueProtocol logs in on conn, and subscribes to the queue if consume is true.
type queueProtocol func(conn net.Conn, queue string, consume bool) (queueConn, error)

func streamProtocols() map[string]queueProtocol {
	return map[string]queueProtocol{"stomp": openSTOMP, "mqtt": openMQTT, "openwire": openOpenWire, "amqp": openAMQP}
}

// queueStream is a producer and a consumer of one protocol. Once connected, they have no timeouts, so they stay with a
// broker until it closes the connection or reports an error.
type queueStream struct {
	queue, protocol    string
	producer, consumer streamClient
	draining           atomic.Bool // the producer sends nothing more

	mu        sync.Mutex
	sent      map[string]bool // whether each send was acknowledged, by body
	received  map[string]bool
	latencies []time.Duration
}

// streamClient is the state of a producer or a consumer, which queueStream.mu guards.
type streamClient struct {
	state    string
	progress time.Time // of the latest acknowledgement or delivery
}

// connWithoutTimeout ignores the read deadlines of the harness's clients.
type connWithoutTimeout struct{ net.Conn }

func (connWithoutTimeout) SetReadDeadline(time.Time) error { return nil }

// startStream starts the clients of an existing queue. They run until the test ends. The producer begins with the
// broker that has the index first, and the consumer with the next one.
func (g *grayCluster) startStream(queue, protocol string, first int) *queueStream {
	s := &queueStream{queue: queue, protocol: protocol, sent: map[string]bool{}, received: map[string]bool{}}
	ctx, brokers := g.t.Context(), g.Brokers()
	var running sync.WaitGroup
	for offset, c := range []*streamClient{&s.producer, &s.consumer} {
		running.Go(func() {
			for i := first + offset; ctx.Err() == nil; i++ {
				m := brokers[i%len(brokers)]
				s.setState(c, fmt.Sprintf("disconnected from %s: %v", m.Name, s.session(ctx, c, m)))
				time.Sleep(slowPollInterval)
			}
		})
	}
	g.t.Cleanup(running.Wait)
	return s
}

func (s *queueStream) setState(c *streamClient, state string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.state = state
}

// session runs a client on one connection.
func (s *queueStream) session(ctx context.Context, c *streamClient, m *harness.Member) error {
	conn, err := net.DialTimeout("tcp", m.Addr(s.protocol), callTimeout)
	if err != nil {
		return err
	}
	disconnect := func() { _ = conn.Close() }
	defer disconnect()
	defer context.AfterFunc(ctx, disconnect)()
	timeout := time.AfterFunc(callTimeout, disconnect)
	q, err := streamProtocols()[s.protocol](connWithoutTimeout{conn}, s.queue, c == &s.consumer)
	timeout.Stop()
	s.setState(c, "connected to "+m.Name+" since "+time.Now().Format(time.TimeOnly))
	for err == nil && ctx.Err() == nil {
		if c == &s.consumer {
			err = q.receive(s.recordDelivery)
			continue
		}
		if !s.draining.Load() {
			err = s.send(q)
		}
		time.Sleep(streamPause)
	}
	return err
}

func (s *queueStream) send(q queueConn) error {
	s.mu.Lock()
	body, began := s.queue+strconv.Itoa(len(s.sent)), time.Now()
	s.sent[body] = false
	s.mu.Unlock()
	if err := q.send(body); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sent[body], s.producer.progress = true, time.Now()
	s.latencies = append(s.latencies, time.Since(began))
	return nil
}

func (s *queueStream) recordDelivery(body string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received[body], s.consumer.progress = true, time.Now()
}

// takeLatencies returns the durations of the sends that were acknowledged since the last call.
func (s *queueStream) takeLatencies() (all []time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all, s.latencies = s.latencies, nil
	return all
}

// checkProgress returns an error unless both clients have been served since the given time.
func (s *queueStream) checkProgress(since time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	role, c := "producer", s.producer
	if c.progress.After(since) {
		role, c = "consumer", s.consumer
	}
	if c.progress.After(since) {
		return nil
	}
	return fmt.Errorf("stranded: the %s of %s was last served at %s, and is %s", role, s.queue, c.progress.Format(time.TimeOnly), c.state)
}

// checkDeliveries returns an error unless every acknowledged message has arrived, and none that was not sent.
func (s *queueStream) checkDeliveries() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for body, acknowledged := range s.sent {
		if acknowledged && !s.received[body] {
			return fmt.Errorf("lost: %q", body)
		}
	}
	for body := range s.received {
		if _, ok := s.sent[body]; !ok {
			return fmt.Errorf("never sent to %s: %q", s.queue, body)
		}
	}
	return nil
}

func openSTOMP(conn net.Conn, queue string, consume bool) (queueConn, error) {
	c, err := harness.ConnectSTOMP(conn)
	if err == nil && consume {
		err = c.Write(harness.EncodeSTOMP("SUBSCRIBE", "", "id", "0", "destination", "/queue/"+queue, "ack", "client-individual"))
	}
	return queueConn{
		send: func(body string) error { return c.Do("SEND", body, "destination", "/queue/"+queue) },
		receive: func(record func(string)) error {
			m, err := c.Read()
			if err != nil {
				return err
			}
			record(m.Body)
			return c.Write(harness.EncodeSTOMP("ACK", "", "id", m.Headers["ack"]))
		},
	}, err
}

func openMQTT(conn net.Conn, queue string, consume bool) (queueConn, error) {
	const firstError = 0x80 // of the reason codes
	topic := "$queue/" + queue
	c, err := harness.ConnectMQTT(conn, harness.MQTTSession{ID: rand.Text(), CleanStart: true, NoKeepAlive: true})
	if err == nil && consume {
		p := packets.NewControlPacket(packets.SUBSCRIBE)
		s := p.Content.(*packets.Subscribe)
		s.PacketID, s.Subscriptions = c.NextPacketID(), []packets.SubOptions{{Topic: topic, QoS: 1}}
		err = c.Write(p)
	}
	return queueConn{
		send: func(body string) error {
			if err := c.Write(harness.Publication{Topic: topic, Body: body, QoS: 1, ID: c.NextPacketID()}.Packet()); err != nil {
				return err
			}
			p, err := c.Await(packets.PUBACK)
			if err == nil && p.Content.(*packets.Puback).ReasonCode >= firstError {
				err = fmt.Errorf("refused: %v", p)
			}
			return err
		},
		receive: func(record func(string)) error {
			for {
				p, err := c.Read()
				if err != nil {
					return err
				}
				if m, ok := p.Content.(*packets.Publish); ok {
					record(string(m.Payload))
					return c.Write(harness.MQTTAck(packets.PUBACK, m.PacketID))
				}
				if ack, ok := p.Content.(*packets.Suback); !ok || ack.Reasons[0] >= firstError {
					return fmt.Errorf("refused: %v", p)
				}
			}
		},
	}, err
}

func openAMQP(conn net.Conn, queue string, consume bool) (queueConn, error) {
	ctx := context.Background() // Closing conn ends every call.
	c, err := amqp.NewConn(ctx, conn, &amqp.ConnOptions{SASLType: amqp.SASLTypeAnonymous()})
	if err != nil {
		return queueConn{}, err
	}
	session, err := c.NewSession(ctx, nil)
	if err != nil {
		return queueConn{}, err
	}
	if !consume {
		sender, err := session.NewSender(ctx, queue, nil)
		return queueConn{send: func(body string) error {
			receipt, err := sender.SendWithReceipt(ctx, &amqp.Message{Header: &amqp.MessageHeader{Durable: true}, Data: [][]byte{[]byte(body)}}, nil)
			if err != nil {
				return err
			}
			outcome, err := receipt.Wait(ctx)
			if _, accepted := outcome.(*amqp.StateAccepted); err == nil && !accepted {
				err = fmt.Errorf("refused: %v", outcome)
			}
			return err
		}}, err
	}
	receiver, err := session.NewReceiver(ctx, queue, &amqp.ReceiverOptions{Credit: 10})
	return queueConn{receive: func(record func(string)) error {
		m, err := receiver.Receive(ctx, nil)
		if err != nil {
			return err
		}
		record(string(m.GetData()))
		return receiver.AcceptMessage(ctx, m)
	}}, err
}

func openOpenWire(conn net.Conn, queue string, consume bool) (queueConn, error) {
	reader := wire.NewReader(conn, wire.Limits{FrameBytes: 1 << 20})
	reader.SetVersion(wire.MaxVersion)
	write := func(cmd wire.Command) error {
		b, err := wire.Append(nil, cmd, wire.MaxVersion)
		if err == nil {
			_, err = conn.Write(b)
		}
		return err
	}
	var commands int32
	request := func(cmd wire.Command) error {
		commands++
		*cmd.Head() = wire.Header{CommandID: commands, ResponseRequired: true}
		err := write(cmd)
		if err == nil {
			_, err = readOpenWire[*wire.Response](reader)
		}
		return err
	}
	id, to := wire.ConnectionID("ID:"+rand.Text()), wire.Destination{Kind: wire.Queue, Name: queue}
	producer := wire.ProducerID{ConnectionID: id, SessionID: 1, Value: 1}
	var role wire.Command = &wire.ProducerInfo{ProducerID: producer, Destination: to}
	if consume {
		role = &wire.ConsumerInfo{ConsumerID: wire.ConsumerID{ConnectionID: id, SessionID: 1, Value: 1}, Destination: to, PrefetchSize: 10}
	}
	err := write(wire.Offer(0, 0))
	for _, cmd := range []wire.Command{
		&wire.ConnectionInfo{ConnectionID: id, ClientID: string(id)}, &wire.SessionInfo{SessionID: wire.SessionID{ConnectionID: id, Value: 1}}, role,
	} {
		if err == nil {
			err = request(cmd)
		}
	}
	m := wire.Message{Kind: wire.TypeBytesMessage, ProducerID: producer, Destination: to, MessageID: wire.MessageID{ProducerID: producer}, Persistent: true}
	return queueConn{
		send: func(body string) error {
			m.MessageID.ProducerSequenceID++
			m.Content = []byte(body)
			return request(&m)
		},
		receive: func(record func(string)) error {
			d, err := readOpenWire[*wire.MessageDispatch](reader)
			if err != nil {
				return err
			}
			record(string(d.Message.Content))
			return write(&wire.MessageAck{
				Destination: to, ConsumerID: d.ConsumerID, AckType: wire.AckStandard,
				FirstMessageID: d.Message.MessageID, LastMessageID: d.Message.MessageID, MessageCount: 1,
			})
		},
	}, err
}

// readOpenWire reads the next command, which must be a T. It skips commands that need no reaction.
func readOpenWire[T wire.Command](r *wire.Reader) (none T, _ error) {
	for {
		cmd, err := r.Read()
		if err != nil {
			return none, err
		}
		switch cmd := cmd.(type) {
		case T:
			return cmd, nil
		case *wire.WireFormatInfo, *wire.BrokerInfo, *wire.ConnectionControl, *wire.KeepAliveInfo:
		default:
			return none, fmt.Errorf("got %T %+[1]v, want %T", cmd, none)
		}
	}
}
