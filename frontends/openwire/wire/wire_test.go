package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/leasemq/broker/frontends/internal/bufpool"
)

func encode(tb testing.TB, cmd Command, version int) []byte {
	tb.Helper()
	frame, err := Append(nil, cmd, version)
	if err != nil {
		tb.Fatalf("encoding %+v: %v", cmd, err)
	}
	return frame
}

func readOne(frame []byte, version int) (Command, error) {
	r := NewReader(bytes.NewReader(frame), Limits{FrameBytes: 1 << 20})
	r.SetVersion(version)
	return r.Read()
}

func checkRoundTrip(t *testing.T, cmd Command, version int) {
	t.Helper()
	if got, err := readOne(encode(t, cmd, version), version); err != nil || !reflect.DeepEqual(got, cmd) {
		t.Errorf("version %d: %+v came back as %+v, %v", version, cmd, got, err)
	}
}

// framed returns a frame with the given content.
func framed(content string) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(content))), content...)
}

func TestTruncatedAndPaddedCommandsAreMalformed(t *testing.T) {
	frames, _ := readGolden(t)
	for _, g := range frames {
		content := g.data[prefixBytes:]
		for n := 1; n < len(content); n++ {
			if _, err := decode(content[:n], g.version, nil); !errors.Is(err, ErrMalformed) {
				t.Fatalf("%s, version %d, cut to %d bytes: %v", g.name, g.version, n, err)
			}
		}
		if _, err := decode(append(content, 0), g.version, nil); !errors.Is(err, ErrMalformed) {
			t.Fatalf("%s, version %d, with an extra byte: %v", g.name, g.version, err)
		}
	}
}

// CVE-2025-27533: a small frame announces a huge field, and the decoder allocates the announced size.
func TestAnnouncedLengthsDoNotAllocate(t *testing.T) {
	frames, primitiveMap := readGolden(t)
	check := func(name string, data []byte, decode func([]byte)) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for at := range len(data) - 3 {
			for _, length := range []uint32{math.MaxInt32, 1 << 31, math.MaxUint32, 1 << 26} {
				b := slices.Clone(data)
				binary.BigEndian.PutUint32(b[at:], length)
				decode(b)
			}
		}
		runtime.ReadMemStats(&after)
		if n := after.TotalAlloc - before.TotalAlloc; n > 16<<20 {
			t.Errorf("%s: decoding allocated %d bytes", name, n)
		}
	}
	for _, g := range frames {
		if !strings.Contains(g.name, "+") {
			check(g.name, g.data[prefixBytes:], func(b []byte) { _, _ = decode(b, g.version, nil) })
		}
	}
	check("map", primitiveMap, func(b []byte) { _, _ = DecodeMap(b) })
	check("text", AppendText(nil, sampleText), func(b []byte) { _, _ = DecodeText(b) })
}

// CVE-2023-46604: an exception names a class, which the receiver instantiates.
func TestExceptionsAreOnlyText(t *testing.T) {
	attack := Exception{"org.springframework.context.support.ClassPathXmlApplicationContext", "http://host/a.xml"}
	response := &ExceptionResponse{Exception: attack}
	checkRoundTrip(t, response, MaxVersion)

	// A producer must not be able to hide the exception in a message, where it would reach consumers.
	carrier := &DestinationInfo{Timeout: 1}
	frame := encode(t, &Message{DataStructure: carrier}, MaxVersion)[prefixBytes:]
	frame = bytes.Replace(frame, encode(t, carrier, MaxVersion)[prefixBytes:],
		encode(t, response, MaxVersion)[prefixBytes:], 1)
	if _, err := decode(frame, MaxVersion, nil); !errors.Is(err, ErrMalformed) {
		t.Errorf("an exception inside a message: %v", err)
	}
}

