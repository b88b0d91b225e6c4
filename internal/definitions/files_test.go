package definitions

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// A step is "apply=VALUE", "force=VALUE" or "api=VALUE". An empty value is a removal. The seed is 1.
func TestApplyingFiles(t *testing.T) {
	for _, test := range []struct {
		steps, want string
		conflict    bool // of the last step
	}{
		{"apply=2", "2", false},
		{"apply=", "", false},
		{"apply= apply=1", "1", false},
		{"api=2 apply=1", "2", true},
		{"api=2 apply=3", "2", true},
		{"api=2 api=3 apply=", "3", true},
		{"api= apply=1", "", true},
		{"api= api=2 apply=", "2", true},
		{"api=2 force=1 apply=3", "3", false},
		{"api=2 force= apply=", "", false},
		{"api= force=1", "1", true},
		{"api=2 apply=2 apply=3", "3", false},
		{"api= apply= apply=3", "3", false},
		{"apply= api=2 force=", "2", false},
		{"apply= api=2 apply=3", "2", true},
		{"apply= api=2 apply=2 apply=", "", false},
	} {
		for _, kind := range []Kind{KindUser, KindAccessKey, KindRole, KindPolicy} {
			t.Run(fmt.Sprint(kind, " ", test.steps), func(t *testing.T) {
				c, key := newTestCluster(t), Key{kind, "ann"}
				a := c.add(Cluster{Node: "a"}, content{key: "1"})
				var conflicts []Key
				for step := range strings.FieldsSeq(test.steps) {
					if how, value, _ := strings.Cut(step, "="); how == "api" {
						set(t, a.Store, key, value)
					} else {
						conflicts = c.apply(content{}.with(key, value), how == "force")
					}
					a.restart()
				}
				a.expect(key, test.want)
				if slices.Contains(conflicts, key) != test.conflict || !a.Enforced(kind) {
					t.Errorf("conflicts: %v; enforced: %t", conflicts, a.Enforced(kind))
				}
			})
		}
	}
}

// A broker whose own settings have no users must not remove those that an operator applies from elsewhere.
func TestOwnFilesWithoutCredentialsKeepAppliedEntries(t *testing.T) {
	c, ann := newTestCluster(t), Key{KindUser, "ann"}
	a := c.add(Cluster{Node: "a"}, content{})
	c.apply(content{ann: "1"}, false)
	a.SetFiles(Files{})
	if plan := a.PlanOwnFiles(); len(plan.Ops) > 0 {
		t.Errorf("without users in the settings, the plan is %v, want none", plan.Ops)
	}
	for _, kind := range []Kind{KindUser, KindAccessKey, KindRole} {
		a.SetFiles(Files{kind: {}})
		if plan := a.PlanOwnFiles(); len(plan.Ops) != 1 {
			t.Errorf("with settings for the kind %s, the plan is %v, want the removal", kind, plan.Ops)
		}
	}
}

func TestPoliciesAndQuotasOfOwnFilesChangeOnlyAsPending(t *testing.T) {
	for _, kind := range []Kind{KindPolicy, KindQuota} {
		c := newTestCluster(t)
		a := c.add(Cluster{Node: "a"}, content{Key{kind, "own"}: "1"})
		c.apply(content{Key{kind, "own"}: "1", Key{kind, "applied"}: "1"}, false)
		a.SetFiles(Files{kind: {}})
		if plan := a.PlanOwnFiles(); len(plan.Ops) > 0 {
			t.Errorf("for the kind %s, the plan is %v, want none", kind, plan.Ops)
		}
		pending := a.Pending(Files{})
		if len(pending) != 1 || pending[0].Name != "own" || !pending[0].Removed() {
			t.Fatalf("without a section for the kind %s, %v is pending, want the removal of the own entry", kind, pending)
		}
		must(t, a.ApplyPending(t.Context(), Files{}, pending))
		if left := a.List(kind); len(left) != 1 || left[0].Name != "applied" {
			t.Errorf("the entries of the kind %s are %v, want the one from other files", kind, left)
		}
	}
}

func TestOnlyTheFirstPrimarySeeds(t *testing.T) {
	c, ann := newTestCluster(t), Key{KindUser, "ann"}
	a := c.add(Cluster{Node: "a"}, nil)
	before := maps.Clone(c.storage)
	b := c.add(Cluster{Node: "b"}, content{ann: "1"})
	witness := c.add(Cluster{Node: "w", Witness: true}, b.content)
	a.load(b.content)
	b.promote()
	b.restart()
	if b.Enforced(KindUser) || !reflect.DeepEqual(before, c.storage) {
		t.Error("files have changed the definitions")
	}
	if got := fmt.Sprint(a.Problems()); !strings.Contains(got, `user "ann"`) || !strings.Contains(got, "broker definitions apply") {
		t.Errorf("problems: %s", got)
	}
	c.apply(b.content, false)
	a.sync()
	if got := slices.Concat(a.Problems(), b.Problems(), witness.Problems()); len(got) > 0 {
		t.Errorf("problems after applying the files: %v", got)
	}
}

