package sqs

import (
	"bytes"
	"encoding/base64"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/printable"
)

// namespace is the XML namespace of all responses.
const namespace = "http://queue.amazonaws.com/doc/2012-11-05/"

// Response content types.
const (
	contentJSON    = "application/x-amz-json-1.0"
	contentXML     = "text/xml"
	contentWrapped = "application/json"
)

// responseWriter builds a response body. An action makes the same calls for all three output formats:
//   - AWS JSON: a list is an array, and a map is an object.
//   - XML, for the Query protocol: a list is a repeated element, and a map entry has Name and Value children.
//   - "Wrapped" JSON, for older Query clients: it is nested like the XML, and a map is an array of Name/Value pairs.
//
// Every method appends immediately, so calls must be made in document order.
type responseWriter struct {
	b       []byte
	xml     bool
	wrapped bool // whether to write "wrapped" JSON, the Query protocol's JSON format
	// localStack selects LocalStack's variant of wrapped JSON. List keys are singular, such as "Message", and an error
	// is nested inside "ErrorResponse".
	localStack bool
	start      int // offset in b where the XML result's content begins; used to detect an empty result
}

// open starts the response for the named action.
func (w *responseWriter) open(action string) {
	switch {
	case w.wrapped:
		w.openWrapped(action)
		w.key(action, "Result")
		w.b = append(w.b, '{')
		return
	case !w.xml:
		w.b = append(w.b, '{')
		return
	}
	w.openXML(action)
	w.b = append(w.b, '<')
	w.b = append(w.b, action...)
	w.b = append(w.b, "Result>"...)
	w.start = len(w.b)
}

// close finishes a response started by open.
func (w *responseWriter) close(action, requestID string) {
	if !w.xml {
		w.b = append(w.b, '}')
		if w.wrapped {
			w.closeWrapped(requestID)
		}
		return
	}
	if len(w.b) == w.start {
		w.b = append(w.b[:len(w.b)-1], "/>"...)
	} else {
		w.endTag(action, "Result")
	}
	w.closeXML(action, requestID)
}

// void writes the response to an action that has no result.
func (w *responseWriter) void(action, requestID string) {
	switch {
	case w.xml:
		w.openXML(action)
		w.closeXML(action, requestID)
	case w.wrapped:
		w.openWrapped(action)
		w.closeWrapped(requestID)
	}
}

func (w *responseWriter) openWrapped(action string) {
	w.b = append(w.b, '{')
	w.key(action, "Response")
	w.b = append(w.b, '{')
}

func (w *responseWriter) closeWrapped(requestID string) {
	w.key("ResponseMetadata", "")
	w.b = append(w.b, '{')
	w.plainField("RequestId", requestID)
	w.b = append(w.b, "}}}"...)
}

func (w *responseWriter) openXML(action string) {
	w.b = append(w.b, `<?xml version="1.0"?><`...)
	w.b = append(w.b, action...)
	w.b = append(w.b, `Response xmlns="`+namespace+`">`...)
}

func (w *responseWriter) closeXML(action, requestID string) {
	w.b = append(w.b, "<ResponseMetadata><RequestId>"...)
	w.b = append(w.b, requestID...)
	w.b = append(w.b, "</RequestId></ResponseMetadata>"...)
	w.endTag(action, "Response")
}

func (w *responseWriter) tag(name string) {
	w.b = append(w.b, '<')
	w.b = append(w.b, name...)
	w.b = append(w.b, '>')
}

func (w *responseWriter) endTag(name, suffix string) {
	w.b = append(w.b, '<', '/')
	w.b = append(w.b, name...)
	w.b = append(w.b, suffix...)
	w.b = append(w.b, '>')
}

// comma writes a JSON separator if the current object or array already has an element.
func (w *responseWriter) comma() {
	if last := w.b[len(w.b)-1]; last != '{' && last != '[' {
		w.b = append(w.b, ',')
	}
}

// key writes the key of a JSON object member. The key is name followed by suffix, and neither part is escaped.
func (w *responseWriter) key(name, suffix string) {
	w.comma()
	w.b = append(w.b, '"')
	w.b = append(w.b, name...)
	w.b = append(w.b, suffix...)
	w.b = append(w.b, '"', ':')
}

