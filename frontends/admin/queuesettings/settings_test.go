package queuesettings

import (
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

// TestEverySettingIsMapped fails if configs.Queue or settings.QueueConfig has a setting that the other lacks.
func TestEverySettingIsMapped(t *testing.T) {
	samples := map[string]string{
		"bool": "true", "integer": "3", "number": "1.5", "duration": `"7m"`, "size": `"4GiB"`,
		"string": `"x"`, "list": `["x"]`, "map": `{"a.b":"c"}`, "shards": "[2,0]",
	}
	want := Settings{}
	for _, f := range configs.QueueFields() {
		sample := samples[f.Kind]
		if f.Key == "delivery_rate" {
			sample = `"50/s"`
		}
		value, err := decodeValue(f, []byte(sample))
		if err != nil {
			t.Fatalf("decode a sample value for %s: %v", f.Key, err)
		}
		want[f.Key] = value
		if f.OneOf != nil {
			want[f.Key] = f.OneOf[len(f.OneOf)-1]
		}
	}
	want["fifo"] = false // a priority queue cannot also be FIFO
	c, err := want.NewConfig("q", nil)
	if err != nil {
		t.Fatal(err)
	}
	b, err := Of(c).MarshalJSON()
	if err != nil {
		t.Fatal(err)
	}
	got, err := ParseRequest(b)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("round trip: error %v, settings (-want +got):\n%s", err, diff)
	}
	c.Redelivery.ClientTarget = "x"                      // set by frontends
	c.AutoCreated = true                                 // set by frontends
	c.ForDeadLetters, c.PausedAt = true, 1               // set by the engine
	c.DiscardIdle, c.OrphanExpiry, c.Charge = true, 1, 1 // set by frontends
	for _, part := range []any{c, c.Redelivery, c.Forwarding} {
		for field, value := range reflect.ValueOf(part).Fields() {
			if value.IsZero() && field.Name != "InOrder" { // only MQTT sessions set InOrder
				t.Errorf("no setting maps to %T.%s", part, field.Name)
			}
		}
	}
}

func TestApplyKeepsInternalFields(t *testing.T) {
	c := settings.QueueConfig{InOrder: true}
	if err := Of(c).Apply(&c, nil); err != nil || !c.InOrder {
		t.Errorf("Apply = %v with InOrder %v, want nil and true", err, c.InOrder)
	}
}

func TestShardsInRequests(t *testing.T) {
	for value, want := range map[string]string{
		`"all"`: `{"shards":"all"}`, `[2,0]`: `{"shards":[0,2]}`, `"2, 1"`: `{"shards":[1,2]}`, `[]`: `{"shards":[]}`, `null`: `{}`,
		`"[2, 1]"`: `{"shards":[1,2]}`, `"[2"`: "an array of shard numbers",
		`4`: "an array of shard numbers", `"every"`: "an array of shard numbers", `["all"]`: "an array of shard numbers",
		`[-1]`: `"-1" is not a shard number`, `[65536]`: "from 0 to 65535", `[1,0,1]`: "shard 1 is listed twice",
	} {
		s, err := ParseRequest([]byte(`{"shards":` + value + `}`))
		got, _ := s.MarshalJSON()
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), want) {
			t.Errorf("shards %s gives %s, want %s", value, got, want)
		}
	}
}

func TestShardsPolicyAppliesOnlyToOrdinaryQueues(t *testing.T) {
	policy := configs.Policy{Match: ">", Queue: configs.Queue{Shards: &configs.ShardSet{All: true}}}
	policies, err := CompilePolicies([]configs.Policy{policy}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		internal bool
		config   settings.QueueConfig
		want     string
	}{
		"standard": {false, settings.DefaultQueueConfig(settings.KindStandard), "policy >"},
		"explicit": {false, settings.QueueConfig{Shards: settings.ShardSet{List: []int{2}}}, "explicit"},
		"internal": {true, settings.DefaultQueueConfig(settings.KindStandard), "default"},
		"memory":   {false, settings.QueueConfig{Kind: settings.KindMemory}, "default"},
	} {
		policies.Apply(settings.PolicyTarget{Name: name, Internal: tt.internal}, &tt.config)
		if got := Origins(tt.config)["shards"]; got != tt.want || tt.config.Shards.All != (got == "policy >") {
			t.Errorf("%s queue: shards = %+v from %q, want from %q", name, tt.config.Shards, got, tt.want)
		}
	}
	policy.ApplyTo = []string{"topics"}
	if _, err := CompilePolicies([]configs.Policy{policy}, nil); err == nil {
		t.Error("a policy for topics can set shards")
	}
}
