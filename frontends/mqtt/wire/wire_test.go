package wire

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/mochi-mqtt/server/v2/packets"
)

// parse decodes packets from the stream and returns the first error.
func parse(stream io.Reader, v Version) error {
	r := NewReader(stream, 64<<10)
	r.Connected(v, 1<<20)
	for {
		pk, ok, err := r.Next()
		if err != nil {
			return err
		}
		if !ok {
			if err := r.Fill(); err != nil {
				return err
			}
			continue
		}
		if err := parsePacket(&pk, v); err != nil {
			return err
		}
	}
}

func parsePacket(pk *Packet, v Version) (err error) {
	switch pk.Type {
	case packets.Connect:
		_, err = ParseConnect(pk)
	case packets.Publish:
		var p Publish
		err = ParsePublish(pk, v, &p)
		p.EachUser(func(name, value []byte) { p.Users-- })
		if err == nil && p.Users != 0 {
			return errors.New("EachUser skipped user properties")
		}
	case packets.Subscribe, packets.Unsubscribe:
		_, err = ParseSubscribe(pk, v)
	case packets.Disconnect:
		_, err = ParseDisconnect(pk, v)
	case packets.Puback, packets.Pubrec, packets.Pubrel, packets.Pubcomp:
		_, err = ParseAck(pk, v)
	}
	return err
}

func FuzzPackets(f *testing.F) {
	for _, s := range []string{
		"\x10\x0e\x00\x04MQTT\x04\x02\x00\x00\x00\x02ab", "\x30\x06\x00\x01t\x00hi", "\x82\x07\x00\x01\x00\x00\x01a\x00", "\xe0\x00", "\x40\x02\x00\x01",
		"\x10\x20\x00\x04MQTT\x05\x06\x00\x00\x05\x11\x00\x00\x00\x05\x00\x02ab\x05\x18\x00\x00\x00\x01\x00\x01w\x00\x01x",
		"\x30\x0d\x00\x01t\x07\x26\x00\x01a\x00\x01bhi",
		"\x10\x15\x00\x06MQIsdp\x83\xc2\x00\x00\x00\x01a\x00\x01u\x00\x01p",
		"\x82\x0f\x00\x01\x02\x0b\x07\x00\x03+/#\x2e\x00\x01a\x01", "\xaa\x05\x00\x01\x00\x01a",
	} {
		f.Add([]byte(s), byte(5))
		f.Add([]byte(s), byte(4))
		f.Add([]byte(s), byte(3))
	}
	f.Fuzz(func(t *testing.T, stream []byte, v byte) {
		whole := parse(bytes.NewReader(stream), Version(v))
		var fault *Error
		if !errors.As(whole, &fault) && whole != io.EOF {
			t.Errorf("got %v, want *Error or io.EOF", whole)
		}
		cut := parse(iotest.OneByteReader(bytes.NewReader(stream)), Version(v))
		if whole.Error() != cut.Error() {
			t.Errorf("result depends on read size: %v in one read, %v byte by byte", whole, cut)
		}
	})
}

// An encoded PUBLISH decodes to the same values, including with payloads that force the reader to grow its buffer.
func TestPublishRoundTrip(t *testing.T) {
	for _, size := range []int{0, 1, 100, 130, 16 << 10, 70 << 10, 900 << 10} {
		o := Outgoing{Topic: []byte("a/b"), ID: 7, QoS: 2, Dup: true, Retain: true, Payload: bytes.Repeat([]byte("x"), size), Alias: 3}
		o.Properties = AppendUser(AppendExpiry(AppendContentType(nil, "c"), 9), "k", "v")
		b := o.Append(nil, V5)
		if len(b) != o.Len(V5) {
			t.Errorf("encoded %d bytes, but Len returns %d", len(b), o.Len(V5))
		}
		r := NewReader(iotest.HalfReader(bytes.NewReader(append(b, 0xc0, 0))), 1<<20)
		r.Connected(V5, 1<<20)
		for {
			pk, ok, err := r.Next()
			if err != nil {
				t.Fatal(err)
			}
			if !ok {
				if err := r.Fill(); err != nil {
					t.Fatal(err)
				}
				continue
			}
			var p Publish
			if err := ParsePublish(&pk, V5, &p); err != nil {
				t.Fatal(err)
			}
			if p.ID != 7 || p.QoS != 2 || !p.Dup || !p.Retain || p.Alias != 3 || p.Expiry != 9 || string(p.Topic) != "a/b" || len(p.Payload) != size || p.Users != 1 {
				t.Errorf("PUBLISH with a %d-byte payload changed in the round trip: decoded %+v", size, p)
			}
			break
		}
	}
}

