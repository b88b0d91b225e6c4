package sqs

import (
	"bytes"

	"github.com/leasemq/broker/core"
)

// peekPath is LocalStack's endpoint for viewing messages without receiving them. It supports only
// ReceiveMessage. The queue is given by QueueUrl or by the path suffix /REGION/ACCOUNT/NAME.
const peekPath = "/_aws/sqs/messages"

const peekedAction = "ReceiveMessage"

// peekedHandle is the placeholder receipt handle of peeked messages.
const peekedHandle = "SQS/BACKDOOR/ACCESS"

// Peek limits. The total body size is limited by maxReceiveBytes.
const (
	maxPeekMessages = 1000   // messages returned
	maxPeekRead     = 10_000 // messages scanned, including those filtered out
	maxPeekPage     = 32     // messages read each time the queue is locked
)

func isPeekPath(path []byte) bool {
	rest, ok := bytes.CutPrefix(path, []byte(peekPath))
	return ok && (len(rest) == 0 || rest[0] == '/')
}

// peekAction returns the handler for a request to peekPath: ReceiveMessage becomes a peek, and any other action
// is rejected.
func peekAction(a action) action {
	if a.name == peekedAction {
		return action{name: "PeekMessages", run: peekMessages}
	}
	return action{name: a.name, run: func(*request) error { return notValidHere(a.name) }}
}

// peekMessages lists visible messages, oldest first. ShowInvisible adds in-flight messages and ShowDelayed
// adds delayed ones.
func peekMessages(req *request) error {
	name, err := req.queueName()
	if err != nil {
		return err
	}
	q, err := req.client.Queue(uncancelable(), name)
	if err != nil {
		return err
	}
	req.params.messageNames = append(req.params.messageNames[:0], text("All"))
	w := &req.response
	w.single = true // name JSON lists in the singular ("Message" instead of "Messages"), as LocalStack does
	w.open(peekedAction)
	shown, size := 0, 0
	var pos core.PeekPos
	for read := 0; read < maxPeekRead; read += maxPeekPage {
		page, next, err := req.client.Peek(uncancelable(), name, pos, maxPeekPage)
		if err != nil {
			return err
		}
		for i := range page {
			p := &page[i]
			if shown == maxPeekMessages || size > maxReceiveBytes || !req.peekIncludes(&q, p) {
				continue
			}
			if shown == 0 {
				w.beginList("Messages")
			}
			d := core.Delivery{Stored: p.Stored, State: p.State}
			req.writeMessage(&d, nameAll, q.Config.Kind == core.KindFIFO)
			shown, size = shown+1, size+len(p.Body)
		}
		if next == pos || shown == maxPeekMessages || size > maxReceiveBytes {
			break
		}
		pos = next
	}
	if shown > 0 {
		w.endList()
	} else {
		w.emptyList("Messages")
	}
	w.close(peekedAction, req.id())
	return nil
}

// peekIncludes reports whether a peek response should show the message. Expired messages are never shown. In-flight and
// delayed messages are shown only if the client asked for them.
func (req *request) peekIncludes(q *core.Queue, p *core.Peeked) bool {
	now := req.server.broker.Now()
	switch {
	case p.Expired:
		return false
	case p.InFlight:
		return req.params.showInvisible
	case p.State.Receives > 0 || req.params.showDelayed:
		return true
	}
	if q.Config.Kind == core.KindFIFO {
		return p.EnqueuedAt+q.Config.Delay.Milliseconds() <= now
	}
	return p.Place.Kind != core.PlaceDelayed || p.Place.N <= uint64(now)
}
