package sqs

import (
	"context"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
)

// peerAlive reports whether the client is still connected. The core calls it after a long poll has waited, so it also
// sets req.waited.
func (req *request) peerAlive() bool {
	req.waited = true
	return frontends.PeerAlive(req.http.Conn())
}

// releaseIfUnsent makes the messages of a ReceiveMessage response visible again if the client has disconnected or the
// write fails.
//
// It covers only the responses that are most likely to be lost: large ones, and those of long polls that had to wait.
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