// collectionKey writes the JSON member name of a list or map.
func (w *responseWriter) collectionKey(name string) {
	switch {
	case w.wrapped && w.localStack:
		name = strings.TrimSuffix(name, "s")
	// When a Query client asks for JSON, AWS starts the keys "messages" and "queueUrls" with a lowercase letter.
	case w.wrapped && name == "Messages":
		name = "messages"
	case w.wrapped && name == "QueueUrls":
		name = "queueUrls"
	}
	w.key(name, "")
}

// field writes a string field. It replaces invalid UTF-8 with U+FFFD. In an XML response, it also replaces the
// characters that XML forbids.
func (w *responseWriter) field(name string, value []byte) {
	if w.xml {
		w.tag(name)
		w.b = awswire.AppendXML(w.b, value)
		w.endTag(name, "")
		return
	}
	w.key(name, "")
	w.b = awswire.AppendQuoted(w.b, value)
}

// plainField writes a string field that needs no escaping.
func (w *responseWriter) plainField(name, value string) {
	w.beginPlain(name)
	w.b = append(w.b, value...)
	w.endPlain(name)
}

// beginPlain starts a string field. The caller appends a value that needs no escaping to w.b, then calls
// endPlain.
func (w *responseWriter) beginPlain(name string) {
	if w.xml {
		w.tag(name)
		return
	}
	w.key(name, "")
	w.b = append(w.b, '"')
}

func (w *responseWriter) endPlain(name string) {
	if w.xml {
		w.endTag(name, "")
		return
	}
	w.b = append(w.b, '"')
}

func (w *responseWriter) boolField(name string, value bool) {
	if w.xml {
		w.tag(name)
		w.b = strconv.AppendBool(w.b, value)
		w.endTag(name, "")
		return
	}
	w.key(name, "")
	w.b = strconv.AppendBool(w.b, value)
}

// intField writes a number.
func (w *responseWriter) intField(name string, n int64) {
	if w.xml {
		w.tag(name)
		w.b = strconv.AppendInt(w.b, n, 10)
		w.endTag(name, "")
		return
	}
	w.key(name, "")
	w.b = strconv.AppendInt(w.b, n, 10)
}

// binaryField writes a base64-encoded field.
func (w *responseWriter) binaryField(name string, value []byte) {
	w.beginPlain(name)
	w.b = base64.StdEncoding.AppendEncode(w.b, value)
	w.endPlain(name)
}

// beginList starts a list. To add an item with several fields, call w.beginItem. To add a string, call w.element.
func (w *responseWriter) beginList(name string) {
	if !w.xml {
		w.collectionKey(name)
		w.b = append(w.b, '[')
	}
}

// emptyList writes a list that has no items. The output depends on the response format:
//   - AWS JSON and XML leave the list out.
//   - A Query client that asks for JSON in its Accept header gets null, as from AWS.
//   - LocalStack's endpoint for peeking returns [].
func (w *responseWriter) emptyList(name string) {
	switch {
	case w.localStack:
		w.beginList(name)
		w.endList()
	case w.wrapped:
		w.collectionKey(name)
		w.b = append(w.b, "null"...)
	}
}

func (w *responseWriter) endList() {
	if !w.xml {
		w.b = append(w.b, ']')
	}
}

// beginItem starts a list item that has fields of its own. In XML, the element argument is the item's tag name.
func (w *responseWriter) beginItem(element string) {
	if w.xml {
		w.tag(element)
		return
	}
	w.comma()
	w.b = append(w.b, '{')
}

func (w *responseWriter) endItem(element string) {
	if w.xml {
		w.endTag(element, "")
		return
	}
	w.b = append(w.b, '}')
}

// element writes one item of a list of strings. In XML, the first argument is the item's tag name.
func (w *responseWriter) element(element string, value []byte) {
	if w.xml {
		w.tag(element)
		w.b = awswire.AppendXML(w.b, value)
		w.endTag(element, "")
		return
	}
	w.comma()
	w.b = awswire.AppendQuoted(w.b, value)
}

// beginMap starts a map and returns its offset in the buffer. The caller must pass that offset to endMap.
//
// To add a string value, call w.member. To add a value with several fields, call w.beginEntry.
func (w *responseWriter) beginMap(name string) (start int) {
	start = len(w.b)
	switch {
	case w.wrapped:
		w.collectionKey(name)
		w.b = append(w.b, '[')
	case !w.xml:
		w.key(name, "")
		w.b = append(w.b, '{')
	}
	return start
}

// endMap finishes a map. An empty map is removed from the output, because some clients fail on empty maps.
func (w *responseWriter) endMap(start int) {
	switch {
	case w.xml:
	case w.b[len(w.b)-1] == '{' || w.b[len(w.b)-1] == '[':
		w.b = w.b[:start]
	case w.wrapped:
		w.b = append(w.b, ']')
	default:
		w.b = append(w.b, '}')
	}
}

