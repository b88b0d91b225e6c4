package stomp

import (
	"testing"

	"github.com/leasemq/broker/core"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestDurableSubscriptionOfAnOlderVersionIsBounded(t *testing.T) {
	client := frontendtest.NewEngine(t, frontendtest.WithPlugins(New()), func(o *core.Options) {
		o.QueueDefaults = New().QueueDefaults
	}).Client(core.Principal{Broker: true})
	for name, c := range map[string]struct {
		stored core.QueueConfig
		want   int64
	}{
		"dsub/c/unlimited": {core.QueueConfig{}, dest.DurableMessages},
		"dsub/c/limited":   {core.QueueConfig{MaxMessages: 5}, 5},
		// This queue drops its oldest messages when full. Giving it a default limit could discard messages, so it must
		// stay unlimited.
		"dsub/c/dropping": {core.QueueConfig{Overflow: core.OverflowDropOldest}, 0},
		"ordinary":        {core.QueueConfig{}, 0},
	} {
		q, _, err := client.Declare(t.Context(), name, c.stored)
		if err != nil || q.Config.MaxMessages != c.want || q.Config.Overflow != c.stored.Overflow {
			t.Errorf("%s: config = %+v, %v; want a limit of %d and an unchanged overflow policy", name, q.Config, err, c.want)
		}
	}
}
