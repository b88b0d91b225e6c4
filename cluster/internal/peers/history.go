package peers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// historyResponse is the wire format of a change.History.
type historyResponse struct {
	At          position      `json:"at"`
	Transitions [][2]position `json:"transitions"`
}

// History asks a node for its store's history.
func (p *Peers) History(ctx context.Context, node string) (change.History, error) {
	data, err := p.call(ctx, node, &request{Op: opHistory}, p.o.Wait)
	if err != nil {
		return change.History{}, err
	}
	return DecodeHistory(data)
}

// DecodeHistory decodes the result of [EncodeHistory].
func DecodeHistory(data []byte) (h change.History, err error) {
	var a historyResponse
	if err := json.Unmarshal(data, &a); err != nil {
		return h, fmt.Errorf("decode history: %w: %w", ErrMalformed, err)
	}
	for _, t := range a.Transitions {
		from, fromErr := t[0].decode()
		to, toErr := t[1].decode()
		if err := errors.Join(fromErr, toErr); err != nil {
			return change.History{}, err
		}
		h.Transitions = append(h.Transitions, change.Transition{From: from, To: to})
	}
	h.At, err = a.At.decode()
	return h, err
}

func (s *Server) history() ([]byte, error) {
	if s.o.History == nil {
		return nil, fmt.Errorf("history: %w", errors.ErrUnsupported)
	}
	h, err := s.o.History()
	if err != nil {
		return nil, err
	}
	return EncodeHistory(h)
}

// EncodeHistory encodes a history as one line of JSON, without a line break. Checkpoints store this format.
func EncodeHistory(h change.History) ([]byte, error) {
	a := historyResponse{At: newPosition(h.At)}
	for _, t := range h.Transitions {
		a.Transitions = append(a.Transitions, [2]position{newPosition(t.From), newPosition(t.To)})
	}
	return json.Marshal(a)
}
