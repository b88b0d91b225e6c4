package jms

import (
	"bytes"
	"compress/zlib"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// lengthBytes is the size of the length that precedes text, and the content of a compressed bytes message.
const lengthBytes = 4

// opaqueContentType returns the content type of a body that only Java clients can read. It is "" for other bodies.
func opaqueContentType(kind wire.Type) string {
	switch kind {
	case wire.TypeMapMessage:
		return "application/x-openwire-map"
	case wire.TypeStreamMessage:
		return "application/x-openwire-stream"
	case wire.TypeObjectMessage:
		return transcode.ObjectContentType
	}
	return ""
}

// decodeBody returns the body to store, which is at most limit bytes long. It returns nil for a null body.
func decodeBody(m *wire.Message, limit int, o Options) (body []byte, err error) {
	body = m.Content
	decodeText := wire.DecodeText
	if m.Compressed && len(body) > 0 {
		if body, err = inflateContent(m, limit, o); err != nil {
			return nil, err
		}
		decodeText = wire.DecodeTextInPlace
	}
	if m.Kind == wire.TypeTextMessage && body != nil {
		if body, err = decodeText(body); err != nil {
			return nil, fmt.Errorf("%w: text body: %w", core.ErrInvalidArgument, err)
		}
	}
	if len(body) > limit {
		return nil, tooLarge(limit)
	}
	return body, nil
}

func tooLarge(limit int) error {
	return fmt.Errorf("%w: the uncompressed body exceeds %d bytes (max_message_size)", core.ErrTooLarge, limit)
}

// inflateContent decompresses the content of m. It stops as soon as the body must exceed limit.
func inflateContent(m *wire.Message, limit int, o Options) ([]byte, error) {
	if m.Kind != wire.TypeBytesMessage {
		most := limit
		if m.Kind == wire.TypeTextMessage {
			most = lengthBytes + 2*limit // modified UTF-8 takes up to twice the space of UTF-8
		}
		return inflate(m.Content, most+1, o.TakeTurn, func(size int) error {
			if size > most {
				return tooLarge(limit)
			}
			return o.Reserve(size)
		})
	}
	if len(m.Content) < lengthBytes {
		return nil, fmt.Errorf("%w: the compressed body has no length", core.ErrInvalidArgument)
	}
	length := int64(binary.BigEndian.Uint32(m.Content))
	if length > int64(limit) {
		return nil, tooLarge(limit)
	}
	// Java clients compress their whole buffer, including its unused end. Only the stated length is the body.
	content, err := inflate(m.Content[lengthBytes:], int(length), o.TakeTurn, o.Reserve)
	if err == nil && len(content) < int(length) {
		return nil, fmt.Errorf("%w: the compressed body has %d bytes instead of %d",
			core.ErrInvalidArgument, len(content), length)
	}
	return content, err
}

// inflate returns at most the first n bytes of a zlib stream, unless admit refuses their number.
//
// A stream does not state its size. If it is large, inflate therefore reads it twice: first to measure it, and then
// into a buffer that admit has allowed.
func inflate(compressed []byte, n int, takeTurn func() func(), admit func(size int) error) (content []byte, err error) {
	var rest int64
	r, err := zlib.NewReader(bytes.NewReader(compressed))
	if err == nil {
		content, err = io.ReadAll(io.LimitReader(r, int64(min(n, budget.SmallBytes))))
	}
	if err == nil && len(content) == budget.SmallBytes {
		if takeTurn != nil {
			defer takeTurn()()
		}
		rest, err = io.Copy(io.Discard, io.LimitReader(r, int64(n-len(content))))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: compressed body: %w", core.ErrInvalidArgument, err)
	}
	if err = admit(len(content) + int(rest)); err != nil || rest == 0 {
		return content, err
	}
	content = make([]byte, len(content)+int(rest))
	if err = r.(zlib.Resetter).Reset(bytes.NewReader(compressed), nil); err == nil {
		_, err = io.ReadFull(r, content)
	}
	return content, err
}
