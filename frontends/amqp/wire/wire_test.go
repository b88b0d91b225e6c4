package wire_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"math"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/leasemq/broker/frontends/amqp/wire"
)

func unhex(s string) []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(s, " ", ""))
	if err != nil {
		panic(err)
	}
	return b
}

// frame returns an AMQP frame on channel 0.
func frame(body []byte) []byte {
	size := len(body) + 8
	return append([]byte{0, byte(size >> 16), byte(size >> 8), byte(size), 2, 0, 0, 0}, body...)
}

func read(b []byte) (wire.Frame, error) { return wire.NewReader(bytes.NewReader(b), nil).Read() }

func encode(f wire.Frame) []byte { return new(wire.Encoder).Append(nil, f) }

// samples returns frames in which every field is set.
func samples() []wire.Frame {
	m, names, id := wire.Map(wire.Symbol("k"), wire.Symbol("v")), []string{"a", strings.Repeat("b", 300)}, []byte("id")
	e, window := wire.Error{Condition: wire.NotFound, Description: "why", Info: m}, wire.Window{NextOutgoingID: 1, Incoming: 256, Outgoing: math.MaxUint32}
	target := wire.Terminus{Type: wire.TypeTarget, Address: "q", Durable: 2, ExpiryPolicy: "never", Timeout: 3, Dynamic: true, NodeProperties: m, Capabilities: names}
	source := target
	source.Type, source.DistributionMode, source.Filter, source.Outcomes = wire.TypeSource, "copy", m, names
	source.DefaultOutcome = wire.State{Outcome: wire.TypeModified, Failed: true, Undeliverable: true}
	all := []wire.Frame{{Channel: 65535, Payload: id, Body: &wire.Transfer{
		Handle: 1, ID: wire.Some(0), Tag: id, Format: wire.Some(2), Settled: true, More: true, State: wire.State{Transaction: id}, Resume: true, Aborted: true,
	}}}
	for _, body := range []wire.Body{
		&wire.Open{ContainerID: "c", Hostname: "h", MaxFrameSize: wire.Some(512), ChannelMax: wire.Some(65535), IdleTimeout: 9, Offered: names, Desired: names[:1], Properties: m},
		&wire.Begin{RemoteChannel: wire.Some(0), Window: window, HandleMax: wire.Some(7)},
		&wire.Attach{
			Name: "n", Handle: 1, Receiver: true, SenderMode: wire.Some(1), ReceiverMode: wire.Some(0), Source: source, Target: target, Unsettled: m,
			InitialDeliveryCount: wire.Some(0), MaxMessageSize: 1 << 40, Offered: names, Desired: names[:1], Properties: m,
		},
		&wire.Attach{Target: wire.Terminus{Type: wire.TypeCoordinator, Capabilities: names}},
		&wire.Flow{NextIncomingID: wire.Some(5), Window: window, Handle: wire.Some(0), DeliveryCount: wire.Some(6), Credit: wire.Some(7), Drain: true, Echo: true, Properties: m},
		&wire.Disposition{Receiver: true, First: 1, Last: wire.Some(2), Settled: true, State: wire.State{Outcome: wire.TypeRejected, Error: e, Transaction: id}},
		&wire.Disposition{State: wire.State{Outcome: wire.TypeDeclared, Transaction: id}},
		&wire.Detach{Handle: 1, Closed: true, Error: e}, &wire.End{Error: e}, &wire.Close{},
		&wire.SASLMechanisms{Mechanisms: names}, &wire.SASLInit{Mechanism: "PLAIN", Response: id},
		&wire.SASLChallenge{Challenge: id}, &wire.SASLResponse{Response: id}, &wire.SASLOutcome{Code: 4},
	} {
		all = append(all, wire.Frame{Body: body, Payload: []byte{}})
	}
	return all
}

func TestFramesSurviveEncodingAndShortReads(t *testing.T) {
	var stream []byte
	for _, f := range samples() {
		stream = append(stream, encode(f)...)
	}
	r := wire.NewReader(iotest.OneByteReader(bytes.NewReader(stream)), nil)
	for _, want := range samples() {
		if got, err := r.Read(); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("read %+v, %v; want %+v", got.Body, err, want.Body)
		}
	}
	if _, err := r.Read(); err != io.EOF {
		t.Errorf("the end of the stream returned %v", err)
	}
	if _, err := read(stream[:10]); err != io.ErrUnexpectedEOF {
		t.Errorf("a truncated frame returned %v", err)
	}
}

func TestEveryEncodingOfFieldIsAccepted(t *testing.T) {
	for body, want := range map[string]wire.Body{
		"00 53 16 c0 03 02 43 41": &wire.Detach{Closed: true},
		"00 80 0000000000000016 d0 0000000b 00000002 70 00000001 56 01":             &wire.Detach{Handle: 1, Closed: true},
		"00 a3 10" + hex.EncodeToString([]byte("amqp:detach:list")) + "c00301 5202": &wire.Detach{Handle: 2},
		"00 53 16 c0 06 05 43 42 40 45 41":                                          &wire.Detach{}, // with unknown fields
		"00 53 18 45":                                                               &wire.Close{},
		"00 53 10 c0 0c 08 a100 404040404040 a30178":                                &wire.Open{Offered: []string{"x"}},
		"00 53 10 c0 10 08 a100 404040404040 e0 05 02 a3 0178 00":                   &wire.Open{Offered: []string{"x", ""}},
	} {
		if got, err := read(frame(unhex(body))); err != nil || !reflect.DeepEqual(got.Body, want) {
			t.Errorf("%s decoded as %+v, %v; want %+v", body, got.Body, err, want)
		}
	}
}

