package node_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/sns"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
)

// A line is one thing that a configuration file can say. Lines with the same owner belong to one YAML object.
type line struct{ section, owner, key string }

// modelFile maps the lines of a configuration file to their values.
type modelFile map[line]string

// possibleLines returns the lines from which random files are made, each with its possible values. None discards a message.
func possibleLines(withPolicies bool) map[line][]string {
	lines := map[line][]string{}
	for _, q := range []string{"a", "b", "c"} {
		for key, values := range map[string][]string{
			"retention": {"1h", "2h"}, "visibility_timeout": {"5s", "30s"}, "max_messages": {"1000", "unlimited"},
			"dead_letter":    {"{queue: dead, max_receives: 3}", `{queue: "{queue}-dead", max_receives: 4, expired: true}`},
			"tags":           {"{team: x}", "{team: z, cost: low}", "{cost: high}"},
			"sqs_attributes": {"{KmsMasterKeyId: k}"}, "history": {"1h"}, "delivery_rate": {"50/s"},
		} {
			lines[line{"queues", q, key}] = values
		}
		for _, filter := range []string{"hr/#", "hr/public/#"} {
			lines[line{"topics.bindings", q, filter}] = []string{"", "n = 1"}
		}
		lines[line{"sns.topics", "news", q}] = []string{"raw: true", `raw: true, filter_policy: '{"k": ["v"]}'`}
	}
	lines[line{"queues", "a", "copy_to"}] = []string{"[copies]"}
	lines[line{"sns.topics", "other", "a"}] = []string{"raw: true"}
	lines[line{"sns.topics", "other", "tags"}] = []string{"{team: x}", "{cost: low}"}
	lines[line{"sns.topics", "news", "attributes"}] = []string{"{DisplayName: d}"}
	if withPolicies {
		for _, match := range []string{"a", "b", ">"} {
			lines[line{"policies", match, "receive_wait"}] = []string{"1s", "2s"}
			lines[line{"policies", match, "visibility_timeout"}] = []string{"7s"}
		}
		lines[line{"quotas.users", "ann", "queues"}] = []string{"5", "6"}
		lines[line{"quotas.users", "bob", "connections"}] = []string{"5"}
	}
	return lines
}

// The queues vault.1 and vault.2 hold messages that the policy for vault.* would discard without the other two lines.
var (
	vaultLimit     = line{"policies", "vault.*", "overflow"}
	vaultProtected = []line{{"queues", "vault.1", "max_messages"}, {"policies", "vault.2", "max_messages"}}
)

func (f modelFile) protectVaults() {
	f[vaultLimit] = "drop-oldest, max_messages: 1"
	for _, l := range vaultProtected {
		f[l] = "1000"
	}
}

