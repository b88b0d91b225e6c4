package jms

import (
	"encoding/binary"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// private holds the fields that are stored in [message.Envelope.Private]. New fields may be appended to the encoding.
// Package transcode also reads the first two.
type private struct {
	kind       wire.Type
	nullBody   bool
	expiration int64            // JMSExpiration, by the sender's clock
	replyTo    wire.Destination // exactly as the sender named it
}

func (p *private) append(b []byte) []byte {
	var null byte
	if p.nullBody {
		null = 1
	}
	b = binary.AppendUvarint(append(b, byte(p.kind), null), uint64(p.expiration))
	return change.AppendString(append(b, byte(p.replyTo.Kind)), p.replyTo.Name)
}

func decodePrivate(b []byte) (p private, ok bool) {
	r := change.Reader{Rest: b}
	p.kind = wire.Type(r.Byte())
	p.nullBody = r.Byte() == 1
	p.expiration = int64(r.Uvarint())
	p.replyTo = wire.Destination{Kind: wire.DestinationKind(r.Byte()), Name: string(r.Bytes())}
	if r.Failed {
		return private{}, false
	}
	return p, true
}

// appendMessageID appends a JMSMessageID, which has the form CONNECTION:SESSION:PRODUCER:SEQUENCE.
func appendMessageID(b []byte, id *wire.MessageID) []byte {
	b = append(b, id.ProducerID.ConnectionID...)
	for _, n := range [...]int64{id.ProducerID.SessionID, id.ProducerID.Value, id.ProducerSequenceID} {
		b = strconv.AppendInt(append(b, ':'), n, 10)
	}
	return b
}

// parseMessageID is the inverse of appendMessageID.
func parseMessageID(text string) (id wire.MessageID) {
	for _, n := range [...]*int64{&id.ProducerSequenceID, &id.ProducerID.Value, &id.ProducerID.SessionID} {
		if i := strings.LastIndexByte(text, ':'); i >= 0 {
			*n, _ = strconv.ParseInt(text[i+1:], 10, 64) // the broker wrote the number
			text = text[:i]
		}
	}
	id.ProducerID.ConnectionID = wire.ConnectionID(text)
	return id
}
