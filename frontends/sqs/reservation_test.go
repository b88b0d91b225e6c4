package sqs

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

// Every receive can be granted its messages before the first one writes its response, which escapes make larger.
func TestGrantedResponsesFitOnceEscaped(t *testing.T) {
	const capacity, consumers = 16 << 20, 80
	body := bytes.Repeat([]byte(`{"id":"a17","name":"widget","quantity":3},`), 6000)
	pool := budget.NewPool(capacity, slog.New(slog.DiscardHandler))
	grantAll := func() (granted []*request) {
		for range consumers {
			req := &request{server: new(server), http: new(fasthttp.RequestCtx)}
			req.reservation.Account = pool.Open(0, func() {})
			t.Cleanup(req.reservation.Account.Close)
			if req.grantBytes(int64(len(body))) {
				granted = append(granted, req)
			}
		}
		return granted
	}

	var responses []*largeResponse
	for _, req := range grantAll() {
		req.deliveries = make([]core.Delivery, 1)
		req.deliveries[0].Body = body
		req.growResponse()
		req.response.xml = true
		req.response.field("Body", body)
		responses = append(responses, req.largeBody())
	}
	if used := pool.Stats().Used; used == 0 || used > capacity {
		t.Errorf("%d responses hold %d bytes, want 1 to %d", len(responses), used, capacity)
	}

	for _, r := range responses {
		_ = r.Close()
	}
	if got := len(grantAll()); got != len(responses) {
		t.Errorf("%d receives were granted after the responses were sent, want %d", got, len(responses))
	}
}