func sortedLines[V any](lines map[line]V) []line {
	return slices.SortedFunc(maps.Keys(lines), func(a, b line) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
}

// settings returns the YAML of each section.
func (f modelFile) settings() map[string]string {
	fields := map[string]map[string][]string{"queues": {}, "policies": {}, "quotas.users": {}, "sns.topics": {}}
	subscriptions := map[string][]string{}
	var bindings []string
	for _, l := range sortedLines(f) {
		switch value := f[l]; {
		case l.section == "topics.bindings":
			bindings = append(bindings, fmt.Sprintf("{queue: %s, filter: %q, selector: %q}", l.owner, l.key, value))
			fields["queues"][l.owner] = append(fields["queues"][l.owner], nil...)
		case l.section == "sns.topics" && len(l.key) == 1:
			subscriptions[l.owner] = append(subscriptions[l.owner], fmt.Sprintf("{queue: %s, %s}", l.key, value))
			fields[l.section][l.owner] = append(fields[l.section][l.owner], nil...)
		default:
			fields[l.section][l.owner] = append(fields[l.section][l.owner], l.key+": "+value)
		}
		if l.key == "copy_to" {
			fields["queues"]["copies"] = nil
		}
	}
	for topic, list := range subscriptions {
		fields["sns.topics"][topic] = append(fields["sns.topics"][topic], "subscriptions: ["+strings.Join(list, ", ")+"]")
	}
	objects := func(section, format string) string {
		var items []string
		for _, owner := range slices.Backward(slices.Sorted(maps.Keys(fields[section]))) { // specific policies first
			items = append(items, fmt.Sprintf(format, owner, strings.Join(fields[section][owner], ", ")))
		}
		return strings.ReplaceAll(strings.Join(items, ", "), ", }", "}")
	}
	return map[string]string{
		"queues":          "{" + objects("queues", "%q: {%s}") + "}",
		"topics.bindings": "[" + strings.Join(bindings, ", ") + "]",
		"policies":        "[" + objects("policies", "{match: %q, %s}") + "]",
		"quotas.users":    "[" + objects("quotas.users", "{name: %q, %s}") + "]",
		"sns.topics":      "[" + objects("sns.topics", "{name: %q, %s}") + "]",
	}
}

func (f modelFile) option() broker.Option {
	settings := f.settings()
	return func(o *internal.Options) {
		for key, value := range settings {
			broker.Set(key, value)(o)
		}
	}
}

func (f modelFile) reload(t *testing.T, n *broker.Node, confirmed bool) adminapi.Reloaded {
	t.Helper()
	var pairs []string
	for key, value := range f.settings() {
		pairs = append(pairs, key, value)
	}
	load := loaderOf(t, n, pairs...)
	plan, err := (*internal.Node)(n).PlanReload(load)
	noError(t, err)
	result, err := (*internal.Node)(n).ReloadFrom(load, confirmed)
	noError(t, err)
	for _, change := range plan.Result.QueueChanges {
		removal := strings.Replace(change, "would be removed", "removed", 1)
		if confirmed && removal != change && !slices.Contains(result.QueueChanges, removal) {
			t.Errorf("the dry run said %q, but the reload did %q", change, result.QueueChanges)
		}
	}
	return result
}

// edit adds, changes or removes a few lines, and sometimes a whole section.
func (f modelFile) edit(r *rand.Rand, possible map[line][]string) {
	lines := sortedLines(possible)
	for range 1 + r.IntN(8) {
		l := lines[r.IntN(len(lines))]
		if _, has := f[l]; has && r.IntN(3) > 0 {
			delete(f, l)
		} else {
			f[l] = possible[l][r.IntN(len(possible[l]))]
		}
	}
	switch r.IntN(8) {
	case 0:
		section := lines[r.IntN(len(lines))].section
		maps.DeleteFunc(f, func(l line, _ string) bool { return l.section == section })
	case 1, 2:
		delete(f, vaultProtected[r.IntN(len(vaultProtected))])
	}
}

// bindingModel predicts the bindings, each of which is either declared or left over.
type bindingModel map[string]bool

func (m bindingModel) apply(f modelFile, confirmed, doubtful bool) {
	listed := map[string]bool{}
	for l := range f {
		if l.section == "topics.bindings" {
			listed[l.key+" "+l.owner] = true
		}
	}
	for name, leftOver := range m {
		m[name] = true
		if mayBeAccident := leftOver || doubtful || len(listed) == 0; confirmed || !mayBeAccident {
			delete(m, name)
		}
	}
	for name := range listed {
		m[name] = false
	}
}

func (m bindingModel) check(t *testing.T, n *broker.Node) {
	t.Helper()
	if got, want := slices.Sorted(slices.Values(bindingsOf(t, n))), slices.Sorted(maps.Keys(m)); !slices.Equal(got, want) {
		t.Fatalf("bindings = %q, want %q", got, want)
	}
}

// behavior describes everything that the lines of a modelFile can affect.
func behavior(t *testing.T, n *broker.Node) (facts []string) {
	t.Helper()
	for _, name := range []string{"a", "b", "c"} {
		callAdmin(t, n, "POST", "/api/v1/queues", `{"name": "`+name+`"}`) // undoing deletes no queue
		q := getAdmin[adminapi.Queue](t, n, "queues/"+name)
		for key, value := range q.Effective {
			facts = append(facts, fmt.Sprintf("queue %s: %s is %v from %s", name, key, value, q.Origins[key]))
		}
	}
	bindings, err := n.Client().Bindings(t.Context(), "", "", 100)
	noError(t, err)
	for _, b := range bindings {
		facts = append(facts, fmt.Sprintf("binding %s %s %q", b.Queue, b.Filter, b.Options.Selector))
	}
	for i, p := range getAdmin[adminapi.PolicyList](t, n, "policies").Policies {
		facts = append(facts, fmt.Sprint("policy ", i, p.Match, p.Settings))
	}
	for _, q := range getAdmin[adminapi.QuotaList](t, n, "quotas").Quotas {
		_, text := callAdmin(t, n, "GET", "/api/v1/quotas/"+q.Name, "")
		facts = append(facts, "quota "+text)
	}
	for _, topic := range getAdmin[sns.TopicList](t, n, "plugins/sns/topics").Topics {
		for _, s := range topic.Subscriptions {
			facts = append(facts, fmt.Sprint("subscription ", topic.Name, s.Endpoint, s.State, s.Raw, s.FilterPolicy))
		}
		attributes := postAWS(t, n, 200, "/?Version=2010-03-31&Action=GetTopicAttributes&TopicArn="+topic.ARN, "")
		tags := postAWS(t, n, 200, "/?Version=2010-03-31&Action=ListTagsForResource&ResourceArn="+topic.ARN, "")
		for _, text := range []string{"<value>d</value>", "<Key>team</Key>", "<Key>cost</Key>"} {
			if strings.Contains(attributes+tags, text) {
				facts = append(facts, "topic "+topic.Name+" has "+text)
			}
		}
	}
	slices.Sort(facts)
	return facts
}

func wantLikeNew(t *testing.T, n *broker.Node, f modelFile) {
	t.Helper()
	got := behavior(t, n)
	want := behavior(t, run(t, f.option()))
	for _, fact := range got {
		if !slices.Contains(want, fact) {
			t.Errorf("only the old broker: %s", fact)
		}
	}
	for _, fact := range want {
		if !slices.Contains(got, fact) {
			t.Errorf("only a new broker: %s", fact)
		}
	}
	awaitHealth(t, n, "configuration: in effect")
}

// messageLedger counts the messages that were confirmed for each queue.
type messageLedger map[string]int64

func (m messageLedger) send(t *testing.T, n *broker.Node, queues ...string) {
	t.Helper()
	for _, name := range queues {
		if _, err := n.Client().Publish(t.Context(), name, []core.Message{{Body: []byte("m")}}, nil); err == nil {
			m[name]++
		}
	}
}

func (m messageLedger) check(t *testing.T, n *broker.Node) {
	t.Helper()
	for name, sent := range m {
		if stats, err := n.Client().Stats(t.Context(), name); err != nil || stats.Messages != sent {
			t.Fatalf("queue %s has %d messages (error %v), want %d", name, stats.Messages, err, sent)
		}
	}
}

func TestEditedBrokerBehavesLikeANewOne(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			editStandalone(t, rand.New(rand.NewPCG(seed, 0)))
		})
	}
}

