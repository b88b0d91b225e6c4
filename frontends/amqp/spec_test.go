package amqp_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// writeFrames sends frames in one write, so that the broker handles them together.
func (c client) writeFrames(frames ...wire.Frame) {
	c.t.Helper()
	var b []byte
	for _, f := range frames {
		b = new(wire.Encoder).Append(b, f)
	}
	check(c.t, c.WriteBytes(b))
}

// response returns the next frame that is not a flow frame.
func (c client) response() wire.Body {
	c.t.Helper()
	f, err := c.Next(amqptest.Timeout, func(f wire.Frame) bool { return f.Body != nil && f.Body.Type() != wire.TypeFlow })
	check(c.t, err)
	return f.Body
}

func (c client) wantNextDetach(condition string) {
	c.t.Helper()
	got := c.response()
	if d, ok := got.(*wire.Detach); !ok || d.Error.Condition != condition {
		c.t.Fatalf("got %T%+[1]v, want a detach frame with %s", got, condition)
	}
}

func specTransfer(link, id uint32, t wire.Transfer, payload []byte) wire.Frame {
	t.Handle, t.ID, t.Tag = link, wire.Some(id), fmt.Append(nil, id)
	return wire.Frame{Body: &t, Payload: payload}
}

func TestDeliveriesOfOneLinkAreSettledInOrder(t *testing.T) {
	c := start(t, smallBodies).connect()
	link, message := c.attach(amqptest.Sender("q")), amqptest.Text("x")
	tx, err := c.Declare(c.attach(amqptest.Coordinator()))
	check(t, err)
	c.writeFrames(specTransfer(link, 1, wire.Transfer{}, message), specTransfer(link, 2, wire.Transfer{State: wire.State{Transaction: tx}}, message))
	for id := uint32(1); id <= 2; id++ {
		if d, ok := c.response().(*wire.Disposition); !ok || d.First != id {
			t.Fatalf("got %+v, want the disposition of delivery %d", d, id)
		}
	}
}

func TestDeliveriesWithSeveralFramesAreAcceptedSeparately(t *testing.T) {
	const count = 20
	c := start(t, smallBodies).connect()
	link := c.attach(amqptest.Sender("q"))
	var frames []wire.Frame
	for id := range uint32(count) {
		frames = append(frames, specTransfer(link, id, wire.Transfer{More: true}, amqptest.Text("x")), specTransfer(link, id, wire.Transfer{}, nil))
	}
	c.writeFrames(frames...)
	for range count {
		if d, ok := c.response().(*wire.Disposition); !ok || d.Last.Set || d.State.Outcome != wire.TypeAccepted {
			t.Fatalf("got %+v, want one accepted delivery", d)
		}
	}
}

func TestFaultyDeliveryDetachesItsLink(t *testing.T) {
	const link = 1 // the first handle that the client chooses
	message := amqptest.Text("x")
	first := specTransfer(link, 0, wire.Transfer{More: true, Settled: true}, message)
	for _, test := range []struct {
		name, condition string
		outcomes        []string
		frames          []wire.Frame
	}{
		{"interleaved", wire.InvalidField, nil, []wire.Frame{first, specTransfer(link, 1, wire.Transfer{}, message)}},
		{"format changes", wire.NotImplemented, nil, []wire.Frame{first, specTransfer(link, 0, wire.Transfer{Format: wire.Some(1)}, nil)}},
		{"source does not support rejected", wire.DecodeError, []string{"amqp:accepted:list"}, []wire.Frame{specTransfer(link, 0, wire.Transfer{}, []byte{0xff})}},
	} {
		t.Run(test.name, func(t *testing.T) {
			c, sender := start(t, smallBodies).connect(), amqptest.Sender("q")
			sender.Source = wire.Terminus{Type: wire.TypeSource, Outcomes: test.outcomes}
			c.attach(sender)
			c.writeFrames(test.frames...)
			c.wantNextDetach(test.condition)
			c.attach(sender) // the connection is still usable
		})
	}
}

func TestOversizedSettledDeliveryDetachesBeforeItsEnd(t *testing.T) {
	c := start(t, smallBodies).connect()
	link, err := c.Attach(amqptest.Sender("q"))
	check(t, err)
	part := make([]byte, 32<<10)
	for size := 0; uint64(size) <= link.MaxMessageSize; size += len(part) {
		c.writeFrames(specTransfer(link.Handle, 0, wire.Transfer{More: true, Settled: true}, part))
	}
	c.wantNextDetach(wire.MessageSizeExceeded)
}

func TestRelayErrorNamesTheDeliveryTag(t *testing.T) {
	c := start(t, smallBodies).connect()
	c.writeFrames(specTransfer(c.attach(amqptest.Sender("")), 7, wire.Transfer{Settled: true}, amqptest.Text("no address")))
	if d, ok := c.response().(*wire.Detach); !ok || string(d.Error.Info.Lookup("delivery-tag").Content()) != "7" {
		t.Fatalf("got %+v, want a detach frame with the tag 7", d)
	}
}

func TestManagementRequestDetachesTheResponseLink(t *testing.T) {
	c := start(t, smallBodies).connect()
	requests, responses := c.attach(amqptest.Sender("/management")), c.attach(amqptest.Receiver("/management"))
	c.writeFrames(specTransfer(requests, 0, wire.Transfer{Settled: true}, amqptest.Text("declare")))
	if d, ok := c.response().(*wire.Detach); !ok || d.Handle != responses || d.Error.Condition != wire.NotImplemented {
		t.Fatalf("got %+v, want the detach frame of link %d", d, responses)
	}
}

func TestUnattachedHandleEndsTheSession(t *testing.T) {
	c := start(t, smallBodies).connect()
	check(t, c.Flow(7, 1, false))
	if end, ok := c.response().(*wire.End); !ok || end.Error.Condition != wire.UnattachedHandle {
		t.Fatalf("got %+v, want an end frame with %s", end, wire.UnattachedHandle)
	}
}

func TestOpenMustUseChannelZero(t *testing.T) {
	c := client{amqptest.New(start(t).dial()), t}
	check(t, c.Greet(wire.Header))
	c.writeFrames(wire.Frame{Channel: 1, Body: &wire.Open{ContainerID: "c"}}, wire.Frame{Body: &wire.Close{}})
	end, err := amqptest.Await[*wire.Close](c.Client, nil)
	check(t, err)
	if end.Error.Condition != wire.FramingError {
		t.Fatalf("got %+v, want %s", end, wire.FramingError)
	}
}

func TestEmptySASLFrameClosesTheConnection(t *testing.T) {
	c := client{amqptest.New(start(t).dial()), t}
	login := new(wire.Encoder).Append([]byte("\x00\x00\x00\x08\x02\x01\x00\x00"), wire.Frame{Body: amqptest.Plain("ann", "secret")})
	check(t, cmp.Or(c.Greet(wire.SASLHeader), c.WriteBytes(login)))
	if outcome, err := amqptest.Await[*wire.SASLOutcome](c.Client, nil); !errors.Is(err, io.EOF) {
		t.Fatalf("got %+v, %v; want the end of the stream", outcome, err)
	}
}

func TestOpenAnnouncesWeakDetectionOfDuplicateContainers(t *testing.T) {
	if policy, _ := start(t, smallBodies).connect().Remote.Properties.Lookup("sole-connection-detection-policy").Uint(); policy != 1 {
		t.Fatalf("the detection policy is %d, want 1", policy)
	}
}
