package node_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// sampleValues returns JSON values for a queue setting, both inside and outside its range.
func sampleValues(f configs.Field) []string {
	if f.OneOf != nil {
		var quoted []string
		for _, name := range f.OneOf {
			quoted = append(quoted, `"`+name+`"`)
		}
		return quoted
	}
	return map[string][]string{
		"bool":     {"true", "false"},
		"integer":  {"-1", "0", "3", "1001", "120001", `"unlimited"`},
		"number":   {"0", "0.5", "1.5", "1001"},
		"duration": {`"-1s"`, `"0s"`, `"1m0.5s"`, `"1h"`, `"61m"`, `"12h"`, `"13h"`, `"365d"`, `"366d"`, `"3651d"`, `"unlimited"`},
		"size":     {"-1", "0", "100", `"2MiB"`, `"unlimited"`},
		"string":   {`"target"`},
		"list":     {`["target"]`, "[]"},
		"map":      {`{"KmsMasterKeyId":"k"}`, `{"":"x"}`, "{}"},
		"shards":   {`"all"`, "[0]", "[]"},
	}[f.Kind]
}

// TestWritingSettingsBackChangesNothing also checks that the file and the API accept the same values.
func TestWritingSettingsBackChangesNothing(t *testing.T) {
	tier.Integration(t)
	for name, policies := range map[string]string{
		"defaults": "[]",
		"policy": `[{match: "q*", prefetch: 5, retention: 30d, delay: 1500ms, max_messages: 9, content_dedup: true, shards: all, tags: {a: b},
			dead_letter: {queue: "dead-{queue}", max_receives: 2}, sqs_attributes: {RedriveAllowPolicy: '{"redrivePermission":"allowAll"}'}}]`,
	} {
		t.Run(name, func(t *testing.T) {
			n := run(t, broker.Set("queues", "{target: {}}"), broker.Set("policies", policies))
			for _, suffix := range []string{"", ".fifo"} {
				attributes := map[string]string{"DelaySeconds": "0"}
				if suffix != "" {
					attributes["FifoQueue"] = "true"
				}
				_, err := sqsClient(n).CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: new("q" + suffix), Attributes: attributes})
				noError(t, err)
				checkWriteBack(t, n, "q"+suffix)
				for i, f := range configs.QueueFields() {
					if len(sampleValues(f)) == 0 {
						t.Fatal("no sample values for", f.Key)
					}
					for j, value := range sampleValues(f) {
						checkSetting(t, n, fmt.Sprintf("q%d-%d%s", i, j, suffix), f.Key, value)
					}
				}
			}
		})
	}
}

func checkSetting(t *testing.T, n *broker.Node, name, key, value string) {
	t.Helper()
	values := map[string]any{key: json.RawMessage(value)}
	if section, member, nested := strings.Cut(key, "."); nested {
		members := map[string]any{}
		if section == "dead_letter" {
			members = map[string]any{"queue": "missing", "max_receives": 4}
		}
		members[member] = json.RawMessage(value)
		values = map[string]any{section: members}
	}
	object, err := json.Marshal(values)
	noError(t, err)
	status, body := callAdmin(t, n, "POST", "/api/v1/queues", fmt.Sprintf(`{"name":%q,"settings":%s}`, name, object))
	c, err := declaring(n, "file-"+name, object)
	if err == nil {
		err = n.Reload(c)
	}
	if (status == 201) != (err == nil) {
		t.Errorf("%s with %s: the API returns %d %.200s, but the file gives the error %v", name, object, status, body, err)
	} else if err == nil {
		checkWriteBack(t, n, name)
	}
}

// declaring returns the node's configuration with only the queue "target" and the given one.
func declaring(n *broker.Node, name string, object []byte) (configs.Config, error) {
	c := n.Config()
	c.Queues = nil
	err := c.Set("queues", fmt.Sprintf("{target: {}, %s: %s}", name, object))
	return c, err
}

