package node_test

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// logs collects a node's log.
type logs struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logs) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logs) String() string { return strings.Join(l.lines(""), "") }

func (l *logs) lines(word string) (out []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.b.String()) {
		if strings.Contains(line, word) {
			out = append(out, line)
		}
	}
	return out
}

// withQueues returns options for a node in dir that declares the queues and logs to l.
func withQueues(dir string, l *logs, queues ...configs.Queue) []broker.Option {
	return []broker.Option{
		broker.Data(dir), broker.WithLogger(slog.New(slog.NewTextHandler(l, nil))),
		broker.Edit(func(c *configs.Config) { c.Queues = queues }),
	}
}

func config(t *testing.T, node *broker.Node, name string) settings.QueueConfig {
	t.Helper()
	q, err := node.Client().Queue(t.Context(), name)
	if err != nil {
		t.Fatalf("queue %s: %v", name, err)
	}
	q.Config.Provenance = settings.Provenance{} // ignore the origin of each setting, which the policy tests cover
	return q.Config
}

func TestConfiguredQueuesAreCreated(t *testing.T) {
	node := run(t, broker.Edit(func(c *configs.Config) {
		c.Queues = []configs.Queue{
			{
				Name: "a.fifo", VisibilityTimeout: new(time.Minute), Delay: new(2 * time.Second), ReceiveWait: new(3 * time.Second),
				Retention: new(time.Duration(0)), MaxMessageSize: new(int64(2048)), MaxMessages: new(int64(5)), MaxSize: new(int64(6000)),
				Overflow: "drop-oldest", ContentDedup: new(true), DedupScope: "group",
				DeadLetter: configs.DeadLetter{Queue: "b.fifo", MaxReceives: new(7), Expired: new(true)},
				Redelivery: configs.Redelivery{Delay: new(time.Second), Multiplier: new(2.5), MaxDelay: new(time.Hour)},
				Tags:       map[string]string{"k": "v"},

				SQSAttributes: map[string]string{"FifoThroughputLimit": "perMessageGroupId", "RedriveAllowPolicy": `{ "redrivePermission": "denyAll" }`},
			},
			{Name: "b.fifo", FIFO: new(true)},
			{Name: "c", DeliveryRecords: "sync"},
			{Name: "d", Priority: new(true)},
		}
	}))
	c, d := declaredDefaults(settings.KindStandard), declaredDefaults(settings.KindPriority)
	c.DeliveryRecords = settings.DeliveryRecordsSync
	for name, want := range map[string]settings.QueueConfig{
		"a.fifo": {
			Kind: settings.KindFIFO, VisibilityTimeout: time.Minute, Delay: 2 * time.Second, ReceiveWait: 3 * time.Second,
			MaxMessageBytes: 2048, MaxMessages: 5, MaxBytes: 6000, Overflow: settings.OverflowDropOldest, DeliveryRecords: settings.DeliveryRecordsSync,
			ContentDedup: true, DedupScope: settings.DedupGroup, ExpiredToDLQ: true, RetentionFrom: settings.RetentionFromArrival,
			Redelivery: settings.Redelivery{DeadLetterQueue: "b.fifo", MaxReceives: 7, InitialDelay: time.Second, Multiplier: 2.5, MaxDelay: time.Hour},
			Tags:       map[string]string{"k": "v"},
			Attributes: map[string]string{"FifoThroughputLimit": "perMessageGroupId", "RedriveAllowPolicy": `{"redrivePermission":"denyAll"}`},
		},
		"b.fifo": declaredDefaults(settings.KindFIFO),
		"c":      c,
		"d":      d,
	} {
		if diff := cmp.Diff(want, config(t, node, name)); diff != "" {
			t.Errorf("settings of queue %s differ (-want +got):\n%s", name, diff)
		}
	}
}

