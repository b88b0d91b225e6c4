package queuesettings

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

func TestEverySettingHasAnOrigin(t *testing.T) {
	origins := Origins(settings.DefaultQueueConfig(settings.KindStandard))
	for _, f := range configs.QueueFields() {
		if origins[f.Key] != "default" {
			t.Errorf("origin of %s = %q, want default", f.Key, origins[f.Key])
		}
	}
}

func TestQueuesWithoutStoredDefaultsKeepValuesThatDifferFromTheDefault(t *testing.T) {
	changes := configs.Queue{Retention: new(time.Hour), VisibilityTimeout: new(time.Minute), CopyTo: []string{"q", "audit"}}
	policies, err := CompilePolicies([]configs.Policy{{Match: ">", Queue: changes}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := settings.QueueConfig{VisibilityTimeout: 30 * time.Second}
	policies.Apply(settings.PolicyTarget{Name: "q"}, &c)
	if got, want := fmt.Sprint(c.Retention, c.VisibilityTimeout, c.Forwarding.CopyTo), "0s 1m0s [audit]"; got != want {
		t.Errorf("retention, visibility timeout and copy_to = %s, want %s", got, want)
	}
}

func TestPrefixIndexFindsEveryMatchingPolicyInOrder(t *testing.T) {
	var list []configs.Policy
	for _, pattern := range []string{"a.b.>", "*.b", "a", "a.b/+", "a/#", ">", "a.*.c", "ab.>", "/#", "/a/+", "a//#", "a/", "a.>", "a.b.c", "a*", "a.b*", "a/x*", "*c"} {
		list = append(list, configs.Policy{Match: pattern})
	}
	policies, err := CompilePolicies(list, nil)
	if err != nil {
		t.Fatal(err)
	}
	set := policies.(*policySet)
	for _, name := range []string{"a", "ab", "abc", "a.", "a/", "a.b", "a.b.c", "a.b.c.d", "a.b/c", "a.b/x.c", "a/x.b", "a//b", "/a/b", "/", "x.b"} {
		q := &settings.PolicyTarget{Name: name}
		matching := func(list []*policy) (patterns []string) {
			for _, p := range list {
				if p.matches(q, new(settings.QueueConfig)) {
					patterns = append(patterns, p.Match)
				}
			}
			return patterns
		}
		if got, want := matching(set.candidates(q)), matching(set.list); !slices.Equal(got, want) {
			t.Errorf("policies of queue %s = %q, want %q", name, got, want)
		}
	}
}

func TestPolicyForStandardQueuesSkipsFIFOQueues(t *testing.T) {
	policy := configs.Policy{Match: ">", ApplyTo: []string{"standard"}, Queue: configs.Queue{Retention: new(time.Hour)}}
	policies, err := CompilePolicies([]configs.Policy{policy}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for kind, want := range map[settings.QueueKind]bool{settings.KindStandard: true, settings.KindPriority: true, settings.KindFIFO: false} {
		c := settings.DefaultQueueConfig(kind)
		policies.Apply(settings.PolicyTarget{Name: "q"}, &c)
		if (c.Retention == time.Hour) != want {
			t.Errorf("a queue of kind %v has the retention %v; the policy should apply: %t", kind, c.Retention, want)
		}
	}
	policy.FIFO = new(true)
	if _, err := CompilePolicies([]configs.Policy{policy}, nil); err == nil {
		t.Error("a policy for standard queues was allowed to set fifo")
	}
}

// BenchmarkApply applies 100 policies to a queue that matches two of them.
func BenchmarkApply(b *testing.B) {
	var list []configs.Policy
	for i := range 99 {
		p := configs.Policy{Match: fmt.Sprintf("app%d.>", i)}
		p.Delay, p.DeadLetter.Queue, p.DeadLetter.MaxReceives = new(time.Second), "DLQ", new(7)
		list = append(list, p)
	}
	policies, err := CompilePolicies(append(list, configs.Policy{Match: ">", Queue: configs.Queue{Retention: new(time.Hour)}}), nil)
	if err != nil {
		b.Fatal(err)
	}
	var c settings.QueueConfig
	for b.Loop() {
		c = settings.DefaultQueueConfig(settings.KindStandard)
		policies.Apply(settings.PolicyTarget{Name: "app50.q12345"}, &c)
	}
}

func TestSubscriberCanOnlyLowerItsBuffer(t *testing.T) {
	policies, err := CompilePolicies([]configs.Policy{{Match: "t", Queue: configs.Queue{MaxMessages: new(int64(10))}}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for requested, want := range map[int64]int64{5: 5, 50: 10} {
		c := settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: requested}
		c.SetExplicit("max_messages")
		policies.Apply(settings.PolicyTarget{Name: "buffer", Internal: true, Filters: []string{"t"}}, &c)
		if c.MaxMessages != want {
			t.Errorf("a subscriber that asks for %d messages gets %d, want %d", requested, c.MaxMessages, want)
		}
	}
}

func TestTopicFiltersInPolicies(t *testing.T) {
	targets := []settings.PolicyTarget{
		{Name: "a"},
		{Name: "a.b"},
		{Name: "a/b"},
		{Name: "mqtt/one", Internal: true, Filters: []string{"a/b"}},
		{Name: "dsub/all", Internal: true, Filters: []string{"a/#"}},
		{Name: "dsub/top", Internal: true, Filters: []string{"a"}},
	}
	for pattern, want := range map[string]string{
		"#":      "[a a.b a/b mqtt/one dsub/all dsub/top]",
		"a/#":    "[a/b mqtt/one dsub/all dsub/top]",
		"+/+":    "[a/b mqtt/one]",
		"+":      "[dsub/top]",
		"mqtt/+": "[mqtt/one]",
		"a.*":    "[a.b mqtt/one]",
	} {
		policies, err := CompilePolicies([]configs.Policy{{Match: pattern, Queue: configs.Queue{Retention: new(time.Hour)}}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, target := range targets {
			c := settings.UnlimitedQueueConfig(settings.KindStandard)
			policies.Apply(target, &c)
			if c.Retention == time.Hour {
				got = append(got, target.Name)
			}
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s matches %v, want %s", pattern, got, want)
		}
	}
}

func TestStoredNameOfForwardTo(t *testing.T) {
	c := settings.UnlimitedQueueConfig(settings.KindStandard)
	c.Explicit = []string{"move_to"}
	if got := Origins(c)["forward_to"]; got != "explicit" {
		t.Errorf("origin = %s, want explicit", got)
	}
	if err := unset(&c, "forward_to"); err != nil || len(c.Explicit) > 0 {
		t.Errorf("unset = %v, and left %q", err, c.Explicit)
	}
}
