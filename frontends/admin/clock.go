package admin

import (
	"net/http"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func (a *backend) getClock(*http.Request) (adminapi.Clock, error) {
	s := a.engine.ClockStatus()
	now := fromMillis(s.Now)
	return adminapi.Clock{
		Time:       now,
		Wall:       now.Add(-s.Offset - s.Advanced),
		Advanced:   adminapi.Duration(s.Advanced),
		Agreed:     s.Agreed,
		GraceUntil: fromMillis(s.GraceEnd),
	}, nil
}

// resetClock responds before the reset is complete, because the engine cannot close while a request is using it.
func (a *backend) resetClock(r *http.Request) (adminapi.Clock, error) {
	before, _ := a.getClock(r)
	return before, a.engine.ResetClock()
}
