package sqs

import (
	"bytes"

	"github.com/leasemq/broker/core/budget"
)

// maxBufferedBytes limits the total size of large responses that are waiting to be written. It protects against clients
// that request large batches and never read them.
//
// At the limit, ReceiveMessage stops adding messages to a large response, but still returns at least one message.
const maxBufferedBytes = 128 << 20

// grantBytes reports whether a message of n bytes can be added to a ReceiveMessage response without exceeding
// maxBufferedBytes. If so, it reserves the space. The first message is always allowed, so that consumers make progress.
//
// grantBytes must not block, because the core calls it with the queue locked.
func (req *request) grantBytes(n int64) bool {
	size, first := req.granted+n, req.granted == 0
	if size <= maxPooledBufferBytes {
		req.granted = size // small responses are exempt from the limit
		return true
	}
	if !first && (req.server.buffered.Load()+size-req.held > maxBufferedBytes || req.reservation.Account.OverShare()) {
		return false
	}
	req.granted = size
	req.hold(size - req.held)
	return true
}

// largeResponse is a response body that counts toward maxBufferedBytes until Close is called. The fasthttp server calls
// Close after writing the body, even if the write failed.
type largeResponse struct {
	bytes.Reader
	buf     []byte // returned to server.buffers by Close
	server  *server
	held    int64
	account *budget.Account
}

// Close releases the response buffer and subtracts its size from server.buffered.
func (l *largeResponse) Close() error {
	l.server.buffered.Add(-l.held)
	l.account.Add(-int(l.held))
	l.Reset(nil)
	l.server.buffers.Put(l.buf)
	l.buf, l.held = nil, 0
	return nil
}

// hold counts n more bytes of this request's response toward the server-wide limit, maxBufferedBytes.
func (req *request) hold(n int64) {
	req.held += n
	req.reservation.Account.Add(int(n))
	req.server.buffered.Add(n)
}

// largeBody returns a reader from which fasthttp can send the response. The response buffer counts toward
// maxBufferedBytes until fasthttp has finished writing it.
func (req *request) largeBody() *largeResponse {
	if size := int64(cap(req.response.b)); size > req.held {
		req.hold(size - req.held)
	}
	l := &largeResponse{buf: req.response.b, server: req.server, held: req.held, account: req.reservation.Account}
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
