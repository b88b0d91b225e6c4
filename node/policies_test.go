package node_test

import (
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/prometheus/procfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/mqtt"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/advisory"
)

func reloadPolicies(t *testing.T, n *broker.Node, policies string) error {
	t.Helper()
	c := n.Config()
	noError(t, c.Set("policies", policies))
	return n.Reload(c)
}

// wantSetting checks a setting's value and origin, such as "5s explicit".
func wantSetting(t *testing.T, n *broker.Node, queue, key, want string) {
	t.Helper()
	q := getAdmin[adminapi.Queue](t, n, "queues/"+url.PathEscape(queue))
	if got := fmt.Sprintf("%v %s", q.Effective[key], q.Origins[key]); got != want {
		t.Errorf("setting %s of queue %s has the value and origin %q, want %q", key, queue, got, want)
	}
}

func TestPolicyPrecedenceAcrossReloadAndRestart(t *testing.T) {
	dir := t.TempDir()
	n := run(t, broker.Data(dir), broker.WithFrontends("stomp"), broker.Set("queues", "{orders.eu: {delay: 0s}}"))
	stompAs(t, n, "ann", "").exchange("SEND\ndestination:/queue/orders.us\nx-message-ttl:60000\nreceipt:r\n\n\x00", "RECEIPT").Close()
	noError(t, reloadPolicies(t, n, `[{match: "orders.*", delay: 1s}, {match: ">", delay: 2s, retention: 1h, max_messages: 1, priority: true}]`))
	wantError(t, reloadPolicies(t, n, `[{match: "a.>.b"}]`), "policies[0].match")
	wantSetting(t, n, "orders.eu", "delay", "0s file")
	wantSetting(t, n, "orders.us", "delay", "1s policy orders.*")
	wantSetting(t, n, "orders.us", "priority", "false default")
	wantSetting(t, n, "orders.us", "retention", "1m0s explicit")
	if _, err := n.Client().Publish(t.Context(), "orders.us", []core.Message{{}}, nil); err == nil {
		t.Error("the queue accepted more messages than its policy allows")
	}
	callAdmin(t, n, "PATCH", "/api/v1/queues/orders.us", `{"unset":["retention"]}`)
	wantSetting(t, n, "orders.us", "retention", "1h0m0s policy >")
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"new"}`)
	noError(t, n.Client().Purge(t.Context(), "orders.us"))
	noError(t, n.Close())

	n = run(t, broker.Data(dir), broker.Set("policies", `[{match: ">", delay: 3s}, {match: ">", apply_to: [auto-created], max_messages: 9}]`))
	wantSetting(t, n, "orders.eu", "delay", "0s explicit")
	wantSetting(t, n, "orders.us", "delay", "3s policy >")
	wantSetting(t, n, "orders.us", "retention", "0s default")
	wantSetting(t, n, "orders.us", "max_messages", "9 policy >")
	wantSetting(t, n, "new", "max_messages", "0 default")
	wantSetting(t, n, "new", "priority", "true policy >")
}

func TestDeliveryRateCanBeSetOverriddenAndUnset(t *testing.T) {
	n := run(t, broker.Set("queues", "{q: {}, free: {delivery_rate: unlimited}}"),
		broker.Set("policies", `[{match: exempt, delivery_rate: unlimited}, {match: ">", delivery_rate: 50/s}]`))
	wantRate := func(queue, want string) {
		t.Helper()
		q, err := n.Client().Queue(t.Context(), queue)
		if err != nil || q.Config.DeliveryRate != want {
			t.Errorf("queue %s has the rate %q (error %v), want %q", queue, q.Config.DeliveryRate, err, want)
		}
	}
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"exempt"}`)
	wantRate("exempt", "")
	wantRate("free", "")
	wantRate("q", "50/s")
	callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"delivery_rate":"1/h"}`)
	wantRate("q", "1/h")
	callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"delivery_rate":"unlimited"}`)
	wantRate("q", "")
	callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"unset":["delivery_rate"]}`)
	wantRate("q", "50/s")

	callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"delivery_rate":"0.5/s"}`)
	wantRate("q", "30/m")
	callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"unset":["delivery_rate"]}`)

	if _, response := callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"delivery_rate":50}`); !strings.Contains(response, "is not a rate") {
		t.Errorf("a rate without a unit returned %s", response)
	}
	for key, value := range map[string]string{"queues": "{q: {delivery_rate: 50}}", "policies": "[{match: q, delivery_rate: 50}]"} {
		c := configs.Default()
		wantError(t, c.Set(key, value), `"50" is not a rate`)
	}
	noError(t, reloadPolicies(t, n, "[{match: q, delivery_rate: 10/min}]"))
	wantRate("q", "10/m")
	wantError(t, reloadPolicies(t, n, "[{match: q, apply_to: [non-durable], delivery_rate: 1/s}]"), "only to queues and durable")
}