func TestSQSAttributesAreValidated(t *testing.T) {
	for name, c := range map[string]struct {
		queue configs.Queue
		want  string
	}{
		"invalid JSON":       {configs.Queue{Name: "a", SQSAttributes: map[string]string{"Policy": "x"}}, "Policy"},
		"unknown":            {configs.Queue{Name: "a", SQSAttributes: map[string]string{"Policies": "{}"}}, "Unknown Attribute Policies"},
		"dedicated setting":  {configs.Queue{Name: "a", SQSAttributes: map[string]string{"VisibilityTimeout": "1"}}, "dedicated queue setting"},
		"not FIFO":           {configs.Queue{Name: "a", SQSAttributes: map[string]string{"FifoThroughputLimit": "perQueue"}}, "FifoQueue"},
		"wrong dedup scope":  {configs.Queue{Name: "a.fifo", SQSAttributes: map[string]string{"FifoThroughputLimit": "perMessageGroupId"}}, "DeduplicationScope"},
		"two encryptions":    {configs.Queue{Name: "a", SQSAttributes: map[string]string{"KmsMasterKeyId": "x", "SqsManagedSseEnabled": "true"}}, "one type of server-side encryption"},
		"short reuse period": {configs.Queue{Name: "a", SQSAttributes: map[string]string{"KmsDataKeyReusePeriodSeconds": "59"}}, "KmsDataKeyReusePeriodSeconds"},
	} {
		err := startError(t, broker.Edit(func(cfg *configs.Config) { cfg.Queues = []configs.Queue{c.queue} }))
		if !strings.Contains(err.Error(), "queues."+c.queue.Name+".sqs_attributes: ") || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: Run = %v, want %q", name, err, c.want)
		}
	}
}

func TestDeclaredSettingsApplyAtStartup(t *testing.T) {
	dir := t.TempDir()
	var first, second, third logs
	queue := configs.Queue{Name: "a", Delay: new(time.Second), Tags: map[string]string{"k": "v"}}
	node, err := broker.Run(t.Context(), withQueues(dir, &first, queue)...)
	if err != nil {
		t.Fatal(err)
	}
	if len(first.lines("queue created")) != 1 {
		t.Errorf("want one queue creation in the log: %q", first.lines(""))
	}
	_, err = node.Client().Configure(t.Context(), "a", func(c *settings.QueueConfig) error {
		c.VisibilityTimeout = time.Hour // change a setting that the node's configuration does not specify
		c.Tags = map[string]string{"k": "v", "team": "shop"}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}

	// Restart with the same configuration. It does not specify a visibility timeout, so the change above causes no
	// warning.
	node, err = broker.Run(t.Context(), withQueues(dir, &second, queue)...)
	if err != nil {
		t.Fatal(err)
	}
	if got := second.lines("queue=a"); len(got) > 0 {
		t.Errorf("unexpected log lines for an unchanged queue: %q", got)
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}

	// Restart with settings that differ from those of the existing queue. All but the kind of the queue change.
	queue.Delay, queue.Priority, queue.Tags = new(5*time.Second), new(true), map[string]string{"k": "w"}
	queue.DeadLetter = configs.DeadLetter{Queue: "dead", MaxReceives: new(3)}
	node = run(t, withQueues(dir, &third, queue, configs.Queue{Name: "dead"})...)
	for _, want := range []string{
		"priority value=false declared=true", "delay old=1s new=5s", `dead_letter.queue old="not set" new=dead`,
		"dead_letter.max_receives old=unlimited new=3", `tags old="{k: v, team: shop}" new="{k: w, team: shop}"`,
	} {
		if len(third.lines("queue=a setting="+want)) != 1 {
			t.Errorf("the log lacks %q: %s", want, &third)
		}
	}
	awaitHealth(t, node, "queue a: priority is false and cannot be changed to true")
	want := declaredDefaults(settings.KindStandard)
	want.Delay, want.VisibilityTimeout, want.Tags = 5*time.Second, time.Hour, map[string]string{"k": "w", "team": "shop"}
	want.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 3}
	if diff := cmp.Diff(want, config(t, node, "a")); diff != "" {
		t.Errorf("settings of queue a differ (-want +got):\n%s", diff)
	}
}