func TestReaderRejects(t *testing.T) {
	const header = "\x00\x00\x00\x00\x00"
	peers := strings.Repeat(header+"\x00\x00\x01\x00\x01\x01\x02", 1000)
	for _, tc := range []struct {
		name  string
		input []byte
		want  error
	}{
		{"no input", nil, io.EOF},
		{"half a length", []byte{0, 0}, io.ErrUnexpectedEOF},
		{"half a frame", []byte{0, 0, 0, 6, 10}, io.ErrUnexpectedEOF},
		{"an empty frame", framed(""), ErrMalformed},
		{"a negative length", []byte{0x80, 0, 0, 0}, ErrMalformed},
		{"a length over the limit", []byte{0, 0x10, 0, 1}, ErrTooLarge},
		{"a null command", framed("\x00"), ErrMalformed},
		{"an ID as a command", framed("\x78\x00"), ErrMalformed},
		{"wrong magic", framed("\x01ActiveMX\x00\x00\x00\x0c\x00"), ErrMalformed},
		{"a queue as a session ID", framed("\x04" + header + "\x01\x64\x00"), ErrMalformed},
		{"a queue as an object ID", framed("\x0c" + header + "\x01\x64\x00" + header + "\x00\x00\x00"), ErrMalformed},
		{"a dispatch in a dispatch", framed("\x15" + header + "\x00\x00\x01\x15" + header), ErrMalformed},
		{"deeply nested peers", framed("\x02" + peers), ErrTooLarge},
	} {
		if _, err := readOne(tc.input, MaxVersion); !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", tc.name, err, tc.want)
		}
	}
}

func TestCommandsBeforeLogin(t *testing.T) {
	for i := range 256 {
		// The frame is incomplete, so a rejection shows that the Reader did not wait for the content.
		r := NewReader(bytes.NewReader([]byte{0, 0, 0, 9, byte(i)}), Limits{FrameBytes: 9, BeforeLogin: true})
		want := ErrMalformed
		if slices.Contains([]int{1, 3, 10, 11, 18}, i) {
			want = io.ErrUnexpectedEOF
		}
		if _, err := r.Read(); !errors.Is(err, want) {
			t.Errorf("type %d: got %v, want %v", i, err, want)
		}
	}
}

func TestReaderReassemblesFrames(t *testing.T) {
	var stream []byte
	var want []*Message
	for i, size := range []int{0, 1, 4000, 4096, 100, 70_000, 3, 300_000, 40_000, 40_000, 5} {
		want = append(want, &Message{Kind: TypeBytesMessage, Content: bytes.Repeat([]byte{byte(i)}, size)})
		stream = append(stream, encode(t, want[i], MaxVersion)...)
	}
	for _, wrap := range []func(io.Reader) io.Reader{iotest.OneByteReader, iotest.HalfReader, iotest.DataErrReader} {
		r := NewReader(wrap(bytes.NewReader(stream)), Limits{FrameBytes: 1 << 20})
		r.SetPool(new(bufpool.Pool))
		size, total := 0, 0
		r.OnResize(func(n int) error { size = n; return nil })
		for i := range want {
			if got, err := r.Read(); err != nil || !reflect.DeepEqual(got, want[i]) || size != len(r.buf) {
				t.Fatalf("message %d: error %v; reported %d of %d buffer bytes", i, err, size, len(r.buf))
			}
			total += r.FrameBytes()
		}
		if _, err := r.Read(); err != io.EOF || size > busyBuffer || total != len(stream) {
			t.Errorf("at the end: error %v, buffer of %d bytes, %d of %d bytes counted", err, size, total, len(stream))
		}
		r.Close()
		if size != 0 {
			t.Errorf("Close reported %d bytes", size)
		}
	}
}

func TestBufferGrowsOnlyWithReceivedData(t *testing.T) {
	frame := encode(t, &Message{Content: make([]byte, 1<<19)}, MaxVersion)
	refused := errors.New("no memory")
	for received, want := range map[int]error{minBuffer - 1: io.ErrUnexpectedEOF, minBuffer + 1: refused} {
		r := NewReader(bytes.NewReader(frame[:received]), Limits{FrameBytes: 1 << 20})
		r.OnResize(func(size int) error {
			if size > minBuffer {
				return refused
			}
			return nil
		})
		if _, err := r.Read(); err != want {
			t.Errorf("after %d bytes: got %v, want %v", received, err, want)
		}
	}
}

func TestStringLimit(t *testing.T) {
	checkRoundTrip(t, &ControlCommand{Command: strings.Repeat("x", MaxStringBytes)}, MaxVersion)
	for _, s := range []string{strings.Repeat("x", MaxStringBytes+1), strings.Repeat("\x00", MaxStringBytes/2+1)} {
		got, err := Append([]byte("kept"), &ControlCommand{Command: s}, MaxVersion)
		if string(got) != "kept" || !errors.Is(err, ErrTooLarge) {
			t.Errorf("a string of %d bytes: %d bytes of output, error %v", len(s), len(got), err)
		}
	}
	// An error report must never fail, whatever input it quotes.
	encode(t, &ConnectionError{Exception: Exception{"a", strings.Repeat("\xff", 1<<17)}}, MaxVersion)
}