func TestRedeclaredDefaultsOverridePolicies(t *testing.T) {
	dir := t.TempDir()
	noError(t, run(t, broker.Data(dir), broker.Set("queues", "{file: {}}")).Close())
	n := run(t, broker.Data(dir), broker.Set("queues", "{file: {delay: 0s, max_messages: 0}}"),
		broker.Set("policies", `[{match: ">", delay: 5s, max_messages: 1}]`))
	wantSetting(t, n, "file", "delay", "0s file")
	wantSetting(t, n, "file", "max_messages", "0 file")
}

// An application that repeats its CreateQueue call at every start must survive a new policy, even if it requests the
// default values, and even if something else created the queue.
func TestCreateQueueOfExistingQueueUnderAPolicy(t *testing.T) {
	n := run(t)
	create := func(name string, attributes map[string]string) error {
		_, err := sqsClient(n).CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: attributes})
		return err
	}
	defaults := map[string]string{
		"DelaySeconds": "0", "VisibilityTimeout": "30", "MessageRetentionPeriod": "345600", "ReceiveMessageWaitTimeSeconds": "0",
		"MaximumMessageSize": "1048576", "RedrivePolicy": "",
	}
	noError(t, create("explicit", defaults))
	noError(t, create("plain", nil))
	noError(t, create("plain", map[string]string{"DelaySeconds": "0"}))
	noError(t, reloadPolicies(t, n, `[{match: ">", delay: 5s, visibility_timeout: 1m, retention: 1h, receive_wait: 1s,
		max_message_size: 1KiB, dead_letter: {queue: dead, max_receives: 2}}]`))
	noError(t, create("explicit", defaults))
	wantSetting(t, n, "explicit", "delay", "0s explicit")

	noError(t, create("plain", nil))
	noError(t, create("plain", map[string]string{"DelaySeconds": "5"}))
	wantError(t, create("plain", map[string]string{"DelaySeconds": "1"}), "different value")
	wantSetting(t, n, "plain", "delay", "5s policy >")
	noError(t, create("plain", map[string]string{"DelaySeconds": "0"}))
	wantSetting(t, n, "plain", "delay", "0s explicit")
	wantSetting(t, n, "plain", "retention", "1h0m0s policy >")
}

func TestOnlySQSQueuesHaveADefaultRetention(t *testing.T) {
	n := run(t, broker.Set("queues", `{declared: {}}`))
	for name, attributes := range map[string]map[string]string{"created": nil, "declared": {"MessageRetentionPeriod": "345600"}} {
		_, err := sqsClient(n).CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: attributes})
		noError(t, err)
	}
	wantSetting(t, n, "created", "retention", "96h0m0s default")
	wantSetting(t, n, "created", "retention_from", "send default")
	wantSetting(t, n, "declared", "retention", "0s default")
	wantSetting(t, n, "declared", "retention_from", "arrival default")
	noError(t, reloadPolicies(t, n, `[{match: ">", retention: 1h}]`))
	wantSetting(t, n, "declared", "retention", "1h0m0s policy >")
}

func TestTagQueueKeepsInheritedTags(t *testing.T) {
	n := run(t, broker.Set("queues", "{q: {}}"), broker.Set("policies", "[{match: q, tags: {a: b}}]"))
	_, err := sqsClient(n).TagQueue(t.Context(), &sqs.TagQueueInput{QueueUrl: new("http://localhost/000000000000/q"), Tags: map[string]string{"c": "d"}})
	noError(t, err)
	wantSetting(t, n, "q", "tags", "map[a:b c:d] explicit")
}