func TestMalformedFrames(t *testing.T) {
	for name, b := range map[string][]byte{
		"too large":          unhex("ffffffff 02 00 0000"),
		"too small":          unhex("00000004 02 00 0000"),
		"offset in header":   unhex("00000008 01 00 0000"),
		"offset past end":    unhex("00000008 03 00 0000"),
		"unknown type":       unhex("00000008 02 02 0000"),
		"AMQP body in SASL":  unhex("0000000c 02 01 0000 00531845"),
		"not described":      frame(unhex("45")),
		"unknown body":       frame(unhex("00 53 19 45")),
		"not a list":         frame(unhex("00 53 18 a1 00")),
		"missing field":      frame(unhex("00 53 16 45")),
		"wrong type":         frame(unhex("00 53 16 c0 03 01 a1 00")),
		"out of range":       frame(unhex("00 53 16 c0 0a 01 80 0000000100000000")),
		"huge size":          frame(unhex("00 53 18 d0 ffffffff 00000001 40")),
		"huge count":         frame(unhex("00 53 18 d0 00000005 ffffffff 40")),
		"huge array":         frame(unhex("00 53 10 c0 13 08 a100 404040404040 f0 00000005 ffffffff a3")),
		"too many elements":  frame(append(unhex("00 53 18 d0 00000405 00000401"), bytes.Repeat([]byte{0x40}, 1025)...)),
		"nested descriptors": frame(make([]byte, 60_000)),
		"wrong nested type":  frame(unhex("00 53 18 c0 05 01 00 53 24 45")),
	} {
		if _, err := read(b); !errors.Is(err, wire.ErrMalformed) {
			t.Errorf("%s: got %v, want ErrMalformed", name, err)
		}
	}
}

func TestDeepNestingIsRefusedOrSkipped(t *testing.T) {
	const depth = 1_000_000
	if _, _, err := wire.Cut(append(bytes.Repeat([]byte{0, 0x44}, depth), 0x40)); !errors.Is(err, wire.ErrMalformed) {
		t.Errorf("stacked descriptors returned %v", err)
	}
	var lists []byte
	for left := depth - 1; left >= 0; left-- {
		size := 9*left + 5
		lists = append(lists, 0xd0, byte(size>>24), byte(size>>16), byte(size>>8), byte(size), 0, 0, 0, 1)
	}
	if _, rest, err := wire.Cut(append(lists, 0x40)); err != nil || len(rest) > 0 {
		t.Errorf("nested lists left %d bytes and the error %v", len(rest), err)
	}
}

func TestIntegers(t *testing.T) {
	for encoded, want := range map[string]int64{
		"43": 0, "44": 0, "50ff": 255, "51ff": -1, "52ff": 255, "53ff": 255, "54ff": -1, "5580": -128, "60ffff": 65535, "618000": -32768,
		"70ffffffff": math.MaxUint32, "71fffffffe": -2, "818000000000000000": math.MinInt64, "830000000000000001": 1,
	} {
		if got, ok := wire.Value(unhex(encoded)).Int(); !ok || got != want {
			t.Errorf("%s decoded as %d, %v; want %d", encoded, got, ok, want)
		}
	}
	if _, ok := wire.Value(unhex("808000000000000000")).Int(); ok {
		t.Error("2^63 fits in an int64")
	}
}

func TestTransferFramesRespectTheLimit(t *testing.T) {
	transfer := wire.Transfer{Handle: math.MaxUint32, ID: wire.Some(math.MaxUint32), Tag: make([]byte, 32), Format: wire.Some(math.MaxUint32), Settled: true}
	message := bytes.Repeat([]byte("abc"), 1000)
	var got, b []byte
	for rest := message; len(rest) > 0; {
		b, rest = new(wire.Encoder).AppendTransfer(nil, 0, &transfer, rest, wire.MinFrameLimit)
		f, err := read(b)
		if err != nil || len(b) > wire.MinFrameLimit || f.Body.(*wire.Transfer).More != (len(rest) > 0) {
			t.Fatalf("a frame of %d bytes decoded as %+v, %v", len(b), f.Body, err)
		}
		got = append(got, f.Payload...)
	}
	if !bytes.Equal(got, message) {
		t.Error("the frames do not add up to the message")
	}
}

func TestAnnouncedFrameClaimsNoMemory(t *testing.T) {
	largest := 0
	_, err := wire.NewReader(bytes.NewReader(unhex("00010000 02 00 0000")), func(size int) error {
		largest = max(largest, size)
		return nil
	}).Read()
	if err != io.ErrUnexpectedEOF || largest > 2<<10 {
		t.Errorf("the buffer grew to %d bytes, and the error is %v", largest, err)
	}
}

// FuzzReader checks that whatever the decoder accepts can be encoded, and then decodes to the same frame.
func FuzzReader(f *testing.F) {
	for _, sample := range samples() {
		f.Add(encode(sample))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		first, err := read(input)
		if err != nil || first.Body == nil || len(input) > wire.MaxFrameBytes/8 { // the encoder's symbols are wider
			return
		}
		encoded := encode(first)
		second, err := read(encoded)
		if err != nil || !bytes.Equal(encode(second), encoded) {
			t.Fatalf("%+v was encoded as %x, which decodes as %+v, %v", first.Body, encoded, second.Body, err)
		}
	})
}
