package mqtt

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
)

// sessionPolicies returns policies that limit the memory buffers and the stored queues of all sessions.
func sessionPolicies(t *testing.T, buffer, stored configs.Queue) settings.Policies {
	t.Helper()
	policies, err := queuesettings.CompilePolicies([]configs.Policy{
		{Match: ">", ApplyTo: []string{"non-durable"}, Queue: buffer},
		{Match: ">", ApplyTo: []string{"durable"}, Queue: stored},
	}, nil)
	must(t, err)
	return policies
}

// A policy replaces the limits that a session's queue was created with.
func TestConfiguredLimitsApplyToExistingSessions(t *testing.T) {
	for setting, want := range map[string]error{"drop-oldest": nil, "reject": core.ErrQueueFull} {
		p := New()
		e := frontendtest.NewEngine(t, func(o *core.Options) {
			o.Policies = sessionPolicies(t, configs.Queue{}, configs.Queue{MaxMessages: new(int64(1)), Overflow: setting})
			o.QueueDefaults, o.ReservedQueuePrefixes = p.QueueDefaults, p.ReservedQueuePrefixes()
		})
		client := plugins.BrokerFor(p, e).Client(core.Principal{Name: "ann"})
		_, _, err := client.Declare(t.Context(), "mqtt/a", sessionQueueConfig(), core.Binding{Filter: "t"})
		must(t, err)
		got, err := client.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: make([]core.Message, 2)}, nil)
		if !errors.Is(err, want) || err == nil && got[1].Matched != 1 {
			t.Errorf("%s: publishing two messages returned %+v, error %v; want error %v", setting, got, err, want)
		}
	}
}
