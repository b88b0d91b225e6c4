package admin

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// The memory that decoding takes besides the text, including the growth of slices and maps. The two bytes "{}" in a list
// become a whole struct, so the size of a body is no bound.
const (
	decodedObjectBytes  = 320
	decodedElementBytes = 160 // any other entry of a list, such as a name that becomes a definition
	decodedValueBytes   = 32
)

// maxDrainedBytes limits how much of a refused body is read.
const maxDrainedBytes = 256 << 20

// decodedBytes estimates the memory for decoding a sequence of JSON values, up to the first syntax error.
func decodedBytes(body []byte) (n int) {
	d := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return n
		}
		parent, _ := d.StackIndex(d.StackDepth())
		switch kind := token.Kind(); {
		case kind == '{':
			n += decodedObjectBytes
		case kind == '}' || kind == ']':
		case parent == '[':
			n += decodedElementBytes
		default:
			n += decodedValueBytes
		}
	}
}

// checkFits refuses a request that needs n bytes of memory, if waiting for them would not help.
func (c *chargedWriter) checkFits(n int64) error {
	if most := c.account.MaxBytes(); n > most {
		return fmt.Errorf("%w: the request needs %d MiB of memory, but requests can use at most %d MiB; "+
			"send it in smaller parts, or raise node.memory_limit", core.ErrTooLarge, n>>20+1, most>>20)
	}
	return nil
}

// readBody reads a body of up to maxBody bytes for which reserve has been called. It charges what reserve could not know:
// the length of a chunked body, and the memory for many small values.
func (c *chargedWriter) readBody(r *http.Request, maxBody int64) ([]byte, error) {
	body, err := readBody(r, min(maxBody, c.account.MaxBytes()/bodyCopies))
	if err != nil {
		return nil, err
	}
	needed := max(bodyCopies*len(body), len(body)+decodedBytes(body))
	if err := c.checkFits(int64(needed)); err != nil {
		return nil, err
	}
	if more := needed - c.bytes; more > 0 {
		if c.account.Reserve(r.Context(), more) != nil {
			return nil, errBusy
		}
		c.bytes += more
	}
	return body, nil
}

// refuseBody responds with an error about the request's body. It first reads the rest of a body that is too large, because
// a client that is still sending would otherwise see only a closed connection.
func (s *Server) refuseBody(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, core.ErrTooLarge) && r.Header.Get("Expect") == "" {
		_, _ = io.CopyN(io.Discard, r.Body, maxDrainedBytes) // the response does not depend on it
	}
	s.respond(w, r, 0, nil, err)
}

// requestChecks ends the decoding of a request at a null message, or at the first element beyond the limit of its list.
var requestChecks = json.JoinUnmarshalers(
	json.UnmarshalFromFunc(rejectNullMessage),
	limitList[adminapi.NewMessage](maxMessages, fmt.Errorf("too many messages, want 1 to %d", maxMessages)),
	limitList[adminapi.Settlement](maxMessages, fmt.Errorf("too many settlements, want 1 to %d", maxMessages)),
	limitList[adminapi.Attribute](core.MaxAttributes, errTooManyAttributes),
	limitList[adminapi.ExportedAttribute](message.MaxStoredAttributes, errTooManyAttributes))

var errTooManyAttributes = fmt.Errorf("%w: a message can have at most %d attributes", core.ErrTooLarge, core.MaxAttributes)

func limitList[T any](limit int64, tooMany error) *json.Unmarshalers {
	return json.UnmarshalFromFunc(func(d *jsontext.Decoder, _ *T) error {
		if _, decoded := d.StackIndex(d.StackDepth()); decoded >= limit {
			return tooMany
		}
		return errors.ErrUnsupported // continue with the default decoding
	})
}