func TestSQSSeesEffectiveSettings(t *testing.T) {
	c := sqsClient(run(t, broker.Set("policies", `[{match: ">", delay: 5s, visibility_timeout: 1m, fifo: true}]`)))
	for range 2 {
		q, err := c.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: new("q"), Attributes: map[string]string{"VisibilityTimeout": "30"}})
		noError(t, err)
		out, err := c.GetQueueAttributes(t.Context(), &sqs.GetQueueAttributesInput{QueueUrl: q.QueueUrl, AttributeNames: []types.QueueAttributeName{"All"}})
		noError(t, err)
		if a := out.Attributes; a["DelaySeconds"] != "5" || a["VisibilityTimeout"] != "30" || a["FifoQueue"] != "true" {
			t.Errorf("queue attributes = %v, want DelaySeconds 5, VisibilityTimeout 30 and FifoQueue true", a)
		}
	}
}

func TestPoliciesMatchSubscriptionsByTopic(t *testing.T) {
	dir, frontends := t.TempDir(), broker.WithFrontends("stomp", "mqtt")
	n := run(t, broker.Data(dir), frontends, broker.Set("policies",
		`[{match: ">", apply_to: [queues], max_messages: 1}, {match: t, apply_to: [durable], max_messages: 2, overflow: reject}, {match: t, max_messages: 3}]`))
	mqttAs(t, n, "ann", "dev", "\x00").exchange(mqttSubscribeQoS1, mqttGrantedQoS1).Close()
	stomp := stompAs(t, n, "ann", "app").exchange(durableSubscribe, "RECEIPT")
	wantSetting(t, n, "mqtt/dev", "max_messages", "2 policy t")
	wantSetting(t, n, "dsub/app/s", "max_messages", "2 policy t")
	_, err := n.Client().DeclareMemory("memory", settings.QueueConfig{Kind: settings.KindMemory}, n.Client().NewOwner(), nil)
	noError(t, err)
	noError(t, n.Client().Bind(t.Context(), core.Binding{Queue: "memory", Filter: "t"}))
	wantSetting(t, n, "memory", "max_messages", "3 policy t")
	stomp.Close()
	noError(t, n.Close())

	// Restart with a different policy. The change must apply to the session's queue even
	// though the MQTT client does not reconnect.
	n = run(t, broker.Data(dir), frontends, broker.Set("policies", "[{match: t, retention: 1h}]"))
	wantSetting(t, n, "mqtt/dev", "overflow", "drop-oldest default")
	wantSetting(t, n, "mqtt/dev", "max_messages", "0 default")
	wantSetting(t, n, "mqtt/dev", "retention", "1h0m0s policy t")
}

func TestDeadLetterQueuesInheritNoDeadLetterPolicy(t *testing.T) {
	n := run(t, broker.Set("queues", "{a: {}, b: {}, c: {}, DLQ.a: {}, ActiveMQ.DLQ: {}, own: {}}"), broker.Set("policies",
		`[{match: a, dead_letter: {queue: "DLQ.{queue}"}}, {match: ">", dead_letter: {queue: ActiveMQ.DLQ, max_receives: 7}}]`))
	callAdmin(t, n, "PATCH", "/api/v1/queues/c", `{"dead_letter":{"queue":"own"}}`)
	for dlq, want := range map[string]string{"DLQ.a": "[a]", "ActiveMQ.DLQ": "[b]", "own": "[c]"} {
		wantSetting(t, n, dlq, "dead_letter.max_receives", "0 default")
		if got, err := n.Client().Sources(t.Context(), dlq, "", 10); err != nil || fmt.Sprint(got) != want {
			t.Errorf("source queues of dead-letter queue %s = %v (error %v), want %s", dlq, got, err, want)
		}
	}
	if got, err := n.Client().DeadLetterQueues(t.Context(), "", 10); err != nil || fmt.Sprint(got) != "[own DLQ.a ActiveMQ.DLQ]" {
		t.Errorf("dead-letter queues = %v (error %v), want [own DLQ.a ActiveMQ.DLQ]", got, err)
	}
	noError(t, n.Client().Delete(t.Context(), "c"))
	wantSetting(t, n, "own", "dead_letter.max_receives", "7 policy >")
}

