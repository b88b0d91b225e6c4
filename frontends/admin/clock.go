package admin

import (
	"net/http"
	"time"
)

// Clock compares the broker's time with the wall clock.
type Clock struct {
	Time   time.Time `json:"time"`   // the broker's time, which supplies all stored times
	Wall   time.Time `json:"wall"`   // equals Time if they differ by at most a second
	Agreed bool      `json:"agreed"` // most nodes have that wall-clock time; always true on a standalone node
	// GraceUntil is the end of the grace period after a restore or a gap in time. It is zero if none is in progress.
	GraceUntil time.Time `json:"grace_until,omitzero"`
}

func (a *backend) getClock(*http.Request) (int, any, error) {
	s := a.engine.ClockStatus()
	now := fromMillis(s.Now)
	return http.StatusOK, Clock{Time: now, Wall: now.Add(-s.Offset), Agreed: s.Agreed, GraceUntil: fromMillis(s.GraceEnd)}, nil
}

// resetClock responds before the reset is complete, because the engine cannot close while a request is using it.
func (a *backend) resetClock(r *http.Request) (int, any, error) {
	_, before, _ := a.getClock(r)
	return http.StatusAccepted, before, a.engine.ResetClock()
}