func editStandalone(t *testing.T, r *rand.Rand) {
	possible := possibleLines(true)
	dir := t.TempDir()
	file := modelFile{}
	file.protectVaults()
	n := run(t, broker.Data(dir), file.option())
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name": "vault.2"}`)
	bindings := bindingModel{}
	sent := messageLedger{}
	for step := range 30 {
		sent.send(t, n, "a", "b", "c", "vault.1", "vault.1", "vault.2", "vault.2")
		file.edit(r, possible)
		action := []string{"signal", "signal", "signal", "confirm", "restart", "restart", "no file", "restore"}[r.IntN(8)]
		applied := file
		if action == "confirm" {
			file.protectVaults()
		}
		t.Logf("step %d: %s with %v", step, action, file.settings())
		switch action {
		case "signal", "confirm":
			file.reload(t, n, action == "confirm")
		case "no file":
			applied = modelFile{}
			fallthrough
		case "restart":
			noError(t, n.Close())
			n = run(t, broker.Data(dir), applied.option())
		case "restore":
			backup := download(t, n)
			noError(t, n.Close())
			dir = t.TempDir()
			noError(t, restoreTo(dir, "").FromArchive(t.Context(), bytes.NewReader(backup)))
			n = run(t, broker.Data(dir), file.option())
		}
		bindings.apply(applied, action == "confirm", action == "restore")
		bindings.check(t, n)
		sent.check(t, n)
	}
	file.protectVaults()
	if result := file.reload(t, n, true); result.Errors != nil {
		t.Errorf("the last reload reported %q", result.Errors)
	}
	wantLikeNew(t, n, file)
	sent.check(t, n)
}

func TestEditedClusterBehavesLikeANewBroker(t *testing.T) {
	tier.Integration(t)
	const seed = 1
	t.Log("seed", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	possible := possibleLines(false)
	file := modelFile{}
	for range 5 {
		file.edit(r, possible)
	}
	current := func(o *internal.Options) { file.option()(o) }
	c := startSteadyCluster(t, current, current, broker.WithFrontends())
	bindings := bindingModel{}
	bindings.apply(file, false, false)
	sent := messageLedger{}
	for step := range 8 {
		primary := c.primary()
		c.awaitHealthy()
		sent.send(t, c.nodes[primary], "a", "b", "c")
		file.edit(r, possible)
		t.Logf("step %d with %v", step, file.settings())
		confirmed := r.IntN(4) == 0
		file.reload(t, c.nodes[1-primary], confirmed)
		if step%2 == 0 {
			file.reload(t, c.nodes[primary], confirmed)
		} else { // the standby applies the edit when it takes over
			confirmed = false
			c.stop(primary)
			c.primary()
			c.start(primary)
		}
		bindings.apply(file, confirmed, false)
		bindings.check(t, c.nodes[c.primary()])
		sent.check(t, c.nodes[c.primary()])
	}
	n := c.nodes[c.primary()]
	file.reload(t, n, true)
	wantLikeNew(t, n, file)
	sent.check(t, n)
}
