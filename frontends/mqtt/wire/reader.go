package wire

import (
	"io"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/internal/bufpool"
)

// Sizes of a Reader's buffer, in bytes.
const (
	initialBufferBytes = 64
	maxUnreportedBytes = 256      // the buffer grows to this size without calling the OnResize function
	maxReadAheadBytes  = 16 << 10 // beyond this size, the buffer grows only for a packet that does not fit
	maxIdleBufferBytes = 64 << 10 // a larger buffer is freed once it is empty
)

// Reader splits a byte stream into packets.
type Reader struct {
	src io.Reader
	buf []byte // buf[r:w] holds the unparsed bytes
	r   int
	w   int
	max int
	// awaited is the size of the last packet that Next found incomplete.
	awaited int
	// version is the connection's MQTT version, as set by Reader.Connected. Before that call, it is 0 and the Reader
	// accepts only CONNECT packets.
	version Version
	resize  func(size int) error
	burst   bool // BeginBurst has enlarged the buffer
}

// NewReader returns a Reader for a new connection. At first it accepts only CONNECT packets, up to the given size. Call
// Connected after CONNECT to accept the other packet types.
func NewReader(src io.Reader, maxBytes int) *Reader {
	return &Reader{src: src, max: maxBytes, resize: func(int) error { return nil }}
}

// OnResize registers f to be called with the new size before each resize of the buffer, unless the buffer grows to at
// most 256 bytes. If f fails, Fill returns the error. Close calls f with size 0.
func (r *Reader) OnResize(f func(size int) error) { r.resize = f }

// grow enlarges the buffer if the OnResize function permits it.
func (r *Reader) grow() error {
	size := 2 * len(r.buf)
	if len(r.buf) >= bufpool.HugeBytes {
		size = max(r.awaited, len(r.buf)+1)
	}
	return r.growTo(size)
}

func (r *Reader) growTo(size int) error {
	if size > maxUnreportedBytes {
		if err := r.resize(size); err != nil {
			return err
		}
	}
	buf := make([]byte, size) // append would allocate more than has been reserved
	copy(buf, r.buf)
	r.buf = buf
	return nil
}

// BeginBurst lets the next Fill read as far ahead as it ever does, if part of a packet shows that more data is coming.
func (r *Reader) BeginBurst() {
	if r.r < r.w && len(r.buf) < maxReadAheadBytes {
		r.burst = r.growTo(maxReadAheadBytes) == nil // the smaller buffer works too
	}
}

// EndBurst frees the buffer of BeginBurst if it is empty, so that an idle connection does not keep it.
func (r *Reader) EndBurst() {
	if r.burst && r.r == r.w {
		r.burst = false
		r.free()
	}
}

// Close frees the buffer. The Reader must not be used afterward.
func (r *Reader) Close() { r.free() }

func (r *Reader) free() {
	_ = r.resize(0) // shrinking cannot fail
	r.buf = nil
	r.r = 0
	r.w = 0
}

// Connected sets the protocol version and size limit for the packets that follow CONNECT.
func (r *Reader) Connected(v Version, maxBytes int) {
	r.version = v
	r.max = maxBytes
}

// Next returns the next buffered packet. If it is incomplete, ok is false and the caller should call Fill.
func (r *Reader) Next() (pk Packet, ok bool, err error) {
	b := r.buf[r.r:r.w]
	if len(b) == 0 {
		return pk, false, nil
	}
	pk.Type = b[0] >> 4
	pk.Flags = b[0] & 15
	if r.version == 0 && b[0] != packets.Connect<<4 {
		return pk, false, Errorf(packets.ErrProtocolViolation, "the first packet is not CONNECT")
	}
	if err := checkHeader(b[0], r.version); err != nil {
		return pk, false, err
	}
	n, size, short, err := r.length(b[1:])
	if short || err != nil {
		return pk, false, err
	}
	if pk.Size = 1 + size + n; pk.Size > r.max {
		return pk, false, Errorf(packets.ErrPacketTooLarge, "packet size %d exceeds the limit of %d bytes",
			pk.Size, r.max)
	}
	if len(b) < pk.Size {
		r.awaited = pk.Size
		return pk, false, nil
	}
	pk.Body = b[1+size : pk.Size : pk.Size]
	r.r += pk.Size
	return pk, true, nil
}

// length decodes a packet's Remaining Length field. It returns short=true if b does not hold the whole field yet.
func (r *Reader) length(b []byte) (n, size int, short bool, err error) {
	for i, c := range b[:min(4, len(b))] {
		if c < 0x80 {
			n, size, err = cutVarint(b[:i+1])
			return n, size, false, err
		}
	}
	if len(b) >= 4 {
		_, _, err = cutVarint(b)
		return 0, 0, false, err
	}
	return 0, 0, true, nil
}

// checkHeader validates the first byte of a packet from a client. The flags of a PUBLISH are left to ParsePublish.
func checkHeader(first byte, v Version) error {
	switch t := first >> 4; t {
	case packets.Publish:
		return nil
	case packets.Reserved, packets.Connack, packets.Suback, packets.Unsuback, packets.Pingresp:
		return Errorf(packets.ErrProtocolViolation, "clients must not send packet type %d", t)
	}
	// Do not check the flags in MQTT 3.1. That version sets DUP on any resent packet, and does not require unused flags
	// to have fixed values.
	var h packets.FixedHeader
	if v != V31 && h.Decode(first) != nil {
		return Errorf(packets.ErrMalformedPacket, "packet type %d has invalid flags %d", h.Type, first&15)
	}
	return nil
}

// Fill reads once from the stream. It invalidates the packets returned by Next.
func (r *Reader) Fill() error {
	have := r.buf[r.r:r.w]
	switch {
	case len(have) == 0 && len(r.buf) > maxIdleBufferBytes:
		_ = r.resize(0) // shrinking cannot fail
		r.buf = nil
	case len(have) == 0:
	case len(have) == len(r.buf):
		// The packet does not fit. Double the buffer instead of allocating the packet's declared length, because a
		// client can declare a huge length and never send the data.
		if err := r.grow(); err != nil {
			return err
		}
	default:
		copy(r.buf, have)
	}
	r.r = 0
	r.w = len(have)
	if len(r.buf) == 0 {
		r.buf = make([]byte, initialBufferBytes)
	}
	n, err := r.src.Read(r.buf[r.w:])
	r.w += n
	if n > 0 {
		// A read that fills the buffer has probably left data behind. Let the next read take more.
		if r.w == len(r.buf) && r.w < maxReadAheadBytes {
			_ = r.grow() // the smaller buffer works too
		}
		return nil
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return err
}
