// Package mosquittodb reads the retained messages in mosquitto.db, the persistence file of Mosquitto 1.6 and later.
//
// The file has a header and a sequence of chunks. Each chunk starts with its type and length. Lengths are big-endian, but
// message IDs and times have the byte order of the machine that wrote the file. There is no checksum.
package mosquittodb

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/leasemq/broker/frontends/mqtt/wire"
)

const (
	magic         = "\x00\xb5\x00mosquitto db"
	headerBytes   = len(magic) + 8 // an unused checksum, and the format version
	oldestVersion = 5
	newestVersion = 6

	chunkHeaderBytes = 8
	idBytes          = 8
	maxChunkBytes    = 257 << 20 // MQTT's largest packet, and the name of its sender
)

// Types of chunks.
const (
	chunkConfig = iota + 1
	chunkMessage
	chunkQueued   // refers to a message in a session's queue
	chunkRetained // refers to a retained message
	chunkSubscription
	chunkSession
)

// File is a persistence file whose structure has been checked.
type File struct {
	Sessions int // number of persistent sessions
	Queued   int // number of messages in their queues

	data     io.ReaderAt
	size     int64
	retained map[uint64]bool // IDs of the retained messages
}

// Message is a retained message.
type Message struct {
	wire.Publish
	ClientID, User string    // of the publisher; may be empty
	ExpiresAt      time.Time // zero if the message does not expire
	// Invalid is set if the properties break a rule of MQTT that Mosquitto does not enforce. They must not be used then.
	Invalid error
}

// Open reads a file of the given size to its end, and returns an error if a chunk or a retained message is malformed. Like
// Mosquitto, it accepts an empty file. It keeps only the IDs of the retained messages in memory.
func Open(data io.ReaderAt, size int64) (*File, error) {
	f := &File{data: data, size: size, retained: map[uint64]bool{}}
	wellFormed := map[uint64]bool{}
	err := f.readChunks(func(kind uint32, body []byte) error {
		switch kind {
		case chunkMessage:
			_, err := parseMessage(body)
			wellFormed[messageID(body)] = err == nil // only a retained one matters
		case chunkRetained:
			if len(body) != idBytes || !wellFormed[messageID(body)] {
				return errors.New("a retained message is missing or malformed")
			}
			f.retained[messageID(body)] = true
		case chunkQueued:
			f.Queued++
		case chunkSession:
			f.Sessions++
		case chunkConfig, chunkSubscription:
		default:
			return fmt.Errorf("unknown chunk type %d", kind)
		}
		return nil
	})
	return f, err
}

// Retained calls visit for each retained message, until visit fails. The message is valid only during the call.
func (f *File) Retained(visit func(*Message) error) error {
	var visitErr error
	err := f.readChunks(func(kind uint32, body []byte) error {
		if kind != chunkMessage || !f.retained[messageID(body)] {
			return nil
		}
		m, err := parseMessage(body)
		if err != nil {
			return err
		}
		visitErr = visit(m)
		return visitErr
	})
	if visitErr != nil {
		return visitErr
	}
	return err
}

// readChunks calls visit for each chunk. It reuses the memory of the body.
func (f *File) readChunks(visit func(kind uint32, body []byte) error) error {
	if f.size == 0 {
		return nil
	}
	r := bufio.NewReaderSize(io.NewSectionReader(f.data, 0, f.size), 64<<10)
	if err := readHeader(r); err != nil {
		return err
	}
	var body []byte
	for offset := int64(headerBytes); offset < f.size; offset += chunkHeaderBytes + int64(len(body)) {
		kind, err := readChunk(r, f.size-offset, &body)
		if err == nil {
			err = visit(kind, body)
		}
		if err != nil {
			return fmt.Errorf("damaged at byte %d: %w", offset, err)
		}
	}
	return nil
}

func readHeader(r io.Reader) error {
	header := make([]byte, headerBytes)
	_, err := io.ReadFull(r, header)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	if err != nil || string(header[:len(magic)]) != magic {
		return errors.New("damaged, or not a persistence file of Mosquitto")
	}
	if v := binary.BigEndian.Uint32(header[len(magic)+4:]); v < oldestVersion || v > newestVersion {
		return fmt.Errorf("unsupported format %d; start and stop Mosquitto 2 to convert an older file", v)
	}
	return nil
}

var errTruncated = errors.New("the file ends within a chunk")

// readChunk reads the next chunk into body. The file has the given number of bytes left.
func readChunk(r io.Reader, left int64, body *[]byte) (kind uint32, err error) {
	if left < chunkHeaderBytes {
		return 0, errTruncated
	}
	var header [chunkHeaderBytes]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return 0, err
	}
	length := int64(binary.BigEndian.Uint32(header[4:]))
	if length > min(left-chunkHeaderBytes, maxChunkBytes) {
		return 0, errTruncated
	}
	*body = slices.Grow((*body)[:0], int(length))[:length]
	_, err = io.ReadFull(r, *body)
	return binary.BigEndian.Uint32(header[:]), err
}

// messageID returns the ID at the start of a chunk, or 0 if the chunk is too short.
func messageID(body []byte) uint64 {
	if len(body) < idBytes {
		return 0
	}
	return binary.NativeEndian.Uint64(body)
}

// parseMessage decodes a chunk of type chunkMessage. The fixed fields are followed by the sender's client ID and user name,
// the topic, the payload, and optionally the properties in the encoding of MQTT 5.
func parseMessage(body []byte) (m *Message, err error) {
	var fixed struct {
		_                                    [idBytes]byte
		ExpiresAt                            [8]byte
		PayloadBytes                         uint32
		_                                    uint16 // packet ID
		ClientIDBytes, UserBytes, TopicBytes uint16
		_                                    uint16 // listener's port
		QoS                                  uint8
		_                                    uint8 // retain flag, which a replaced message also has
	}
	n, err := binary.Decode(body, binary.BigEndian, &fixed)
	rest := body[n:]
	names := int64(fixed.ClientIDBytes) + int64(fixed.UserBytes) + int64(fixed.TopicBytes)
	if err != nil || names+int64(fixed.PayloadBytes) > int64(len(rest)) || fixed.QoS > 2 {
		return nil, errors.New("malformed message")
	}
	next := func(n int) (b []byte) {
		b, rest = rest[:n], rest[n:]
		return b
	}
	m = &Message{}
	m.ClientID = string(next(int(fixed.ClientIDBytes)))
	m.User = string(next(int(fixed.UserBytes)))
	topic := next(int(fixed.TopicBytes))
	payload := next(int(fixed.PayloadBytes))
	if len(rest) == 0 {
		rest = []byte{0} // no properties
	}

	length, n := binary.Uvarint(rest)
	if n <= 0 || length != uint64(len(rest)-n) || len(topic) == 0 || !wire.ValidText(topic) {
		return nil, errors.New("malformed message")
	}
	// The topic and the properties make a PUBLISH with QoS 0 and no payload.
	packet := wire.Packet{Body: slices.Concat(binary.BigEndian.AppendUint16(nil, fixed.TopicBytes), topic, rest)}
	m.Invalid = wire.ParsePublish(&packet, wire.V5, &m.Publish)
	m.Topic = topic
	m.Payload = payload
	m.QoS = fixed.QoS
	m.Retain = true
	if seconds := int64(binary.NativeEndian.Uint64(fixed.ExpiresAt[:])); seconds > 0 {
		m.ExpiresAt = time.Unix(seconds, 0)
	}
	return m, nil
}