func TestFilesKeepDisabledUsersAndThePermissionsOfAnAbsentACL(t *testing.T) {
	c, rules, disabled := newTestCluster(t), Key{KindPermission, "user:ann"}, Key{KindDisabled, "ann"}
	a := c.add(Cluster{Node: "a"}, content{rules: "1"})
	set(t, a.Store, disabled, "yes")
	c.apply(content{{KindUser, "ann"}: "1"}, true)
	a.expect(rules, "1")
	a.expect(disabled, "yes")
}

func TestAFileWithoutEntriesTurnsOnItsCheck(t *testing.T) {
	a := newTestCluster(t).add(Cluster{Node: "a"}, nil)
	plan, err := a.PlanFiles(Files{KindPermission: {}}, false)
	must(t, err)
	_, err = a.ApplyFiles(t.Context(), "root", plan)
	must(t, err)
	a.restart()
	if !a.Enforced(KindPermission) || a.Enforced(KindUser) {
		t.Errorf("the plan %+v must turn on only the ACL", plan)
	}
}

func TestAPlanDoesNotUndoALaterRevocation(t *testing.T) {
	ann := Key{KindUser, "ann"}
	a := newTestCluster(t).add(Cluster{Node: "a"}, content{ann: "1"})
	plan, err := a.PlanFiles(content{ann: "2"}.files("users"), false)
	must(t, err)
	set(t, a.Store, ann, "")
	if _, err := a.ApplyFiles(t.Context(), "root", plan); !errors.Is(err, ErrChanged) {
		t.Errorf("got %v, want ErrChanged", err)
	}
	a.expect(ann, "")
}

func TestStoredRecordsWithAHistoryEqualTheirFiles(t *testing.T) {
	c, key := newTestCluster(t), Key{KindPermission, "group:ops"}
	c.storage["seeded/permission"] = []byte(`{"kind":"seeded","name":"permission","version":1}`)
	c.storage[key.storedName()] = []byte(`{"kind":"permission","name":"group:ops","value":{"members":["ann"],"rules":["queue all *"]},` +
		`"source":{"file":"acl","node":"a"},"version":1,"history":[{"version":1,"print":"ZDNn0yGq7eYu"}]}`)
	a := c.add(Cluster{Node: "a"}, nil)
	value := Encode(Permission{Rules: []string{"queue all *"}, Members: []string{"ann"}})
	if got := a.Differences(Files{KindPermission: {{Key: key, Value: value}}}); len(got) > 0 || a.Count(KindPermission) != 1 {
		t.Errorf("got %d permissions and the differences %v", a.Count(KindPermission), got)
	}
}

func TestAPolicyKeepsItsPlaceWhenTheAPIChangesIt(t *testing.T) {
	a := newTestCluster(t).add(Cluster{Node: "a"}, content{{KindPolicy, "special"}: "1", {KindPolicy, "general"}: "1"})
	_, err := a.Apply(t.Context(), "root",
		Put(KindPolicyOrder, "special", PolicyOrder{Before: "general"}), Put(KindPolicyOrder, "general", PolicyOrder{After: "special"}))
	must(t, err)
	set(t, a.Store, Key{KindPolicy, "general"}, "2")
	if first := a.Policies()[0].Name; first != "special" {
		t.Errorf("the first policy is %s", first)
	}
}

func TestRandomFailoversWithOutdatedFilesUndoNothing(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random, c := rand.New(rand.NewPCG(seed, 0)), newTestCluster(t)
	keys := []Key{{KindUser, "ann"}, {KindAccessKey, "AK"}, {KindRole, "ann"}, {KindPolicy, "jobs"}}
	want := content{keys[0]: "1", keys[1]: "1"}
	versions := []content{want}
	nodes := []*testNode{c.add(Cluster{Node: "a"}, want), c.add(Cluster{Node: "b"}, want), c.add(Cluster{Node: "c"}, want)}
	for range 2000 {
		n, key := nodes[random.IntN(len(nodes))], keys[random.IntN(len(keys))]
		switch random.IntN(6) {
		case 0:
			want = want.with(key, []string{"", "1", "2"}[random.IntN(3)])
			versions = append(versions, want)
			c.apply(want, true)
		case 1:
			want = want.with(key, "")
			set(t, c.writer.Store, key, "")
		case 2:
			n.load(versions[random.IntN(len(versions))])
		case 3:
			n.restart()
		case 4:
			n.promote()
		default:
			n.cutOff = !n.cutOff
		}
		for _, key := range keys {
			c.writer.expect(key, want[key])
		}
	}
}
