package node

import (
	"bytes"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/definitions"
)

func entriesOfPolicies(matches string) []definitions.Entry {
	var c configs.Config
	for match := range strings.FieldsSeq(matches) {
		c.Policies = append(c.Policies, configs.Policy{Match: match})
	}
	return append(policyEntries(c), policyOrderEntries(c)...)
}

func TestStoredPositionsFromDifferentFilesKeepThePolicyOrder(t *testing.T) {
	const current, outdated = "x new b a", "x b a"
	for edited, want := range map[string]string{
		"top x b a": "top x new b a",
		"b a":       "new b a",
		"x b a end": "x new b a end",
		"x b":       "x new b",
		"x b a b":   "x new b a b~2",
	} {
		before, after := entriesOfPolicies(outdated), entriesOfPolicies(edited)
		state := entriesOfPolicies(current)
		for _, e := range before {
			if !slices.ContainsFunc(after, func(other definitions.Entry) bool { return other.Key == e.Key }) {
				state = append(state, definitions.Entry{Key: e.Key})
			}
		}
		for _, e := range after {
			i := slices.IndexFunc(before, func(other definitions.Entry) bool { return other.Key == e.Key })
			if i >= 0 && bytes.Equal(before[i].Value, e.Value) {
				continue
			}
			if i >= 0 && e.Kind == definitions.KindPolicy {
				t.Errorf("%q counts as an edit of %s", edited, e.Key)
			}
			state = append(state, e)
		}
		var names []string
		for _, e := range definitions.New(definitions.Options{}).Policies(state...) {
			names = append(names, e.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("after the edit to %q, the order is %q, want %q", edited, got, want)
		}
	}
}

func TestPolicyKeepsItsSettingsAsAnEntry(t *testing.T) {
	c := configs.Default()
	err := c.Set("policies", `[{name: p, match: "a.*", apply_to: [queues], fifo: false, delay: 0s, retention: 86400001ms, idle_expiry: unlimited,
 prefetch: 0, max_size: 1073741825, max_messages: unlimited, overflow: drop-oldest, copy_to: [], shards: all, tags: {a: b},
 dead_letter: {queue: d, max_receives: 3, expired: false}, redelivery: {multiplier: 1.1}}, {name: q, match: b, shards: [0, 2], tags: {}}]`)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decodePolicies(policyEntries(c)); err != nil || !reflect.DeepEqual(got, c.Policies) {
		t.Errorf("got %#v, %v; want %#v", got, err, c.Policies)
	}
}

func TestQuotaChangeRecountsOnlyIfNecessary(t *testing.T) {
	var q userQuotas
	set := func(name string, value definitions.Quota) (replaced bool) {
		old := q.policy.Load()
		q.apply([]definitions.Entry{fileEntry(definitions.KindQuota, name, "", value)}, false)
		return q.policy.Load() != old
	}
	want := func(user string, r quota.Resource, limit int64) {
		t.Helper()
		if got := q.policy.Load().Limit(user, r); got != limit {
			t.Errorf("the %s limit of %s is %d, want %d", r, user, got, limit)
		}
	}
	set("*", definitions.Quota{Queues: new(int64(5)), Connections: new(int64(7))})
	if set("ann", definitions.Quota{Queues: new(int64(0)), RetainedSize: new(int64(0))}) {
		t.Error("a limit on queues makes the core count the retained messages")
	}
	want("ann", quota.Queues, 0)
	want("ann", quota.Connections, 7)
	if !set("bob", definitions.Quota{RetainedSize: new(int64(9))}) {
		t.Error("a user's first limit on retained messages does not make the core count them")
	}
	q.apply(nil, true)
	want("ann", quota.RetainedBytes, math.MaxInt64)
	want("bob", quota.RetainedBytes, 9)
	want("bob", quota.Fanout, quota.AutoFanout)
}