func TestModifiedUTF8(t *testing.T) {
	for encoded, want := range map[string]string{
		"":                         "",
		"12345678\xc0\x80":         "12345678\x00",
		"\xed\xa0\xbd\xed\xb8\x80": "😀",
		"\xed\xa0\xbdx":            "\ufffdx",
		"\xed\xb8\x80\xed\xa0\xbd": "\ufffd\ufffd",
		"\xef\xbf\xbd":             "\ufffd",
	} {
		if got, err := DecodeText(framed(encoded)); err != nil || got == nil || string(got) != want {
			t.Errorf("%q: got %q, %v; want %q", encoded, got, err, want)
		}
	}
	for _, encoded := range []string{"1234\x00678", "\x80", "\xc1\x81", "\xe2\x82", "\xed\xa0", "😀"} {
		if _, err := DecodeText(framed(encoded)); !errors.Is(err, ErrMalformed) {
			t.Errorf("%q: %v", encoded, err)
		}
	}
	if got, err := DecodeText([]byte("\xff\xff\xff\xff")); got != nil || err != nil {
		t.Errorf("null text: %q, %v", got, err)
	}
}

func TestMapLimits(t *testing.T) {
	nested := func(depth int) []byte {
		return []byte("\x00\x00\x00\x01\x00\x00" + strings.Repeat("\x0c\x00\x00\x00\x01", depth-1) + "\x00")
	}
	lists := func(n int) []byte { // two lists that, with their own entries, have n values
		b, _ := AppendMap(nil, Map{{"a", make([]any, 100)}, {"b", make([]any, n-102)}})
		return b
	}
	big, _ := AppendMap(nil, Map{{"a", strings.Repeat("\x00", 40_000)}})
	for i, tc := range []struct {
		input []byte
		want  error
	}{
		{big, nil},
		{nested(maxDepth), nil},
		{nested(maxDepth + 1), ErrTooLarge},
		{lists(MaxMapValues), nil},
		{lists(MaxMapValues + 1), ErrTooLarge},
		{[]byte("\x00\x00\x10\x00"), ErrMalformed},
		{[]byte("\x00\x00\x00\x01\x00\x00\x0e"), ErrMalformed},
	} {
		if _, err := DecodeMap(tc.input); !errors.Is(err, tc.want) {
			t.Errorf("case %d: got %v, want %v", i, err, tc.want)
		}
	}
	if _, err := AppendMap(nil, Map{{"a", uint8(1)}}); err == nil {
		t.Error("a value without a Java type was encoded")
	}
}

func TestNegotiate(t *testing.T) {
	offer := Offer(30*time.Second, 1<<20)
	for _, tc := range []struct {
		remote WireFormatInfo
		want   Format // zero for an error
	}{
		{WireFormatInfo{Version: 9, MaxInactivity: 1000}, Format{9, time.Second}},
		{WireFormatInfo{Version: 13, MaxInactivity: math.MaxInt64}, Format{12, 30 * time.Second}},
		{WireFormatInfo{Version: 12, MaxInactivity: -1, TightEncoding: true, Cache: true}, Format{12, 0}},
		{WireFormatInfo{Version: 8}, Format{}},
	} {
		if got, err := Negotiate(offer, &tc.remote); got != tc.want || (err != nil) != (tc.want == Format{}) {
			t.Errorf("%+v: got %+v, %v; want %+v", tc.remote, got, err, tc.want)
		}
	}
}

func TestAllocationsPerMessage(t *testing.T) {
	m := &Message{
		ProducerID: ProducerID{sampleConnection, 1, 1}, MessageID: MessageID{ProducerID: ProducerID{sampleConnection, 1, 1}},
		Destination: Destination{Queue, "orders"}, Content: make([]byte, 128),
	}
	frame := encode(t, m, MaxVersion)
	r := NewReader(bytes.NewReader(bytes.Repeat(frame, 101)), Limits{FrameBytes: 1 << 20})
	if n := testing.AllocsPerRun(100, func() { _, _ = r.Read() }); n != 1 {
		t.Errorf("Read allocates %v times", n)
	}
	dispatch, buf := &MessageDispatch{Message: m}, make([]byte, 0, 1024)
	if n := testing.AllocsPerRun(100, func() { _, _ = Append(buf, dispatch, MaxVersion) }); n != 0 {
		t.Errorf("Append allocates %v times", n)
	}
}

func TestLargestFrameLengthEndsTheStream(t *testing.T) {
	r := NewReader(strings.NewReader("\x7f\xff\xff\xff"), Limits{FrameBytes: 1 << 20, SkipMessages: true})
	if _, err := r.Read(); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Read: %v, want ErrTooLarge", err)
	}
}
