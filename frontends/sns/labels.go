package sns

import (
	"fmt"
	"strings"
)

// QueueLabel says which subscription an internal queue belongs to, or returns "" for any other queue. The admin API shows
// the label in place of the queue's generated name.
func (s *service) QueueLabel(queue string) string {
	id, held := strings.CutPrefix(queue, holdingQueues)
	if held {
		queue = outboxQueues + id
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	sub := s.byOutbox[queue]
	switch {
	case sub == nil:
		return ""
	case held:
		return fmt.Sprintf("dead letters for %s of SNS topic %s", sub.loggedEndpoint(), sub.Topic)
	}
	return fmt.Sprintf("%s of SNS topic %s (webhook %s)", sub.loggedEndpoint(), sub.Topic, sub.publicID())
}
