package sns

import (
	"fmt"
	"strings"
)

// QueueLabel says which subscription an internal queue belongs to, or returns "" for any other queue. The admin API shows
// the label in place of the queue's generated name.
func (s *service) QueueLabel(queue string) string {
	held := strings.HasPrefix(queue, holdingQueues)
	if !held && !strings.HasPrefix(queue, outboxQueues) {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sub := range s.subscriptions {
		if held && sub.holdingQueue() == queue {
			return fmt.Sprintf("dead letters for %s of SNS topic %s", sub.loggedEndpoint(), sub.Topic)
		}
		if !held && sub.queue == queue {
			return fmt.Sprintf("%s of SNS topic %s (webhook %s)", sub.loggedEndpoint(), sub.Topic, sub.publicID())
		}
	}
	return ""
}
