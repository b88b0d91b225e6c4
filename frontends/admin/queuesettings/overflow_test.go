package queuesettings

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

func limit(match, overflow string, applyTo ...string) configs.Policy {
	q := configs.Queue{MaxMessages: new(int64(5)), MaxSize: new(int64(500)), Overflow: overflow}
	return configs.Policy{Match: match, ApplyTo: applyTo, Queue: q}
}

func TestPolicyThatNamesDurableSubscriptionsMustStateOverflow(t *testing.T) {
	for _, c := range []struct {
		policy           configs.Policy
		refused, limited bool
	}{
		{limit(">", ""), false, false},
		{limit("#", "", "all"), false, false},
		{limit("t/#", ""), false, false},
		{limit(">", "close"), false, false},
		{limit(">", "", "queues", "non-durable"), false, false},
		{limit("mqtt/#", "", "non-durable"), false, false},
		{limit("mqtt/~reliable/#", ""), false, false},
		{limit(">", "reject"), false, true},
		{limit(">", "drop-oldest"), false, true},
		{limit("mqtt/#", "reject"), false, true},
		// Earlier releases have stored these, so they still limit.
		{limit("mqtt/#", ""), true, true},
		{limit("mqtt/lamp", "", "all"), true, true},
		{limit(">", "", "durable"), true, true},
		{limit("t/#", "", "topics"), true, true},
		{limit("t/#", "close", "topics"), true, true},
		{limit("share/#", ""), true, false},
		{limit("dsub/#", ""), true, false},
		{configs.Policy{Match: "mqtt/#", Queue: configs.Queue{MaxMessages: new(int64(0))}}, false, false},
	} {
		p := c.policy
		err := CheckOverflow([]configs.Policy{p})
		if (err != nil) != c.refused {
			t.Errorf("%s %v %q: got error %v, want one: %t", p.Match, p.ApplyTo, p.Overflow, err, c.refused)
		}
		policies, err := CompilePolicies([]configs.Policy{p}, nil)
		if err != nil {
			t.Fatal(err)
		}
		session := settings.ImplicitQueueConfig("mqtt/lamp", true)
		policies.Apply(settings.PolicyTarget{Name: "mqtt/lamp", Internal: true, Filters: []string{"t/a"}}, &session)
		if (session.MaxMessages == 5) != c.limited || (session.MaxBytes == 500) != c.limited {
			t.Errorf("%s %v %q: limits are %d and %d", p.Match, p.ApplyTo, p.Overflow, session.MaxMessages, session.MaxBytes)
		}
	}
}

func TestLimitWithAMixedScopeMustBeSplit(t *testing.T) {
	for _, c := range []struct {
		policy configs.Policy
		split  bool
	}{
		{limit(">", "", "queues", "durable"), true},
		{limit(">", "", "durable"), false},
		{limit("mqtt/#", ""), false},
	} {
		err := CheckOverflow([]configs.Policy{c.policy})
		if err == nil || strings.Contains(err.Error(), "split it into two policies") != c.split {
			t.Errorf("%s %v: got error %v, want advice to split: %t", c.policy.Match, c.policy.ApplyTo, err, c.split)
		}
	}
}

func TestGeneralLimitSkipsOnlySubscriptions(t *testing.T) {
	virtual := settings.ImplicitQueueConfig("Consumer.a.VirtualTopic.t", true)
	chosen := virtual.Clone()
	chosen.SetExplicit("overflow")
	buffer := settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: 100, MaxBytes: 1000}
	policies, err := CompilePolicies([]configs.Policy{limit(">", "")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		cfg               settings.QueueConfig
		internal, limited bool
	}{
		"queue":                          {settings.ImplicitQueueConfig("q", false), false, true},
		"non-durable subscription":       {buffer, true, true},
		"durable subscription":           {virtual, true, false},
		"virtual topic":                  {virtual, false, false},
		"virtual topic with an overflow": {chosen, false, true},
	} {
		target := settings.PolicyTarget{Name: "q", Internal: c.internal}
		policies.Apply(target, &c.cfg)
		explained := len(policies.(settings.PolicyExplainer).Skipped(target, &c.cfg))
		if (c.cfg.MaxMessages == 5) != c.limited || (explained == 0) != c.limited {
			t.Errorf("%s: max_messages is %d, with %d explanations", name, c.cfg.MaxMessages, explained)
		}
	}
}

func TestLimitOnASubscriptionMustStateOverflow(t *testing.T) {
	subscription := settings.ImplicitQueueConfig("s", true)
	webhook := settings.UnlimitedQueueConfig(settings.KindStandard)
	webhook.Overflow, webhook.Charge = settings.OverflowDropOldest, settings.ChargeNone
	stored := subscription.Clone() // by an earlier release
	stored.MaxMessages = 5
	stored.SetExplicit("max_messages")
	stated := stored.Clone()
	stated.SetExplicit("overflow")
	for i, c := range []struct {
		cfg     settings.QueueConfig
		change  Settings
		refused bool
	}{
		{subscription, Settings{"max_messages": int64(5)}, true},
		{subscription, Settings{"max_size": int64(5)}, true},
		{webhook, Settings{"max_messages": int64(5)}, true},
		{subscription, Settings{"max_messages": int64(0)}, false},
		{subscription, Settings{"max_messages": int64(5), "overflow": "reject"}, false},
		{subscription, Settings{"max_size": int64(5), "overflow": "drop-oldest"}, false},
		{stored, Settings{"max_messages": int64(5), "prefetch": 1}, false},
		{stored, Settings{"max_messages": int64(4)}, true},
		{stated, Settings{"max_messages": int64(4)}, false},
		{stated, Settings{UnsetKey: []string{"overflow"}}, true},
		{stated, Settings{UnsetKey: []string{"overflow", "max_messages"}}, false},
		{settings.ImplicitQueueConfig("q", false), Settings{"max_messages": int64(5)}, false},
	} {
		err := c.change.Apply(&c.cfg, nil)
		if (err != nil) != c.refused || c.refused && !strings.Contains(err.Error(), overflowRequired) {
			t.Errorf("change %d, %v: got error %v, want one: %t", i, c.change, err, c.refused)
		}
	}
}

func TestStoredLimitShowsDropOldestOnlyIfThatIsTrue(t *testing.T) {
	for i, c := range []struct {
		policies []configs.Policy
		want     bool
	}{
		{[]configs.Policy{limit("mqtt/#", "")}, true},
		{[]configs.Policy{limit(">", "", "durable"), limit(">", "reject", "queues")}, true},
		{[]configs.Policy{limit("mqtt/#", ""), limit("share/#", "reject")}, true},
		{[]configs.Policy{limit("mqtt/#", ""), limit(">", "reject")}, false},
		{[]configs.Policy{limit(">", "", "queues", "durable")}, false},
		{[]configs.Policy{limit(">", "")}, false},
	} {
		if got := DropsImplicitly(c.policies[0], c.policies); got != c.want {
			t.Errorf("case %d: got %t, want %t", i, got, c.want)
		}
	}
}
