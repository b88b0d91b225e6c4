package router

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
)

// A shard of v0.2.0 would report an erasure as complete, and keep the messages whose text is escaped.
func TestLooseTextIsNotSentToAShardThatMissesEscapes(t *testing.T) {
	earlier := &conn{shard: 1, hello: hello{Format8: true}}
	current := &conn{shard: 1, hello: hello{Format8: true, Revision: currentRevision}}
	o := core.MoveOptions{Filter: inspect.Filter{LooseText: "Jörg"}, Delete: true}
	for _, c := range []struct {
		name     string
		argument any
		want     error
	}{
		{"search", &searchCall{Options: core.SearchOptions{Filter: o.Filter}}, core.ErrUpgradePending},
		{"new task", &o, core.ErrUpgradePending},
		{"new share", &runMoveCall{Task: core.MoveTask{MoveOptions: o}}, core.ErrUpgradePending},
		{"running share", &runMoveCall{Task: core.MoveTask{MoveOptions: o}, started: true}, nil},
		{"cancellation", &runMoveCall{Task: core.MoveTask{MoveOptions: o, State: core.MoveCancelling}}, nil},
		{"exact text", &core.MoveOptions{Filter: inspect.Filter{Text: "Jörg"}}, nil},
	} {
		if err := earlier.checkUnderstood(c.argument); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v for an earlier shard, want %v", c.name, err, c.want)
		}
		if err := current.checkUnderstood(c.argument); err != nil {
			t.Errorf("%s: got %v for a current shard", c.name, err)
		}
	}
}

func TestJobsFromAnEarlierVersionAreMarked(t *testing.T) {
	header := []core.Attribute{{Kind: core.AttributeProperty, Name: "AMQ_SCHEDULED_DELAY"}}
	for _, c := range []struct {
		name    string
		caller  revision
		message core.Message
		want    bool
	}{
		{"scheduler's delay", 0, core.Message{Delay: time.Hour, Attributes: header}, true},
		{"other delay", 0, core.Message{Delay: time.Hour}, false},
		{"no delay", 0, core.Message{Attributes: header}, false},
		{"current caller", currentRevision, core.Message{Delay: time.Hour, Attributes: header}, false},
	} {
		s := new(inbound)
		s.caller.Store(&hello{Revision: c.caller})
		sent := []core.Message{c.message, c.message, c.message, c.message}
		s.completeCall(&publishCall{Messages: sent[:1]})
		s.completeCall(&core.TopicPublish{Messages: sent[1:2]})
		ops := []core.StagedOp{{Message: &sent[2]}, {Topic: &core.TopicPublish{Messages: sent[3:]}}, {}}
		s.completeCall(&commitCall{Tx: core.StagedTx{Ops: ops}})
		for i, m := range sent {
			if m.Job != c.want {
				t.Errorf("%s: message %d has Job %t, want %t", c.name, i, m.Job, c.want)
			}
		}
	}
}
