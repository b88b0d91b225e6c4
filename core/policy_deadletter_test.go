package core_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// deadLetterPolicy supplies a dead-letter queue to the queues that have a limit.
type deadLetterPolicy string

func (deadLetterPolicy) ChooseKind(settings.PolicyTarget, *settings.QueueConfig) {}

func (p deadLetterPolicy) DeadLetterQueues() []string { return []string{string(p)} }

func (p deadLetterPolicy) Apply(_ settings.PolicyTarget, cfg *settings.QueueConfig) {
	if r := &cfg.Redelivery; r.MaxReceives > 0 && r.DeadLetterQueue == "" {
		r.DeadLetterQueue = string(p)
		cfg.Inherited = []settings.InheritedSetting{{Key: "dead_letter.queue", Policy: ">"}}
	}
}

func TestFailedMessageReachesTheDeadLetterQueueOfARemovedPolicy(t *testing.T) {
	for name, remove := range map[string]func(n idleNode){
		"loaded": func(n idleNode) { n.engine.SetPolicies(nil) },
		"unloaded": func(n idleNode) {
			time.Sleep(time.Hour)
			n.engine.SetPolicies(nil)
		},
		"while stopped": idleNode.restart,
		"after a start with another policy": func(n idleNode) {
			n.engine.SetPolicies(deadLetterPolicy("other"))
			n.tune = func(o *core.Options) { o.Policies = deadLetterPolicy("dead") }
			n.restart()
			synctest.Wait()
			n.tune = nil
			n.restart()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withIdleNode(t, func(n idleNode) {
				n.engine.SetPolicies(deadLetterPolicy("dead"))
				n.declare(settings.QueueConfig{Redelivery: settings.Redelivery{MaxReceives: 1}}, "q")
				n.send("q")
				remove(n)
				n.reject("q")
				n.expectMessages("dead", 1)
				if sources, err := n.client.Sources(n.t.Context(), "dead", "", 2); err != nil || len(sources) != 1 {
					t.Errorf("the sources are %q with error %v, want q", sources, err)
				}
			})
		})
	}
}
