package sqs

import (
	"context"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
)

// peerAlive reports whether the client is still connected. The core calls it when a long poll has had to wait for
// messages.
//
// As a side effect, peerAlive sets req.waited, because releaseIfUnsent needs to know whether the poll waited.
func (req *request) peerAlive() bool {
	req.waited = true
	// Many long polls may wake at once, and each then needs memory for its response. Pause this poll while the memory
	// budget is exhausted.
	_ = req.reservation.Account.Throttle(req.ctx)
	return frontends.PeerAlive(req.http.Conn())
}

// releaseIfUnsent makes received messages visible again at once if the ReceiveMessage response cannot be sent, because
// the client has disconnected or the write fails.
//
// It covers only the responses that are most likely to be lost: large responses, and responses to long polls that had
// to wait. In other cases, the messages reappear after their visibility timeout.
func (req *request) releaseIfUnsent(queue string) {
	if len(req.deliveries) == 0 || !req.waited && req.granted <= maxPooledBufferBytes {
		return
	}
	client, queue := req.client, strings.Clone(queue)
	held := make([]core.Settlement, len(req.deliveries))
	for i := range held {
		held[i] = core.Settlement{Receipt: req.deliveries[i].Receipt, Action: core.SettleRelease}
	}
	release := func() {
		// Ignore errors. If the release fails, the messages still reappear after their visibility timeout.
		_, _ = client.messages.Settle(context.Background(), queue, held, nil)
	}
	if !req.peerAlive() {
		release()
		req.deliveries = req.deliveries[:0]
		req.http.SetConnectionClose()
		return
	}
	if c, ok := req.http.Conn().(*conn); ok {
		c.OnUnsent(release)
	}
}
