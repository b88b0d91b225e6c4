package queuesettings

import (
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
)

// Targets returns the names of the queues to which q sends messages. Some may be empty.
func Targets(q configs.Queue) []string {
	return append([]string{q.DeadLetter.Queue, q.ForwardTo}, q.CopyTo...)
}

// SpellingHints returns the [match.Hints] for a queue's name or a policy's pattern, and for the names in its settings.
func SpellingHints(place, name string, q configs.Queue) []string {
	hints := []string{match.QueueHint(name)}
	for _, target := range Targets(q) {
		hints = append(hints, match.QueueHint(target))
	}
	topic := settings.Forwarding{PublishTopic: q.PublishTopic}
	if !topic.SenderChoosesTopic() { // a dot would belong to the name of an attribute
		hints = append(hints, match.TopicHint(q.PublishTopic))
	}
	return match.Hints(place, hints...)
}
