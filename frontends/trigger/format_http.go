package trigger

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
)

// headerPrefix starts the names of the headers that describe a message.
const headerPrefix = "Leasemq-"

// maxDiscardedBytes ends a response that has no end. Reading it takes no memory.
const maxDiscardedBytes = 64 << 20

// httpFormat is the format http. A request has one message as its body.
type httpFormat struct{ queue string }

func (f httpFormat) encode(messages []core.Delivery) (http.Header, []byte, error) {
	m := &messages[0]
	h := http.Header{}
	add := func(name, value string) {
		if value != "" {
			h[headerPrefix+name] = append(h[headerPrefix+name], escapeValue(value))
		}
	}
	add("Queue", f.queue)
	add("Message-Id", m.ID.String())
	add("Receive-Count", strconv.FormatUint(receiveCount(m), 10))
	add("Group", string(m.Group))
	add("Topic", string(m.Topic))
	m.Headers(core.OriginCore, func(a core.Attribute) bool {
		if a.Kind == core.AttributeUser {
			name := headerPrefix + "Attribute-" + escape(a.Name, isNameByte)
			h[name] = append(h[name], escapeValue(string(a.Value)))
		}
		return true
	})

	switch {
	case len(m.ContentType) > 0:
		h.Set("Content-Type", escapeValue(string(m.ContentType)))
	case m.IsText():
		h.Set("Content-Type", "text/plain; charset=utf-8")
	default:
		h.Set("Content-Type", "application/octet-stream")
	}
	return h, m.Body, nil
}

// interpret reads the body to its end, because a worker may send its status before it has finished.
func (httpFormat) interpret(_ []lease, r *response) outcome {
	if !r.ok() {
		_, _ = io.CopyN(io.Discard, r.Body, min(r.ContentLength, smallBodyBytes)) // lets the connection be reused
		return r.statusFailure()
	}
	n, err := io.Copy(io.Discard, io.LimitReader(r.Body, maxDiscardedBytes+1))
	if err != nil {
		return failed("%s, but the response is incomplete: %v", r.status(), err)
	}
	if n > maxDiscardedBytes {
		return failed("%s, but the response is larger than %d MiB", r.status(), maxDiscardedBytes>>20)
	}
	return outcome{result: success}
}

// receiveCount returns the number of deliveries as SQS counts them, which includes those before a dead-lettering.
func receiveCount(m *core.Delivery) uint64 { return uint64(m.PriorReceives) + uint64(m.State.Receives) }

// isNameByte reports whether c can stand for itself in a header's name.
func isNameByte(c byte) bool {
	isLetter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
	return isLetter || '0' <= c && c <= '9' || c == '-' || c == '_' || c == '.'
}

// escapeValue percent-encodes what a header cannot hold. HTTP also drops the spaces around a value.
func escapeValue(value string) string {
	keepsSpaces := strings.Trim(value, " ") == value
	return escape(value, func(c byte) bool { return c == ' ' && keepsSpaces || ' ' < c && c <= '~' && c != '%' })
}

// escape percent-encodes the bytes for which keep returns false.
func escape(text string, keep func(byte) bool) string {
	var b strings.Builder
	for _, c := range []byte(text) {
		if keep(c) {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}