func TestDeadLetterQueueIsRecognizedAfterRestart(t *testing.T) {
	dir := t.TempDir()
	noError(t, run(t, broker.Data(dir), broker.Set("queues", "{own: {}, plain: {}, q: {dead_letter: {queue: own, max_receives: 1}}}")).Close())
	n := run(t, broker.Data(dir), broker.Set("policies", `[{match: ">", dead_letter: {queue: DLQ, max_receives: 7}}]`))
	wantSetting(t, n, "own", "dead_letter.max_receives", "0 default")
	wantSetting(t, n, "plain", "dead_letter.max_receives", "7 policy >")
}

func TestQueueMadeFIFOByPolicyGetsFIFODeadLetterQueue(t *testing.T) {
	n := run(t, broker.Set("queues", "{q: {}}"),
		broker.Set("policies", `[{match: q, fifo: true, dead_letter: {queue: "DLQ.{queue}", max_receives: 1}}]`))
	_, err := sqsClient(n).SendMessage(t.Context(), &sqs.SendMessageInput{
		QueueUrl: new("q"), MessageBody: new("m"), MessageGroupId: new("g"), MessageDeduplicationId: new("d"),
	})
	noError(t, err)
	got, err := n.Client().Receive(t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
	noError(t, err)
	_, err = n.Client().Settle(t.Context(), "q", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleReject}}, nil)
	noError(t, err)
	wantSetting(t, n, "DLQ.q", "fifo", "true explicit")
}

func TestInvalidPolicyIsReportedWithFileAndLine(t *testing.T) {
	file := filepath.Join(t.TempDir(), "broker.yaml")
	for _, policy := range []string{
		"delay: 1s", "match: a*.>", "match: a.#", "match: a, delay: 366d", "match: a, copy_to: [missing]",
		"match: a, dead_letter: {queue: d}", "match: a, apply_to: [topics], fifo: true",
		"match: /queue/a", "match: 'topic://a'", "match: ^a.*", "match: 'a,b'", "match: a, apply_to: [temporary], delivery_records: sync",
		"match: a, apply_to: [topics], content_dedup: true", "match: a, dead_letter: {queue: /queue/d, max_receives: 1}",
	} {
		noError(t, os.WriteFile(file, []byte("policies:\n  - match: b\n  - {"+policy+"}\n"), 0o600))
		loaded, err := configs.Load(configs.Sources{File: file})
		noError(t, err)
		wantError(t, internal.Check(loaded, nil), "broker.yaml:3: policies[1]")
	}
}

func TestReservedNameIsReportedWithFileAndLine(t *testing.T) {
	file := filepath.Join(t.TempDir(), "broker.yaml")
	for _, setting := range []string{
		"queues: {mqtt/x: {}}", "queues: {$scheduled/topics: {}}", "queues: {q: {publish_topic: $SYS/brokers/x}}",
		"policies: [{match: a, dead_letter: {queue: mqtt/x, max_receives: 1}}]",
	} {
		noError(t, os.WriteFile(file, []byte("advisory: {enabled: true}\n"+setting), 0o600))
		list := []plugins.Plugin{mqtt.New(), advisory.New()}
		loaded, err := configs.Load(configs.Sources{File: file}, pluginhost.Sections(list)...)
		noError(t, err)
		err = internal.Check(loaded, list)
		wantError(t, err, "broker.yaml:2: ")
		wantError(t, err, "which is reserved")
	}
}

func TestConfiguredDenyStatementIsRejected(t *testing.T) {
	const deny = `sqs_attributes: {Policy: '{"Statement":{"Effect":"Deny","Principal":"*","Action":"sqs:*"}}'}`
	for key, value := range map[string]string{
		"queues": "{q: {" + deny + "}}", "policies": "[{match: q, " + deny + "}]",
	} {
		wantError(t, startError(t, broker.Set(key, value)), "Deny statements are not enforced")
	}
}

