package sqs

import (
	"bytes"
	"cmp"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// peekPath is LocalStack's endpoint for viewing messages without receiving them. It supports only
// ReceiveMessage. The queue is given by QueueUrl or by the path suffix /REGION/ACCOUNT/NAME.
const peekPath = "/_aws/sqs/messages"

const peekedAction = "ReceiveMessage"

// peekedHandle is the dummy receipt handle in peek responses. A peek does not lease messages, so they have no real
// handles.
const peekedHandle = "SQS/BACKDOOR/ACCESS"

// Peek limits. The total size of the bodies and attributes is limited by maxReceiveBytes.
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

// peekMessages lists visible messages, oldest first. The request parameter ShowInvisible adds in-flight messages and
// the rest of their FIFO groups, and ShowDelayed adds delayed ones.
func peekMessages(req *request) error {
	name, err := req.queueName()
	if err != nil {
		return err
	}
	q, err := req.client.Queue(uncancelable(), name)
	if err != nil {
		return err
	}
	if err := req.enforcePolicy(&q, peekedAction); err != nil {
		return err
	}
	states, err := req.params.peekStates()
	if err != nil {
		return err
	}

	wanted := nameAll
	if q.Config.Kind != settings.KindFIFO {
		wanted &^= nameSequenceNumber
	}
	req.params.messageNames = append(req.params.messageNames[:0], text("All"))
	w := &req.response
	w.open(peekedAction)

	shown := 0
	size := 0
	full := func() bool { return shown == maxPeekMessages || size > maxReceiveBytes }
	hidesGroups := q.Config.Kind == settings.KindFIFO && states&stateInFlight == 0
	var pos core.PeekPos
	var hiddenGroup []byte // a FIFO queue lists the messages of a group together
	for read := 0; read < maxPeekRead; read += maxPeekPage {
		page, next, err := req.client.Peek(uncancelable(), name, pos, maxPeekPage)
		if err != nil {
			return err
		}
		if err := req.checkRevoked(); err != nil {
			return err
		}
		pageBytes := core.PeekedBytes(page)
		if !req.reservation.Account.TryReserve(pageBytes) {
			return fail(faultUnavailable, textShortOfMemory)
		}

		for i := range page {
			p := &page[i]
			state := peekedState(&q, p, req.server.broker.Now())
			if p.InFlight && hidesGroups {
				hiddenGroup = append(hiddenGroup[:0], p.Group...)
			}
			inHiddenGroup := state == stateReady && len(p.Group) > 0 && bytes.Equal(p.Group, hiddenGroup)
			hidden := state&states == 0 || inHiddenGroup
			if hidden || full() {
				continue
			}

			if shown == 0 {
				w.beginList("Messages")
			}
			d := core.Delivery{Stored: p.Stored, State: p.State}
			req.writeMessage(&d, wanted|state)
			shown++
			size += p.SizeBytes()
		}

		// The response now holds the messages, so charge its buffer instead of the page.
		req.hold(int64(cap(w.b)) - req.held)
		req.reservation.Account.Add(-pageBytes)
		if next == pos || full() {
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

// peekStates returns the set of message states that a peek must include. Ready messages are always included.
// ShowInvisible adds in-flight messages, and ShowDelayed adds delayed ones.
func (p *params) peekStates() (systemName, error) {
	states := stateReady
	for _, option := range []struct {
		name  string
		value text
		state systemName
	}{{"ShowInvisible", p.showInvisible, stateInFlight}, {"ShowDelayed", p.showDelayed, stateDelayed}} {
		show, err := strconv.ParseBool(cmp.Or(strings.ToLower(option.value.view()), "false"))
		if err != nil {
			return 0, invalid(option.value, option.name, "Must be true or false.")
		}
		if show {
			states |= option.state
		}
	}
	return states, nil
}

// peekedState returns the state of a message, or 0 if it has expired.
func peekedState(q *core.Queue, p *core.Peeked, now int64) systemName {
	switch {
	case p.Expired:
		return 0
	case p.InFlight:
		return stateInFlight
	case p.State.VisibleAt > now: // the message was returned to the queue with a delay
		return stateDelayed
	case p.State.Receives > 0:
		return stateReady
	case q.Config.Kind == settings.KindFIFO && p.EnqueuedAt+q.Config.Delay.Milliseconds() > now,
		p.Place.Kind == core.PlaceDelayed && p.Place.N > uint64(now):
		return stateDelayed
	}
	return stateReady
}
