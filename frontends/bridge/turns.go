package bridge

import (
	"context"
	"slices"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

const (
	turnsAfter = 3 // short connections in a row
	// Links start turnTime apart, or closer if the last one would otherwise wait longer than maxTurnsTime.
	turnTime, maxTurnsTime = 2 * time.Second, 20 * time.Second
)

// turns keeps one outgoing link from stopping the others if an MQTT remote refuses its messages by disconnecting. While
// connections are short, the outgoing links start one after another, and the one that started last before a failure moves
// to the end of the order. The other links thus have a part of each connection to themselves.
//
// For each connection, call begin, run and end, one after another.
type turns struct {
	order     []*link   // the outgoing links; empty if the remote has only one link
	short     int       // connections in a row that have ended within stableAfter of startedAt
	started   int       // links that have had their turn on the latest connection
	startedAt time.Time // of the latest connection or turn
}

// begin returns the value of connection.turns.
func (t *turns) begin() map[*link]chan struct{} {
	t.started = 0
	t.startedAt = time.Now()
	if t.short < turnsAfter {
		return nil
	}
	waiting := map[*link]chan struct{}{}
	for _, l := range t.order {
		waiting[l] = make(chan struct{})
	}
	return waiting
}

// run starts the links that are waiting for their turn.
func (t *turns) run(ctx context.Context, c *connection) {
	if c.turns == nil {
		return
	}
	for _, l := range t.order {
		if !wait.For(ctx.Done(), min(turnTime, maxTurnsTime/time.Duration(len(t.order)))) {
			return
		}
		c.awaitSubscriptions(ctx, l)
		t.started = t.started + 1
		t.startedAt = time.Now()
		close(c.turns[l])
	}
}

func (t *turns) end() {
	switch {
	case time.Since(t.startedAt) > stableAfter:
		t.short = 0
	case t.short < turnsAfter:
		t.short++
	case t.started == 0: // no link has caused the failure, and waiting would keep all from sending
		t.short = 0
	default:
		last := t.order[t.started-1]
		t.order = append(slices.Delete(t.order, t.started-1, t.started), last)
	}
}

// awaitTurn waits until an outgoing link may start.
func (c *connection) awaitTurn(ctx context.Context, l *link) {
	if c.turns[l] == nil {
		c.awaitSubscriptions(ctx, l)
		return
	}
	select {
	case <-c.turns[l]:
	case <-ctx.Done():
	}
}