// Few reads of a stream of small packets end at a packet boundary. The buffer must grow nevertheless.
func TestReaderTakesManySmallPacketsPerRead(t *testing.T) {
	const count = 1000
	o := Outgoing{Topic: []byte("a/b"), Payload: make([]byte, 203)}
	r := NewReader(bytes.NewReader(bytes.Repeat(o.Append(nil, V5), count)), 1<<20)
	r.Connected(V5, 1<<20)
	reads, got := 0, 0
	for ; r.Fill() == nil; reads++ {
		for _, ok, _ := r.Next(); ok; _, ok, _ = r.Next() {
			got++
		}
	}
	if got != count || reads > count/20 || len(r.buf) != maxReadAheadBytes {
		t.Errorf("got %d packets in %d reads with a buffer of %d bytes", got, reads, len(r.buf))
	}
}

func TestReaderFreesLargeBuffer(t *testing.T) {
	var o Outgoing
	o.Topic, o.Payload = []byte("t"), make([]byte, 900<<10)
	big := o.Append(nil, V311)
	r := NewReader(io.MultiReader(bytes.NewReader(big), strings.NewReader("\xc0\x00")), 1<<10)
	r.Connected(V5, 1<<20)
	for n := 0; n < 2; {
		_, ok, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}
		if ok {
			n++
		} else if err := r.Fill(); err != nil {
			t.Fatal(err)
		}
	}
	if len(r.buf) > maxIdleBufferBytes {
		t.Errorf("the read buffer is still %d bytes after a large packet, want it to shrink to at most maxIdleBufferBytes", len(r.buf))
	}
}

func BenchmarkParsePublish(b *testing.B) {
	o := Outgoing{Topic: []byte("device/17/up"), ID: 7, QoS: 1, Payload: make([]byte, 200), Properties: AppendUser(nil, "k", "v")}
	packet := o.Append(nil, V5)
	pk := Packet{Type: packets.Publish, Flags: packet[0] & 15, Body: packet[3:], Size: len(packet)}
	var p Publish
	b.ReportAllocs()
	for b.Loop() {
		if err := ParsePublish(&pk, V5, &p); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkAppendPublish(b *testing.B) {
	o := Outgoing{Topic: []byte("device/17/up"), ID: 7, QoS: 1, Payload: make([]byte, 200), Properties: AppendUser(nil, "k", "v")}
	buf := make([]byte, 0, 1024)
	b.ReportAllocs()
	for b.Loop() {
		buf = o.Append(buf[:0], V5)
	}
}

func TestErrorfEscapesControlCharacters(t *testing.T) {
	if got, want := Errorf(packets.ErrQuotaExceeded, "%s", "a\x00\n\u202e").Text, `a\x00\n\u202e`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestReaderAllocatesOnlyWhatItReserves(t *testing.T) {
	r, reserved := NewReader(bytes.NewReader(make([]byte, 1<<20)), 1<<20), maxUnreportedBytes
	r.OnResize(func(size int) error { reserved = size; return nil })
	for r.Fill() == nil {
		if cap(r.buf) > reserved {
			t.Fatalf("the buffer has a capacity of %d bytes, but only %d are reserved", cap(r.buf), reserved)
		}
	}
}