// member writes a map entry whose value is a string. It escapes the value, but not the entry's name. In XML, the
// element argument is the entry's tag name.
func (w *responseWriter) member(element, name string, value []byte) {
	w.beginMember(element, name)
	if w.xml {
		w.b = awswire.AppendXML(w.b, value)
	} else {
		w.b = awswire.AppendJSON(w.b, value)
	}
	w.endMember(element)
}

// beginMember starts a string-valued map entry. The caller appends an escaped value to w.b, then calls
// endMember.
func (w *responseWriter) beginMember(element, name string) {
	if w.xml {
		w.tag(element)
		w.tag("Name")
		w.b = append(w.b, name...)
		w.b = append(w.b, "</Name><Value>"...)
		return
	}
	if w.wrapped {
		w.beginPair(name)
	} else {
		w.key(name, "")
	}
	w.b = append(w.b, '"')
}

// beginPair starts a map entry for a Query client that asked for JSON. Such an entry has the form
// {"Name":...,"Value":...}.
func (w *responseWriter) beginPair(name string) {
	w.comma()
	w.b = append(w.b, '{')
	w.field("Name", bytesOf(name))
	w.key("Value", "")
}

func (w *responseWriter) endMember(element string) {
	if w.xml {
		w.b = append(w.b, "</Value>"...)
		w.endTag(element, "")
		return
	}
	w.b = append(w.b, '"')
	if w.wrapped {
		w.b = append(w.b, '}')
	}
}

// tagMember writes one of a queue's tags. The Query protocol writes most map entries as Name and Value elements, but it
// writes a tag as Key and Value.
func (w *responseWriter) tagMember(key, value string) {
	if w.query() {
		w.beginItem("Tag")
		w.field("Key", bytesOf(key))
		w.field("Value", bytesOf(value))
		w.endItem("Tag")
		return
	}
	w.comma()
	w.b = awswire.AppendQuoted(w.b, bytesOf(key))
	w.b = append(w.b, ':')
	w.b = awswire.AppendQuoted(w.b, bytesOf(value))
}

// beginEntry starts a map entry whose value has fields of its own, such as a message attribute with its type and value.
func (w *responseWriter) beginEntry(element, name string) {
	if w.xml {
		w.tag(element)
		w.tag("Name")
		w.b = awswire.AppendXML(w.b, bytesOf(name))
		w.b = append(w.b, "</Name><Value>"...)
		return
	}
	if w.wrapped {
		w.beginPair(name)
	} else {
		w.comma()
		w.b = awswire.AppendQuoted(w.b, bytesOf(name))
		w.b = append(w.b, ':')
	}
	w.b = append(w.b, '{')
}

func (w *responseWriter) endEntry(element string) {
	if w.xml {
		w.b = append(w.b, "</Value>"...)
		w.endTag(element, "")
		return
	}
	w.b = append(w.b, '}')
	if w.wrapped {
		w.b = append(w.b, '}')
	}
}

// query reports whether the response uses the Query protocol.
func (w *responseWriter) query() bool { return w.xml || w.wrapped }

// fail discards any output so far and writes an error response.
func (w *responseWriter) fail(f *failure, requestID string) {
	w.b = w.b[:0]
	info := f.fault.info()
	message := printable.Escape(f.message, "")
	if w.query() && f.fault == faultNoQueue {
		message = strings.Replace(message, noQueueJSON, noQueueXML, 1)
	}
	if w.wrapped {
		if w.localStack {
			w.b = append(w.b, `{"ErrorResponse":`...)
		}
		w.b = append(w.b, `{"Error":{`...)
		w.plainField("Code", info.code)
		w.field("Message", bytesOf(message))
		w.plainField("Type", info.side())
		w.b = append(w.b, '}')
		w.plainField("RequestId", requestID)
		w.b = append(w.b, '}')
		if w.localStack {
			w.b = append(w.b, '}')
		}
		return
	}
	if !w.xml {
		namespace := sqsShapes
		if info.general {
			namespace = generalShapes
		}
		w.b = append(w.b, `{"__type":"`...)
		w.b = append(w.b, namespace...)
		w.b = append(w.b, info.shape...)
		w.b = append(w.b, '"')
		w.field("message", bytesOf(message))
		w.b = append(w.b, '}')
		return
	}
	if f.fault == faultUnknownPath {
		w.b = append(w.b, "<UnknownOperationException/>\n"...)
		return
	}
	w.b = append(w.b, `<?xml version="1.0"?><ErrorResponse xmlns="`+namespace+`"><Error>`...)
	w.plainField("Type", info.side())
	w.plainField("Code", info.code)
	w.field("Message", bytesOf(message))
	w.b = append(w.b, "<Detail/></Error>"...)
	w.plainField("RequestId", requestID)
	w.b = append(w.b, "</ErrorResponse>"...)
}