func TestManyQueuesAreCreated(t *testing.T) {
	const count = 500
	var queues []configs.Queue
	for i := range count {
		queues = append(queues, configs.Queue{Name: "q" + strings.Repeat("x", i%70) + string(rune('a'+i/70))})
	}
	node := run(t, broker.Edit(func(c *configs.Config) { c.Queues = queues }))
	names, err := node.Client().Queues(t.Context(), "", "", count+1)
	if err != nil || len(names) != count {
		t.Errorf("listed %d queues (error %v), want %d", len(names), err, count)
	}
}

func TestInvalidQueuesFailStartup(t *testing.T) {
	node, err := broker.Run(t.Context(), broker.Edit(func(c *configs.Config) {
		c.Queues = []configs.Queue{{Name: "a", DeadLetter: configs.DeadLetter{Queue: "a", MaxReceives: new(1)}}}
	}))
	if err == nil {
		t.Error(errors.Join(errors.New("Run accepted a queue that is its own dead-letter queue"), node.Close()))
	}
}

func TestAutoCreatedQueueUsesItsPolicy(t *testing.T) {
	node := run(t, broker.Set("sqs.auto_create", "always"), broker.Edit(func(c *configs.Config) {
		c.Queues = []configs.Queue{{Name: "dead"}}
		c.Policies = []configs.Policy{{Match: ">", ApplyTo: []string{"auto-created"}, Queue: configs.Queue{
			VisibilityTimeout: new(5 * time.Minute), ContentDedup: new(false), DedupScope: "group",
			DeadLetter: configs.DeadLetter{Queue: "dead", MaxReceives: new(2)},
			Tags:       map[string]string{"env": "dev"},
		}}}
	}))
	client := sqsClient(node)
	for _, name := range []string{"new", "new.fifo"} {
		if _, err := client.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: &name}); err != nil {
			t.Fatal(err)
		}
		want := settings.DefaultQueueConfig(settings.KindStandard)
		if name == "new.fifo" {
			want = settings.DefaultQueueConfig(settings.KindFIFO)
			want.DedupScope = settings.DedupGroup
		}
		want.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 2}
		want.AutoCreated = true
		want.VisibilityTimeout, want.Tags = 5*time.Minute, map[string]string{"env": "dev"}
		if diff := cmp.Diff(want, config(t, node, name)); diff != "" {
			t.Errorf("settings of queue %s differ (-want +got):\n%s", name, diff)
		}
	}

	// Without auto_create, the queue is not created.
	node = run(t)
	client = sqsClient(node)
	_, err := client.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: aws.String("new")})
	if missing := (*types.QueueDoesNotExist)(nil); !errors.As(err, &missing) {
		t.Errorf("GetQueueUrl = %v, want QueueDoesNotExist", err)
	}
}

func TestDeclaredQueuesAreCreatedAfterTheirTargets(t *testing.T) {
	queues := []configs.Queue{
		{Name: "a", ForwardTo: "b"}, {Name: "b", CopyTo: []string{"c"}}, {Name: "c"}, {Name: "d", ForwardTo: "e"}, {Name: "e"},
	}
	queues[2].DeadLetter = configs.DeadLetter{Queue: "d", MaxReceives: new(1)}
	node := run(t, withQueues(t.TempDir(), new(logs), queues...)...)
	var ids []core.QID // queues are numbered in the order of their creation
	for _, q := range slices.Backward(queues) {
		created, err := node.Client().Queue(t.Context(), q.Name)
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, created.ID)
	}
	if !slices.IsSorted(ids) {
		t.Errorf("the queues e to a have the IDs %v, want ascending IDs", ids)
	}
}

// declaredDefaults returns the settings of a queue that is declared without any.
func declaredDefaults(kind settings.QueueKind) settings.QueueConfig {
	c := settings.DefaultQueueConfig(kind)
	c.Retention, c.RetentionFrom = 0, settings.RetentionFromArrival
	return c
}
