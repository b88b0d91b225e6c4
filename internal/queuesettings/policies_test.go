package queuesettings

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
)

func TestEverySettingHasAnOrigin(t *testing.T) {
	origins := Origins(core.DefaultQueueConfig(core.KindStandard))
	for _, f := range configs.QueueFields() {
		if origins[f.Key] != "default" {
			t.Errorf("origin of %s = %q, want default", f.Key, origins[f.Key])
		}
	}
}

func TestOldQueuesKeepValuesThatDifferFromTheDefault(t *testing.T) {
	settings := configs.Queue{Retention: new(time.Hour), VisibilityTimeout: new(time.Minute), CopyTo: []string{"q", "audit"}}
	policies, err := CompilePolicies([]configs.Policy{{Match: ">", Queue: settings}}, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := core.QueueConfig{VisibilityTimeout: 30 * time.Second}
	policies.Apply(core.PolicyTarget{Name: "q"}, &c)
	if got, want := fmt.Sprint(c.Retention, c.VisibilityTimeout, c.Routes.CopyTo), "0s 1m0s [audit]"; got != want {
		t.Errorf("retention, visibility timeout and copy_to = %s, want %s", got, want)
	}
}
