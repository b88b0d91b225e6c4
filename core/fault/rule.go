// Package fault decides when a broker under test misbehaves on purpose. It holds the rules, and package core applies them.
// The broker produces only what the protocol's contract allows, so a correct application works under any rules.
package fault

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
)

// ErrInjected is wrapped by the error of every send that a rule has failed.
var ErrInjected = errors.New("injected fault")

// Kind says what a rule does.
type Kind string

// The kinds of faults.
const (
	Duplicate    Kind = "duplicate"     // an acknowledged message is delivered once more
	Shuffle      Kind = "shuffle"       // a later message overtakes the next one
	Refuse       Kind = "refuse"        // a send fails with a retryable error, and stores nothing
	LoseResponse Kind = "lose-response" // a send is stored, but its sender gets an error
)

// Rule selects the operations that suffer a fault. Set either the queue or the topic.
//
//openapi:request
type Rule struct {
	Kind  Kind    `json:"kind"`            // duplicate, shuffle, refuse or lose-response
	Queue string  `json:"queue,omitempty"` // a name, in which * matches any text
	Topic string  `json:"topic,omitempty"` // a filter, with the wildcards + and #
	Count int     `json:"count,omitzero"`  // how often the rule fires at most; the default is no limit
	Share float64 `json:"share,omitzero"`  // of the matching operations: above 0 and up to 1, which is the default
	Seed  uint64  `json:"seed,omitzero"`   // the same seed and operations give the same faults
}

// ParseRule decodes the JSON form of a rule. Unlike [Set.Add], it refuses a share of 0, which would mean every operation.
func ParseRule(text []byte) (Rule, error) {
	r := Rule{Share: 1}
	err := json.Unmarshal(text, &r, json.RejectUnknownMembers(true))
	if err == nil && r.Share == 0 {
		err = invalidShare(r.Share)
	}
	if err != nil {
		return Rule{}, fmt.Errorf("%w: %w", change.ErrInvalidArgument, err)
	}
	return r, nil
}

func invalidShare(share float64) error {
	return fmt.Errorf("invalid share %v: use a number above 0 and up to 1", share)
}

func (r *Rule) check() error {
	switch {
	case !slices.Contains([]Kind{Duplicate, Shuffle, Refuse, LoseResponse}, r.Kind):
		return fmt.Errorf("unknown kind of fault %.40q: use duplicate, shuffle, refuse or lose-response", r.Kind)
	case (r.Queue == "") == (r.Topic == ""):
		return errors.New("a fault needs either a queue or a topic")
	case r.Topic != "" && r.Kind == Shuffle:
		return errors.New("shuffle needs a queue; for a topic, name the subscribed queue")
	case r.Count < 0:
		return fmt.Errorf("invalid count %d: use a positive number, or 0 for no limit", r.Count)
	case !(r.Share >= 0 && r.Share <= 1): // also refuses NaN
		return invalidShare(r.Share)
	case r.Topic != "":
		return match.CheckFilterSyntax(r.Topic)
	case !settings.ValidQueueName(strings.ReplaceAll(r.Queue, "*", "x")):
		return fmt.Errorf("invalid queue pattern %.100q: use a queue's name, in which * matches any text", r.Queue)
	}
	return nil
}

// matches reports whether the rule is of the given kind and covers the queue or the topic. Either may be empty.
func (r *Rule) matches(kind Kind, queue, topic string) bool {
	switch {
	case r.Kind != kind:
		return false
	case r.Queue != "":
		return queue != "" && match.Glob(r.Queue, queue)
	}
	return topic != "" && match.Matches(r.Topic, topic)
}

// Mix returns the rules of --chaos, which cover all queues and topics.
func Mix(seed uint64) []Rule {
	const (
		duplicateShare = 0.5
		sendShare      = 0.1 // with both faults, one send in 150 fails three times in a row, and one in 4,000 five times
	)
	return []Rule{
		{Kind: Shuffle, Queue: "*", Seed: seed},
		{Kind: Duplicate, Queue: "*", Share: duplicateShare, Seed: seed},
		{Kind: Duplicate, Topic: "#", Share: duplicateShare, Seed: seed},
		{Kind: Refuse, Queue: "*", Share: sendShare, Seed: seed},
		{Kind: Refuse, Topic: "#", Share: sendShare, Seed: seed},
		{Kind: LoseResponse, Queue: "*", Share: sendShare, Seed: seed},
		{Kind: LoseResponse, Topic: "#", Share: sendShare, Seed: seed},
	}
}