// BenchmarkPolicies measures the CPU overhead of policies. It reports the CPU time of a broker with 100 policies,
// divided by the CPU time of a broker with none. The two brokers take turns. In each turn, a broker sends, receives and
// deletes one message on each of its queues. On the broker with policies, every queue matches two of them.
func BenchmarkPolicies(b *testing.B) {
	const workers = 50
	queues := 100_000
	if testing.Short() {
		queues = 1000
	}
	forEach := func(b *testing.B, count int, f func(queue string) error) {
		var wg sync.WaitGroup
		for first := range workers {
			wg.Go(func() {
				for i := first; i < count && !b.Failed(); i += workers {
					if err := f(fmt.Sprintf("app%d.q%d", i%queues%99, i%queues)); err != nil {
						b.Error(err)
					}
				}
			})
		}
		wg.Wait()
	}
	var policies []string
	for i := range 99 {
		policies = append(policies, fmt.Sprintf(`{match: "app%d.>", max_messages: 1000, dead_letter: {queue: DLQ, max_receives: 7}}`, i))
	}
	policies = append(policies, `{match: ">", retention: 7d}`)
	ctx := b.Context()
	var clients [2]*core.Client
	for i, count := range []int{0, 100} {
		n, err := broker.Run(ctx, broker.WithLogger(slog.New(slog.DiscardHandler)), broker.Set("policies", "["+strings.Join(policies[:count], ",")+"]"))
		if err != nil {
			b.Fatal(err)
		}
		defer n.Close()
		clients[i] = n.Client()
		forEach(b, queues, func(queue string) error {
			_, _, err := clients[i].Declare(ctx, queue, settings.DefaultQueueConfig(settings.KindStandard))
			return err
		})
	}
	var seconds [2]float64
	for b.Loop() {
		for _, i := range []int{0, 1, 1, 0} {
			runtime.GC()
			c, start := clients[i], cpuSeconds(b)
			forEach(b, queues, func(queue string) error {
				if _, err := c.Publish(ctx, queue, []core.Message{{Body: make([]byte, 256)}}, nil); err != nil {
					return err
				}
				got, err := c.Receive(ctx, queue, core.ReceiveOptions{Max: 1}, nil)
				if err != nil {
					return err
				}
				_, err = c.Settle(ctx, queue, []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDelete}}, nil)
				return err
			})
			seconds[i] += cpuSeconds(b) - start
		}
	}
	b.ReportMetric(seconds[1]/seconds[0], "cpu-ratio")
}

// cpuSeconds returns the CPU time that the process has used. It skips the benchmark on systems without /proc.
func cpuSeconds(b *testing.B) float64 {
	self, err := procfs.Self()
	if err != nil {
		b.Skip(err)
	}
	stat, err := self.Stat()
	if err != nil {
		b.Fatal(err)
	}
	return stat.CPUTime()
}

func TestPolicyWithEmptyDeadLetterQueueIsRejected(t *testing.T) {
	file := filepath.Join(t.TempDir(), "broker.yaml")
	noError(t, os.WriteFile(file, []byte(`policies:
  - match: audit.>
    dead_letter: {queue: ""}
  - match: ">"
    dead_letter: {queue: dead, max_receives: 3}
`), 0o600))
	loaded, err := configs.Load(configs.Sources{File: file})
	noError(t, err)
	err = internal.Check(loaded, nil)
	wantError(t, err, "broker.yaml:3: policies[0].dead_letter.queue")
	wantError(t, err, "narrow match or apply_to")
}

func TestForeignWildcardsAreRefused(t *testing.T) {
	acl := filepath.Join(t.TempDir(), "acl")
	noError(t, os.WriteFile(acl, []byte("queue deny secret.>"), 0o600))
	for _, c := range [][3]string{
		{"topics.bindings", `[{filter: "shop.*", queue: q}]`, "as in shop/+"},
		{"topics.virtual", `[{match: "shop/#", prefix: "C.*."}]`, "as in shop.>"},
		{"mqtt.deny_subscribe", "shop.>", "as in shop/#"},
		{"jsonschema.rules", `[{topic: "shop.>", schema_file: f}]`, "as in shop/#"},
		{"jsonschema.rules", `[{queue: "shop.>", schema_file: f}]`, "as in shop.*"},
		{"policies", `[{match: "shop/eu.#"}]`, "as in shop/eu/#"},
		{"policies", `[{match: "shop/*/v1.2/>"}]`, `write "shop/+/v1.2/#"`},
		{"policies", `[{match: "shop.>", apply_to: [durable]}]`, `write "shop/#"`},
		{"acl_file", acl, "as in secret.*"},
	} {
		n, err := broker.Run(t.Context(), broker.WithFrontends("mqtt"), broker.Set("queues", "{q: {}}"), broker.Set(c[0], c[1]))
		wantError(t, err, c[2])
		if err == nil {
			noError(t, n.Close())
		}
	}
}
