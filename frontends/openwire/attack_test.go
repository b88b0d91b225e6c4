package openwire_test

import (
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins/plugintest"
)

// victim is a frontend under attack. The test fails if the frontend logs an error, such as a recovered panic.
type victim struct {
	*testing.T
	address string
	memory  *budget.Pool
}

func newVictim(t *testing.T, maxBody int64) *victim {
	v := &victim{T: t, memory: budget.NewPool(1<<30, slog.New(slog.DiscardHandler))}
	p := openwire.New()
	p.Config().(*openwire.Config).Listen = ":0"
	host := plugintest.NewHost()
	host.Memory, host.Logger = v.memory, slog.New(slog.NewTextHandler(v, &slog.HandlerOptions{Level: slog.LevelError}))
	if err := p.Init(host); err != nil {
		t.Fatal(err)
	}
	addresses, _ := frontendtest.Serve(t, p, frontendtest.NewEngine(t, frontendtest.WithPlugins(p), func(o *core.Options) { o.BodyBytes = maxBody }))
	v.address = addresses[p.Listeners()[0].Name]
	return v
}

// Write receives the frontend's error log.
func (v *victim) Write(line []byte) (int, error) {
	v.Errorf("the frontend logged: %s", line)
	return len(line), nil
}

func (v *victim) dial() net.Conn {
	conn, err := net.Dial("tcp", v.address)
	if err != nil {
		v.Fatal(err)
	}
	v.Cleanup(func() { _ = conn.Close() })
	return conn
}

// checkRecovered checks that the ended connections hold no memory, and that a new client is served.
func (v *victim) checkRecovered() {
	for deadline := time.Now().Add(openwiretest.Timeout); v.memory.Stats().Used != 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			v.Fatalf("connections still hold %d bytes", v.memory.Stats().Used)
		}
	}
	c, err := openwiretest.Connect(v.dial(), wire.ConnectionInfo{})
	if err != nil {
		v.Fatal(err)
	}
	queue := openwiretest.Queue("bystander")
	_, err = c.Subscribe(wire.ConsumerInfo{Destination: queue, PrefetchSize: 1})
	if err = errors.Join(err, c.Send(queue, "hello")); err != nil {
		v.Fatal(err)
	}
	if d, err := c.Receive(openwiretest.Timeout); d == nil {
		v.Fatalf("no message: %v", err)
	}
	if v.memory.Stats().Used == 0 {
		v.Error("an open connection is not charged to the memory budget")
	}
}

func TestHostileInputClosesOnlyItsConnection(t *testing.T) {
	v := newVictim(t, 64<<10)
	frame := func(cmd wire.Command) []byte {
		b, _ := wire.Append(nil, cmd, wire.MaxVersion)
		return b
	}
	// Each input is followed by a login. The connection must close without a response to that login.
	const loginID = 12345
	hello := frame(wire.Offer(0, 1<<20))
	login := frame(&wire.ConnectionInfo{Header: wire.Header{CommandID: loginID, ResponseRequired: true}, ConnectionID: "c", ClientID: "c"})
	session := append(hello[:len(hello):len(hello)], frame(&wire.ConnectionInfo{ConnectionID: "c", ClientID: "c"})...)
	gadget := frame(&wire.ExceptionResponse{Exception: wire.Exception{Class: "org.example.Gadget", Message: "http://host/"}})
	for name, input := range map[string][][]byte{
		"another protocol":            {[]byte("GET / HTTP/1.1\r\n\r\n")},
		"no negotiation":              {},
		"an old version":              {frame(&wire.WireFormatInfo{Version: 8})},
		"an exception first":          {gadget},
		"an exception before login":   {hello, gadget},
		"a send before login":         {hello, frame(&wire.Message{Destination: openwiretest.Queue("q")})},
		"a large frame before login":  {hello, {0, 1, 0, 1, 3}},
		"no connection ID":            {hello, frame(&wire.ConnectionInfo{})},
		"endless negotiation":         {bytes.Repeat(hello, 100)},
		"endless requests":            {hello, bytes.Repeat(frame(&wire.ConnectionControl{Header: wire.Header{ResponseRequired: true}}), 100)},
		"a large frame after login":   {session, {0x7f, 0xff, 0xff, 0xff, 23}},
		"a short frame after login":   {session, {0, 0, 0, 2, 23, 0}},
		"an unknown type after login": {session, {0, 0, 0, 1, 200}},
	} {
		conn := v.dial()
		_ = conn.SetDeadline(time.Now().Add(openwiretest.Timeout))
		_, _ = conn.Write(bytes.Join(append(input, login), nil)) // the broker may already have closed the connection
		for r := wire.NewReader(conn, wire.Limits{FrameBytes: 1 << 20}); ; {
			cmd, err := r.Read()
			if response, ok := cmd.(*wire.Response); ok && response.CorrelationID == loginID || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: the connection stayed open", name)
			} else if err == nil {
				continue
			}
			break
		}
		_ = conn.Close()
	}
	v.checkRecovered()
}

