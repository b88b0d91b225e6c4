package admin

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/textfile"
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

// readBody reads a request body, up to the given size limit.
//
// It requires a JSON content type, as a defense against cross-site requests. A browser sends such a type to another
// site only if the site allows it in a CORS preflight.
func readBody(r *http.Request, limit int64) ([]byte, error) {
	mediaType, _, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	isJSON := mediaType == "application/json" || mediaType == adminapi.LinesContentType
	if err != nil || !isJSON {
		return nil, fmt.Errorf("%w: Content-Type must be application/json", errBadRequest)
	}
	b := bytes.NewBuffer(make([]byte, 0, min(r.ContentLength, limit)+bytes.MinRead))
	text := io.NopCloser(textfile.NewReader(r.Body)) // the body may be a file, as in curl --data-binary @FILE
	_, err = b.ReadFrom(http.MaxBytesReader(nil, text, limit))
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return nil, fmt.Errorf("%w: the request body exceeds %d bytes", core.ErrTooLarge, limit)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBadRequest, err)
	}
	return b.Bytes(), nil
}

// reserveBody limits how many large request bodies are handled at once. If r's body is large or of unknown size,
// reserveBody waits for one of the maxLargeBodies slots. Call the returned function to free the slot.
func (s *Server) reserveBody(r *http.Request) (release func(), err error) {
	if r.ContentLength >= 0 && r.ContentLength <= maxSettingsBytes {
		return func() {}, nil
	}
	timeout := time.NewTimer(largeBodyWait)
	defer timeout.Stop()
	select {
	case s.large <- struct{}{}:
		return func() { <-s.large }, nil
	case <-timeout.C:
	case <-r.Context().Done():
	}
	return nil, errBusy
}

// refuseBody responds with an error about the request's body. It first reads the rest of a body that is too large, because
// a client that is still sending would otherwise see only a closed connection.
func (s *Server) refuseBody(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, core.ErrTooLarge) && r.Header.Get("Expect") == "" {
		_, _ = io.CopyN(io.Discard, r.Body, maxDrainedBytes) // the response does not depend on it
	}
	s.respond(w, r, 0, nil, err)
}
