package bridge

import (
	"fmt"
	"time"
)

// gapNotice is how long the broker's status mentions that a link may have missed messages.
const gapNotice = time.Hour

// Warnings implements plugins.Warner.
func (p *Plugin) Warnings() (warnings []string) {
	for _, l := range p.runningLinks() {
		warn := func(what string) {
			warnings = append(warnings,
				fmt.Sprintf("bridge link %s/%s %s; see 'broker bridge ls'", l.remote.Name, l.Name, what))
		}
		s := l.status.snapshot()
		down := s.State == StateBlocked || s.State == StateDisconnected
		if down && s.LastError != "" { // without an error, it is connecting for the first time
			warn("is " + s.State)
		}
		if time.Since(s.LastGapAt) < gapNotice {
			warn("may have missed messages in the last hour")
		}
	}
	return warnings
}