func TestCompressedCompositeSendIsBounded(t *testing.T) {
	v := newVictim(t, 4<<20)
	c, err := openwiretest.Connect(v.dial(), wire.ConnectionInfo{})
	if err != nil {
		t.Fatal(err)
	}
	var content bytes.Buffer
	w := zlib.NewWriter(&content)
	_, _ = w.Write(make([]byte, 2<<20)) // writing to a buffer never fails
	_ = w.Close()
	var queues []string
	for i := range 33 {
		queues = append(queues, fmt.Sprint("q", i))
	}
	m := c.Text(openwiretest.Queue(strings.Join(queues, ",")), "")
	m.Kind, m.Compressed, m.Content = wire.TypeObjectMessage, true, content.Bytes()
	if err := c.Request(m); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("a frame of %d bytes that expands to 66 MiB: %v", content.Len(), err)
	}
	m.Destination.Name = "q0,q1"
	if err := c.Request(m); err != nil {
		t.Error(err)
	}
}

// attacker fills commands with random values. It draws from small sets, so that commands often refer to each other.
type attacker struct {
	*rand.Rand
	id         wire.ConnectionID
	long       string // a selector with deep nesting, or a composite destination with many parts
	large      []byte // exceeds the body limit
	dispatches []*wire.MessageDispatch
}

func pick[T any](a *attacker, values ...T) T { return values[a.IntN(len(values))] }

// rarely returns one of the unusual values in one of eight calls, and otherwise the usual value.
func rarely[T any](a *attacker, usual T, unusual ...T) T {
	if a.IntN(8) > 0 {
		return usual
	}
	return pick(a, unusual...)
}

func (a *attacker) destination() wire.Destination {
	temporary := string(a.id) + ":1"
	return rarely(a, pick(a, openwiretest.Queue("q"), openwiretest.Queue("q"), openwiretest.Topic("t"),
		wire.Destination{Kind: pick(a, wire.TempQueue, wire.TempTopic), Name: temporary}),
		wire.Destination{}, wire.Destination{Kind: wire.Queue + wire.DestinationKind(a.IntN(4)), Name: pick(a,
			"", ",", "q,q,topic://t", ">", "a..b", "\x00", "$x", "temp/jms/"+temporary, "temp-queue://"+temporary, "VirtualTopic.v",
			"Consumer.a.VirtualTopic.v", "ActiveMQ.DLQ", "ActiveMQ.Advisory.TempQueue", "f.fifo", a.long)})
}

// value returns a random value for a field that now holds zero.
func (a *attacker) value(zero any) any {
	id := rarely(a, a.id, "", "other")
	switch zero.(type) {
	case bool:
		return rarely(a, false, true)
	case int8:
		return int8(a.Int())
	case int32:
		return rarely(a, a.Int32N(4), -1, 1000, math.MinInt32, math.MaxInt32)
	case int64:
		return rarely[int64](a, 0, -2, -1, 1, time.Now().UnixMilli(), math.MinInt64, math.MaxInt64)
	case string:
		return rarely(a, "", "a", "b > 1", "\x00", a.long)
	case []byte:
		properties, _ := wire.AppendMap(nil, wire.Map{{
			Name:  pick(a, "", "b", "AMQ_SCHEDULED_DELAY", "AMQ_SCHEDULED_TIME", "content-type", "traceparent"),
			Value: pick[any](a, nil, "", int64(math.MinInt64), int32(2), math.NaN(), []any{wire.Map{}}),
		}})
		return rarely(a, nil, []byte{}, []byte("\x7f\xff\xff\xff"), properties, properties, a.large)
	case wire.Type:
		return wire.TypeMessage + wire.Type(a.IntN(7))
	case wire.AckType:
		return wire.AckType(a.IntN(8))
	case wire.TransactionOperation:
		return rarely(a, pick(a, wire.TxBegin, wire.TxBegin, wire.TxCommitOnePhase, wire.TxRollback), wire.TxPrepare, 99)
	case wire.DestinationOperation:
		return rarely(a, wire.DestinationAdd, wire.DestinationRemove, 99)
	case wire.Destination:
		return a.destination()
	case wire.ConnectionID:
		return id
	case wire.ConsumerID:
		return wire.ConsumerID{ConnectionID: id, SessionID: 1, Value: a.Int64N(4)}
	case wire.ProducerID:
		return wire.ProducerID{ConnectionID: id, SessionID: 1, Value: a.Int64N(2)}
	case wire.MessageID:
		return wire.MessageID{ProducerID: wire.ProducerID{ConnectionID: id}, ProducerSequenceID: rarely(a, a.Int64N(999), -1, math.MaxInt64)}
	case wire.TransactionID:
		return rarely(a, pick(a, wire.TransactionID{}, wire.TransactionID{ConnectionID: id, Value: a.Int64N(2)}), xid(a.IntN(8)))
	}
	return zero
}

