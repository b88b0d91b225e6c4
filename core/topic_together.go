package core

import (
	"errors"
	"slices"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/internal/commit"
)

// errSeparate means that publishes must be made one by one. It is never returned to clients.
var errSeparate = errors.New("the publishes cannot be merged")

// TryPublishTopics has the effect of PublishTopicEach for each of the first n publishes, in order, and is faster. The
// caller must make the other publishes itself, and so learns the reason if one is refused.
//
// It merges only publishes that are Unreliable and store nothing.
func (c *Client) TryPublishTopics(publishes []TopicPublish) (n int) {
	if len(publishes) < 2 || !c.mayMergePublishes() {
		return 0
	}
	if c.engine.events.unconsumed {
		return 0 // an abandoned merge would already have emitted event.NoConsumer, and the caller would repeat it
	}
	allowed := 0
	for allowed < len(publishes) && c.mayMerge(&publishes[allowed]) {
		allowed++
	}
	publishes = slices.Clone(publishes[:allowed]) // topicFanout records the publisher in them
	for n < allowed {
		merged, err := c.engine.publishMerged(c, publishes[n:])
		if err != nil {
			break
		}
		n += merged
	}
	return n
}

// mayMerge reports whether p may share an operation with publishes to other topics.
func (c *Client) mayMerge(p *TopicPublish) bool {
	return p.Unreliable && !p.Retain && p.watch == nil && c.checkTopic(access.Write, p.Topic) == nil
}

// publishMerged makes at least the first of the authorized publishes in one operation, and returns their number. After
// an error, it has published nothing.
func (e *Engine) publishMerged(c *Client, publishes []TopicPublish) (n int, _ error) {
	if err := e.producersBlocked(); err != nil {
		return 0, err
	}
	l := newOpsList(c)
	defer l.end()
	l.topicOnly = true
	for i := range publishes {
		l.measure(publishes[i].Messages...)
	}
	add := func() (needsCommit bool, _ error) {
		// Stop well before the amount of work at which the publisher has to wait for its turn.
		for n = 0; n < len(publishes) && l.work <= maxWorkWithoutTurn/2; n++ {
			err := e.addCopies(&l, &publishes[n], 0)
			if err != nil || l.storesMessages() || l.broadcasts.copies != nil {
				return false, errSeparate
			}
		}
		return len(l.parts) > 0, nil
	}
	_, err := l.submit(add, func(*commit.Batch) {})
	return n, err
}
