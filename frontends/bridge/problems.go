package bridge

import (
	"time"

	"github.com/leasemq/broker/core/failures"
)

// noteFailure records that the link has become blocked or disconnected. The caller may hold l.status.mu.
func (l *link) noteFailure(state, reason string) {
	name := l.remote.Name + "/" + l.Name
	l.client.Failures().Fail(failures.Bridge, name, func() failures.Failure {
		f := failures.Failure{
			Subject: "the bridge link " + name,
			Cause:   "is " + state,
			Detail:  reason,
			Remedy:  "check the remote broker, the network and the link's credentials; see 'broker bridge ls'",
			Check:   func(time.Duration) failures.State { return failures.OngoingIf(l.status.failing()) },
		}
		if state == StateBlocked {
			f.Remedy = "make its destination accept messages; see 'broker bridge ls'"
		}
		return f
	})
}

// failing reports whether the link has yet to recover from a failure. A new connection counts only once it has lasted or
// moved a message, because a remote may accept each connection and then close it.
func (s *status) failing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	unproven := time.Since(s.connectedAt) < recent && s.confirmedAt.Before(s.connectedAt)
	return s.url == "" || len(s.blocked) > 0 || unproven
}