func (a *attacker) command() wire.Command {
	cmd := rarely[wire.Command](a, pick[wire.Command](a, &wire.Message{}, &wire.Message{}, &wire.Message{}, &wire.MessageAck{}, &wire.MessageAck{},
		&wire.ConsumerInfo{}, &wire.TransactionInfo{}, &wire.MessagePull{}, &wire.ConsumerControl{}, &wire.DestinationInfo{}),
		&wire.RemoveInfo{ObjectID: a.value(wire.ConsumerID{}).(wire.ConsumerID)},
		&wire.RemoveInfo{ObjectID: pick[wire.ObjectID](a, nil, a.id, wire.SessionID{Value: 1}, wire.ProducerID{SessionID: 1})},
		&wire.ProducerInfo{}, &wire.RemoveSubscriptionInfo{},
		pick[wire.Command](a, &wire.ConnectionInfo{}, &wire.BrokerInfo{}, &wire.MessageDispatch{}, &wire.ExceptionResponse{}))
	for _, field := range reflect.ValueOf(cmd).Elem().Fields() {
		if field.Kind() != reflect.Interface {
			field.Set(reflect.ValueOf(a.value(field.Interface())))
		}
	}
	if ack, ok := cmd.(*wire.MessageAck); ok && len(a.dispatches) > 0 {
		recent := a.dispatches[max(len(a.dispatches)-4, 0):]
		last := pick(a, recent...)
		ack.ConsumerID, ack.LastMessageID = last.ConsumerID, last.Message.MessageID
		ack.FirstMessageID = pick(a, wire.MessageID{}, pick(a, recent...).Message.MessageID)
	}
	cmd.Head().ResponseRequired = a.IntN(2) == 0
	return cmd
}

// attack sends random commands until it has sent enough or the broker closes the connection.
func (a *attacker) attack(c *openwiretest.Client) error {
	for range 60 {
		for range 5 {
			cmd := a.command()
			err := c.Write(cmd)
			if remove, ok := cmd.(*wire.RemoveInfo); ok && remove.ObjectID == a.id && err == nil {
				err = c.Write(&wire.ConnectionInfo{ConnectionID: a.id, ClientID: string(a.id)})
			}
			if err != nil {
				return err
			}
		}
		barrier := &wire.FlushCommand{Header: wire.Header{ResponseRequired: true}}
		if err := c.Write(barrier); err != nil {
			return err
		}
		for waiting := true; waiting; {
			cmd, err := c.Read(time.Now().Add(openwiretest.Timeout))
			if err != nil && !errors.As(err, new(*openwiretest.Error)) {
				return err
			}
			switch cmd := cmd.(type) {
			case *wire.Response:
				waiting = cmd.CorrelationID != barrier.CommandID
			case *wire.MessageDispatch:
				if cmd.Message != nil {
					a.dispatches = append(a.dispatches, cmd)
				}
			}
		}
	}
	return nil
}

func TestRandomCommandsDoNotHarmTheBroker(t *testing.T) {
	v, seed := newVictim(t, 64<<10), rand.Uint64()
	t.Logf("seed %d", seed)
	for round := range uint64(5) {
		var attackers sync.WaitGroup
		for i, id := range []wire.ConnectionID{"a", "b", "c"} {
			a, conn := &attacker{Rand: rand.New(rand.NewPCG(seed+round, uint64(i))), id: id}, v.dial()
			a.long, a.large = strings.Repeat(pick(a, "((", "a,"), wire.MaxStringBytes/2), make([]byte, 65<<10)
			attackers.Go(func() {
				defer conn.Close()
				c, err := openwiretest.Connect(conn, wire.ConnectionInfo{ConnectionID: id, ClientID: string(id), FaultTolerant: i > 0})
				if err != nil {
					t.Errorf("login: %v", err)
					return
				}
				// The broker may close the connection, for example because an attacker deleted a consumer's queue.
				err = a.attack(c)
				if closed := err == io.EOF || errors.As(err, new(*net.OpError)); errors.Is(err, os.ErrDeadlineExceeded) || err != nil && !closed {
					t.Errorf("round %d: %v", round, err)
				}
			})
		}
		attackers.Wait()
	}
	v.checkRecovered()
}
