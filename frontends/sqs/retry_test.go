package sqs

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
)

const pageOrigin = "http://localhost:8000"

func allowPage(h *plugins.Host) { h.Protocols.AllowedOrigins = []string{pageOrigin} }

// wantRetryHint checks that a response tells SDKs and browser scripts how long to wait.
func wantRetryHint(t *testing.T, what string, res *http.Response, status int) {
	t.Helper()
	h := res.Header
	exposed := h.Get("Access-Control-Expose-Headers")
	switch {
	case res.StatusCode != status:
		t.Errorf("%s: got the status %d, want %d", what, res.StatusCode, status)
	case h.Get("x-amz-retry-after") != h.Get("Retry-After")+"000":
		t.Errorf("%s: the headers %v lack the delay in seconds or milliseconds", what, h)
	case !strings.Contains(exposed, "Retry-After") || !strings.Contains(exposed, "x-amz-retry-after"):
		t.Errorf("%s: CORS exposes only %q", what, exposed)
	}
}

func TestTemporaryRefusalsAskForADelay(t *testing.T) {
	defer ranCases.note(t)
	for err, status := range map[error]int{
		core.ErrQueueFull: 503, core.ErrDiskFull: 503, core.ErrNotPrimary: 503, core.ErrShardUnavailable: 503,
		core.ErrDraining: 503, core.ErrQuota: 503, quota.ErrRate: 403, core.ErrOutcomeUnknown: 500,
		fail(faultUnavailable, textShortOfMemory): 503,
	} {
		s := (&stubMessages{err: err}).install(t, newTestServer(t, frontendtest.NewEngine(t), Config{}, allowPage), "q")
		c := dialSigned(t, listen(t, s))
		c.header = http.Header{"Origin": {pageOrigin}}
		wantRetryHint(t, err.Error(), c.expect("", "SendMessage", onQueueQ), status)
	}
}

func TestQuotaOfQueuesIsNotRetried(t *testing.T) {
	f := asFailure(lastingQuota(fmt.Errorf("%w: queues", core.ErrQuota)))
	if f.status() != 403 || f.retryDelay() != 0 {
		t.Errorf("got the status %d and the delay %v, want 403 without a delay", f.status(), f.retryDelay())
	}
}

func TestConnectionLimitAsksForADelay(t *testing.T) {
	serverTLS, clientTLS := testCertificate(t)
	for name, config := range map[string]*tls.Config{"plain": nil, "TLS": serverTLS} {
		ln := listenLocally(t)
		s := newTestServer(t, frontendtest.NewEngine(t), Config{}, allowPage)
		serve(t, s, frontends.NewListener(ln, frontends.Limits{PerAddress: 1, TLS: config}, quiet()))
		dial := func() *signedClient {
			c := dialSigned(t, ln.Addr().String())
			if config != nil {
				c.conn = tls.Client(c.conn, clientTLS)
			}
			return c
		}
		first := dial()
		first.expect(succeeds, "ListQueues", "{}")
		second := dial().conn
		res, _ := readResponse(t, bufio.NewReader(second))
		wantRetryHint(t, name, res, 503)
		_ = second.Close()
		first.expect(succeeds, "ListQueues", "{}")
	}
}

func TestStopDuringAResetAsksForADelay(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	g := newGate(ctx, newTestServer(t, frontendtest.NewEngine(t), Config{}, allowPage))
	g.pause()
	cancel()
	client, server := net.Pipe()
	served := make(chan error, 1)
	go func() { served <- fasthttp.ServeConn(server, g.handle) }()
	if _, err := io.WriteString(client, "GET / HTTP/1.1\r\nHost: h\r\nOrigin: "+pageOrigin+"\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	res, _ := readResponse(t, bufio.NewReader(client))
	wantRetryHint(t, "stop", res, 503)
	_ = client.Close()
	<-served
}
