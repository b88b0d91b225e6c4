package sqs

import (
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/valyala/fasthttp"
)

// tooLargeMark is an internal header that flags oversized requests. Clients cannot forge it, because header
// names cannot contain a colon.
const tooLargeMark = "too:large"

// refuseLarge runs when a request's headers have arrived. If the body is too large, it marks the request for rejection
// by the handler.
//
// For such a request, refuseLarge also sets the content length to 0, so that the handler is called at once. Otherwise
// fasthttp would first wait for 8 KiB of the body.
func (s *server) refuseLarge(h *fasthttp.RequestHeader) fasthttp.RequestConfig {
	if h.ContentLength() > s.config.maxBodyBytes {
		h.Del("Expect") // do not send "100 Continue", which would invite the client to upload the body
		h.SetContentLength(0)
		h.SetCanonical([]byte(tooLargeMark), []byte{'1'})
	}
	return fasthttp.RequestConfig{}
}

// maxLinger is how long the server may wait before closing a connection after an error response. The client may still
// be uploading its request, and the wait gives it time to read the error.
const maxLinger = 500 * time.Millisecond

// closeAfter closes the connection after the response, without processing the rest of the request.
func closeAfter(rc *fasthttp.RequestCtx) {
	rc.SetConnectionClose()
	if c, ok := rc.Conn().(*conn); ok {
		c.SetLinger(maxLinger)
	}
}

// badHTTP responds to a request that fasthttp could not parse. At this point, it is usually unknown whether the client
// expects JSON or XML. Like AWS, badHTTP responds with XML.
func (s *server) badHTTP(rc *fasthttp.RequestCtx, err error) {
	var f *failure
	var small *fasthttp.ErrSmallBuffer
	switch {
	case errors.As(err, &small):
		f = fail(faultHeadersTooLarge, "The request header is larger than %d bytes.", readBufferBytes)
	case isTimeout(err):
		f = fail(faultTimeout, "Timed out reading the request.")
	case errors.Is(err, fasthttp.ErrBodyTooLarge):
		f = fail(faultTooLarge, "The request body is too large.")
	default:
		f = fail(faultBadHTTP, "The request is not valid HTTP.")
	}
	req := s.requests.Get().(*request)
	req.http = rc
	req.beginResponse()
	req.response.xml = true
	req.fail(f)
	closeAfter(rc)
	req.finish()
	req.reset()
	s.requests.Put(req)
}

func isTimeout(err error) bool {
	var t net.Error
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.As(err, &t) && t.Timeout()
}

// refusal returns the raw HTTP response that a new client gets when the server has reached its connection limit.
func refusal() []byte {
	w := responseWriter{xml: true}
	f := fail(faultUnavailable, "The server has reached its connection limit.")
	w.fail(f, "-")
	return fmt.Appendf(nil, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: %s\r\nContent-Length: %d\r\nRetry-After: %d\r\nConnection: close\r\n\r\n%s",
		contentXML, len(w.b), retrySeconds, w.b)
}
