package admin

import (
	"bufio"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const (
	encodeStepBytes   = 4 << 10 // longer values of a message are encoded while they are written
	encodeBufferBytes = 32 << 10
	valuePlaceholder  = "0"
)

// responseOptions do not fail on invalid UTF-8. A response can contain names chosen by STOMP 1.0 clients, which may send
// arbitrary bytes.
var responseOptions = json.JoinOptions(json.Deterministic(true), json.FormatNilSliceAsNull(false),
	jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))

// jsonLine encodes a response, followed by a newline.
func jsonLine(body any, options ...json.Options) []byte {
	b, err := json.Marshal(body, json.JoinOptions(options...), responseOptions)
	if err != nil {
		panic(fmt.Sprintf("admin: cannot encode response of type %T: %v", body, err))
	}
	return append(b, '\n')
}

// jsonResponse is a line of JSON whose large values have yet to be encoded. Escapes can make a message six times as long,
// and the encoder holds several copies of its output, which is far more than the message is charged for.
type jsonResponse struct {
	line   []byte
	values []largeValue
}

// largeValue is either text or binary.
type largeValue struct {
	end    int // offset after its placeholder in jsonResponse.line
	text   string
	binary []byte
}

func newJSONResponse(body any) *jsonResponse {
	r := new(jsonResponse)
	switch body.(type) {
	case adminapi.MessageList, adminapi.ExportList, adminapi.RetainedList, adminapi.ScheduleList, adminapi.WatchEvent:
		// These types have no maps, whose sorting could move a placeholder.
		text := func(e *jsontext.Encoder, s string) error { return r.setAside(e, largeValue{text: s}) }
		binary := func(e *jsontext.Encoder, b []byte) error { return r.setAside(e, largeValue{binary: b}) }
		marshalers := json.JoinMarshalers(json.MarshalToFunc(text), json.MarshalToFunc(binary))
		r.line = jsonLine(body, json.WithMarshalers(marshalers))
	default:
		r.line = jsonLine(body)
	}
	return r
}

// setAside encodes a placeholder for v, unless v is small.
func (r *jsonResponse) setAside(e *jsontext.Encoder, v largeValue) error {
	if v.size() <= encodeStepBytes {
		return errors.ErrUnsupported // selects the default encoding
	}
	err := e.WriteValue(jsontext.Value(valuePlaceholder))
	v.end = int(e.OutputOffset())
	r.values = append(r.values, v)
	return err
}

func (r *jsonResponse) write(w io.Writer) error {
	if len(r.values) == 0 {
		_, err := w.Write(r.line)
		return err
	}
	if charged, ok := w.(*chargedWriter); ok {
		charged.chargeResponse(r.size())
		w = charged.ResponseWriter
	}
	out := bufio.NewWriterSize(w, encodeBufferBytes) // Flush returns the first error of any write
	start := 0
	for _, v := range r.values {
		_, _ = out.Write(r.line[start : v.end-len(valuePlaceholder)])
		v.write(out)
		start = v.end
	}
	_, _ = out.Write(r.line[start:])
	return out.Flush()
}

func (r *jsonResponse) size() int {
	size := len(r.line)
	for _, v := range r.values {
		size += v.size()
	}
	return size
}

func (v largeValue) size() int { return len(v.text) + base64.StdEncoding.EncodedLen(len(v.binary)) }

func (v largeValue) write(out *bufio.Writer) {
	_ = out.WriteByte('"')
	if v.binary != nil {
		encoder := base64.NewEncoder(base64.StdEncoding, out)
		_, _ = encoder.Write(v.binary)
		_ = encoder.Close()
	}
	var step, quoted []byte
	for rest := v.text; rest != ""; {
		n := min(len(rest), encodeStepBytes)
		for n < len(rest) && !utf8.RuneStart(rest[n]) {
			n++
		}
		step = append(step[:0], rest[:n]...)
		quoted, _ = jsontext.AppendQuote(quoted[:0], step) // replaces invalid UTF-8, as jsonLine does
		_, _ = out.Write(quoted[1 : len(quoted)-1])
		rest = rest[n:]
	}
	_ = out.WriteByte('"')
}