// checkWriteBack writes a queue's settings back in every way. It compares the origins too, because a value that became
// explicit would no longer follow the policies.
func checkWriteBack(t *testing.T, n *broker.Node, name string) {
	t.Helper()
	state := func(name string) []any {
		q := getAdmin[adminapi.Queue](t, n, "queues/"+name)
		stored, err := n.Client().Queue(t.Context(), name)
		noError(t, err)
		return []any{q.Settings, q.Effective, queuesettings.Origins(stored.Config), stored.Config.PrefetchLimit()}
	}
	want := state(name)
	_, response := callAdmin(t, n, "GET", adminapi.Spec(adminapi.GetQueue).At(name).URL(), "")
	var read struct{ Settings json.RawMessage }
	noError(t, json.Unmarshal([]byte(response), &read))
	unchanged := func(how, name string) {
		t.Helper()
		if diff := cmp.Diff(want, state(name)); diff != "" {
			t.Fatalf("%s of %s with %s (-before +after):\n%s", how, name, read.Settings, diff)
		}
	}

	if status, body := callAdmin(t, n, "PATCH", adminapi.Spec(adminapi.UpdateQueue).At(name).URL(), string(read.Settings)); status != 200 {
		t.Fatalf("PATCH %s: %s", read.Settings, body)
	}
	unchanged("PATCH", name)

	if status, body := callAdmin(t, n, "POST", "/api/v1/queues", strings.Replace(response, name, "q"+name, 1)); status != 201 {
		t.Fatalf("POST %s: %s", response, body)
	}
	unchanged("POST", "q"+name)

	client, url := sqsClient(n), new("http://localhost/000000000000/"+name)
	out, err := client.GetQueueAttributes(t.Context(), &sqs.GetQueueAttributesInput{QueueUrl: url, AttributeNames: []types.QueueAttributeName{"All"}})
	noError(t, err)
	maps.DeleteFunc(out.Attributes, func(name, _ string) bool { // SQS refuses read-only attributes
		return name == "QueueArn" || strings.HasPrefix(name, "Approximate") || strings.HasSuffix(name, "Timestamp")
	})
	_, err = client.SetQueueAttributes(t.Context(), &sqs.SetQueueAttributesInput{QueueUrl: url, Attributes: out.Attributes})
	noError(t, err)
	unchanged("SetQueueAttributes", name)

	c, err := declaring(n, name, read.Settings)
	noError(t, err)
	noError(t, n.Reload(c))
	unchanged("reload", name)
}

func TestDeclaredQueueCanInheritItsDeadLetterQueue(t *testing.T) {
	n := run(t, broker.Set("queues", "{a: {dead_letter: {max_receives: 1}}}"), broker.Set("policies", "[{match: a, dead_letter: {queue: d, max_receives: 5}}]"))
	wantSetting(t, n, "a", "dead_letter.queue", "d policy a")
	wantError(t, reloadPolicies(t, n, "[{match: b, dead_letter: {queue: d, max_receives: 5}}]"), "queues.a.dead_letter.max_receives: requires")
}

func TestDeadLetterQueueOfTheAPIIsCreatedOnDemand(t *testing.T) {
	n := run(t)
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"q","settings":{"visibility_timeout":"0s","dead_letter":{"queue":"dead","max_receives":1}}}`)
	callAdmin(t, n, "POST", adminapi.Spec(adminapi.SendMessages).At("q").URL(), `{"messages":[{"body":"a"}]}`)
	for range 2 {
		_, err := sqsClient(n).ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: new("http://localhost/000000000000/q")})
		noError(t, err)
	}
	out, err := sqsClient(n).ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: new("http://localhost/000000000000/dead"), WaitTimeSeconds: 20})
	noError(t, err)
	if len(out.Messages) != 1 {
		t.Errorf("got %d dead letters, want 1", len(out.Messages))
	}
}