// side returns the AWS error type: Sender for client errors, Receiver for server errors.
func (info faultInfo) side() string {
	if info.receiver {
		return "Receiver"
	}
	return "Sender"
}

// maxBufferedBytes limits the total size of large responses that are waiting to be written. It protects against clients
// that request large batches and never read them.
//
// At the limit, ReceiveMessage stops adding messages to a large response, but still returns at least one message.
const maxBufferedBytes = 128 << 20

// escapeGrowth is how many times its estimated size a response is charged until it is encoded. Escapes can double it.
const escapeGrowth = 2

// grantBytes reports whether a message of n bytes can be added to a ReceiveMessage response without exceeding
// maxBufferedBytes. If so, it reserves the space. Only the client budget can refuse the first message.
//
// grantBytes must not block, because the core calls it with the queue locked.
func (req *request) grantBytes(n int64) bool {
	account := req.reservation.Account
	size := req.granted + n
	first := req.granted == 0
	if size <= maxPooledBufferBytes {
		req.granted = size // small responses are exempt from the limit
		return true
	}
	more := int64(responseBytes(int(size))) - req.held
	if !account.MaySend(escapeGrowth * int(more)) {
		if first {
			req.wanted = escapeGrowth * int(more)
		}
		return false
	}
	if !first && (req.server.buffered.Load()+more > maxBufferedBytes || account.OverShare()) {
		return false
	}
	req.granted = size
	req.hold(more)
	return true
}

// responseBytes returns the size of the buffer for messages of n bytes, with extra space for escapes and metadata.
func responseBytes(n int) int { return bufpool.Size(n + n/8) }

// largeResponse is a response body that counts toward maxBufferedBytes until Close is called. The fasthttp server calls
// Close after writing the body, even if the write failed.
type largeResponse struct {
	bytes.Reader
	buf     []byte // returned to server.buffers by Close
	conn    net.Conn
	server  *server
	held    int64
	account *budget.Account
}

// WriteTo writes the whole body, and extends the write deadline for as long as the client keeps reading.
func (l *largeResponse) WriteTo(w io.Writer) (written int64, _ error) {
	for chunk := range slices.Chunk(l.buf, progressBytes) {
		_ = l.conn.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only if the write does too
		n, err := w.Write(chunk)
		written += int64(n)
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Close releases the response buffer and subtracts its size from server.buffered.
func (l *largeResponse) Close() error {
	defer crash.Guard()
	l.server.buffered.Add(-l.held)
	l.account.Charge(budget.Output, -int(l.held))
	l.Reset(nil)
	l.server.buffers.Put(l.buf)
	l.buf = nil
	l.held = 0
	return nil
}

// hold counts n more bytes of this request's response toward the server-wide limit, maxBufferedBytes.
func (req *request) hold(n int64) {
	req.held += n
	req.reservation.Account.Charge(budget.Output, escapeGrowth*int(n))
	req.server.buffered.Add(n)
}

// largeBody returns a reader from which fasthttp can send the response. The response buffer counts toward
// maxBufferedBytes until fasthttp has finished writing it.
func (req *request) largeBody() *largeResponse {
	size := int64(cap(req.response.b))
	req.reservation.Account.Charge(budget.Output, int(size-escapeGrowth*req.held))
	req.server.buffered.Add(size - req.held)
	l := &largeResponse{
		buf:     req.response.b,
		conn:    req.http.Conn(),
		server:  req.server,
		held:    size,
		account: req.reservation.Account,
	}
	l.Reset(req.response.b)
	req.held = 0 // largeResponse.Close will release these bytes
	return l
}

// releaseHeld gives back the bytes that this request reserved for its response. They no longer count toward
// maxBufferedBytes.
func (req *request) releaseHeld() {
	req.granted = 0
	if req.held != 0 {
		req.hold(-req.held)
	}
}

// bytesOf returns the bytes of s without copying. They must not be modified.
func bytesOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }
