package configs_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/configs/elasticmq"
)

// everything is a configuration file that sets every queue setting.
const everything = `queues:
  jobs.fifo:
    fifo: true
    priority: false
    visibility_timeout: 1h30m
    delay: 500ms
    receive_wait: 20s
    idle_expiry: 7d
    prefetch: 200
    history: 1h
    delivery_rate: 50/s
    retention: 1d12h
    max_message_size: 64 KiB
    max_messages: 10
    max_size: 1GB
    overflow: drop-oldest
    content_dedup: true
    dedup_scope: group
    delivery_records: sync
    retention_from: arrival
    copy_to: [dead.fifo, plain]
    forward_to: other
    publish_topic: a/{b}
    shards: [0]
    dead_letter:
      queue: dead.fifo
      max_receives: 3
      expired: true
      persistent_only: true
    redelivery:
      after_timeout: true
      delay: 1s
      multiplier: 1.5
      max_delay: 1m
    tags:
      team: shop
      "a b": 007
      empty:
    sqs_attributes:
      Policy: '{"Statement":[]}'
      KmsDataKeyReusePeriodSeconds: 300
  dead.fifo:
  plain: {}
  other: {}
`

func everyKey() []configs.Queue {
	return []configs.Queue{
		{
			Name: "jobs.fifo", FIFO: new(true), Priority: new(false),
			VisibilityTimeout: new(90 * time.Minute), Delay: new(500 * time.Millisecond), ReceiveWait: new(20 * time.Second),
			IdleExpiry: new(7 * 24 * time.Hour), Prefetch: new(200), History: new(time.Hour), DeliveryRate: new("50/s"),
			Retention: new(36 * time.Hour), MaxMessageSize: new(int64(64 << 10)), MaxMessages: new(int64(10)), MaxSize: new(int64(1e9)),
			Overflow: "drop-oldest", ContentDedup: new(true), DedupScope: "group", DeliveryRecords: "sync", RetentionFrom: "arrival",
			CopyTo: []string{"dead.fifo", "plain"}, ForwardTo: "other", PublishTopic: "a/{b}", Shards: &configs.ShardSet{List: []int{0}},
			DeadLetter: configs.DeadLetter{Queue: "dead.fifo", MaxReceives: new(3), Expired: new(true), PersistentOnly: new(true)},
			Redelivery: configs.Redelivery{Delay: new(time.Second), Multiplier: new(1.5), MaxDelay: new(time.Minute), AfterTimeout: new(true)},
			Tags:       map[string]string{"team": "shop", "a b": "007", "empty": ""},

			SQSAttributes: map[string]string{"Policy": `{"Statement":[]}`, "KmsDataKeyReusePeriodSeconds": "300"},
		},
		{Name: "dead.fifo"},
		{Name: "plain"},
		{Name: "other"},
	}
}

func TestQueuesAreReadFromAFile(t *testing.T) {
	l := load(t, configs.Sources{File: write(t, "broker.yaml", everything)})
	queues := everyKey()
	if diff := cmp.Diff(queues, l.Config.Queues); diff != "" {
		t.Errorf("queues (-want +got):\n%s", diff)
	}
	if err := l.Config.Check(frontends); err != nil {
		t.Errorf("Check: %v", err)
	}
	for _, f := range configs.QueueFields() {
		if _, ok := f.ValueOf(queues[0]); !ok {
			t.Errorf("the queue returned by everyKey does not set %s; add that setting to the test", f.Key)
		}
	}
	if origin := l.Origin("queues"); !strings.HasSuffix(origin, "broker.yaml:2") {
		t.Errorf("origin of queues = %q, want broker.yaml:2", origin)
	}
}

func TestWriteRoundTrips(t *testing.T) {
	for name, note := range map[string]func(configs.Field) string{
		"plain": nil, "with comments": func(configs.Field) string { return "note" },
	} {
		l := load(t, configs.Sources{File: write(t, "broker.yaml", everything)})
		var b bytes.Buffer
		if err := configs.Write(&b, l.Config, func(configs.Field) bool { return true }, note); err != nil {
			t.Fatal(err)
		}
		again := load(t, configs.Sources{File: write(t, "again.yaml", b.String())})
		if diff := cmp.Diff(l.Config, again.Config, cmpopts.IgnoreUnexported(configs.Config{})); diff != "" {
			t.Errorf("%s: configuration after writing and reloading (-want +got):\n%s\nwritten file:\n%s", name, diff, b.String())
		}
		var nothing bytes.Buffer
		if err := configs.Write(&nothing, l.Config, func(configs.Field) bool { return false }, note); err != nil || nothing.Len() > 0 {
			t.Errorf("%s: Write with no keys selected wrote %q (error: %v), want no output", name, nothing.String(), err)
		}
	}
}

func TestLaterSourcesReplaceQueuesByName(t *testing.T) {
	l := load(t, configs.Sources{
		File:    write(t, "broker.yaml", "queues:\n  a: {delay: 1s, retention: 1h}\n  b: {delay: 1s}\n"),
		Environ: []string{"BROKER_QUEUES={a: {delay: 2s}, c: }"},
		Set:     []string{"queues={c: {delay: 3s}}"},
	})
	want := []configs.Queue{
		{Name: "a", Delay: new(2 * time.Second)}, {Name: "b", Delay: new(time.Second)}, {Name: "c", Delay: new(3 * time.Second)},
	}
	if diff := cmp.Diff(want, l.Config.Queues); diff != "" {
		t.Errorf("queues (-want +got):\n%s", diff)
	}
	if got := l.Origin("queues"); got != "--set" {
		t.Errorf("origin of queues = %q, want --set", got)
	}
}

func TestQueueErrorsIncludePosition(t *testing.T) {
	file := write(t, "broker.yaml", strings.Join([]string{
		"queues:",
		"  a:",
		"    delai: 5s",
		"    delay: soon",
		"    dead_letter: { queu: b }",
		"    dead_letters: 3",
		"    tags: [x]",
		"    overflow: rejekt",
		"    retention: [1d]",
		"  b: 5s",
		"  c: { tags: { x: [1] }, max_message_size: 5 parsecs, max_messages: many, redelivery: { multiplier: x } }",
		"auto_create_queue: [x]",
	}, "\n"))
	_, err := tryLoad(configs.Sources{
		File:    file,
		Environ: []string{"BROKER_QUEUES=[a]"},
		Set:     []string{"queues={a: {fifo: perhaps}}", "queues={"},
	})
	if err == nil {
		t.Fatal("Load accepted invalid queues")
	}
	for _, want := range []string{
		file + ":3:5: unknown key queues.a.delai; did you mean delay?\n        delai: 5s\n        ^",
		`:4:12: queues.a.delay: "soon" is not a duration`,
		":5:20: unknown key queues.a.dead_letter.queu; did you mean dead_letter.queue?",
		":6:5: unknown key queues.a.dead_letters; did you mean dead_letter?",
		":7:11: queues.a.tags: expected a mapping of names to values",
		`:8:15: queues.a.overflow: "rejekt" is not one of reject, drop-oldest, close; did you mean reject?`,
		":9:16: queues.a.retention: expected one value, not a list",
		":10:6: queues.b is a section: expected keys below it",
		"queues.c.tags.x: expected one value, not a list",
		`queues.c.max_message_size: "5 parsecs" is not a size such as 256KiB`,
		`queues.c.max_messages: "many" is not a whole number`,
		`queues.c.redelivery.multiplier: "x" is not a number`,
		":12:1: unknown key auto_create_queue",
		"environment BROKER_QUEUES:1:1: queues: expected a mapping of names to values",
		`--set:1:12: queues.a.fifo: "perhaps" is not true or false`,
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error lacks %q", want)
		}
	}
	if t.Failed() {
		t.Logf("the error:\n%v", err)
	}
}

func TestCheckQueues(t *testing.T) {
	for name, c := range map[string]struct {
		yaml string
		want string // empty: no error
	}{
		"defaults":             {"a: {}", ""},
		"a cycle":              {"{a: {dead_letter: {queue: b, max_receives: 1}}, b: {dead_letter: {queue: a, max_receives: 1}}}", ""},
		"unlimited retention":  {"a: {retention: 0s}", ""},
		"fifo":                 {"a.fifo: {content_dedup: true, dedup_scope: group, delivery_records: sync}", ""},
		"no target":            {"a: {copy_to: [oders]}\n  orders: {}", "queues.a.copy_to: oders is not declared in queues; did you mean orders?"},
		"forwarding cycle":     {"a: {copy_to: [b]}\n  b: {forward_to: c}\n  c: {copy_to: [a]}", "queues.c: copy_to or forward_to forms a cycle through a"},
		"created on demand":    {"a: {dead_letter: {queue: dead, max_receives: 1}}", ""},
		"one per queue":        {"a.fifo: {dead_letter: {queue: 'DLQ.{queue}', max_receives: 1}}", ""},
		"bad placeholder":      {"a: {dead_letter: {queue: 'DLQ.{name}', max_receives: 1}}", "no placeholder other than {queue}"},
		"of another kind":      {"a: {dead_letter: {queue: b.fifo, max_receives: 1}}\n  b.fifo: {}", ""},
		"fifo of another kind": {"a.fifo: {dead_letter: {queue: b, max_receives: 1}}\n  b: {}", ""},
		"itself":               {"a: {dead_letter: {queue: a, max_receives: 1}}", "its own dead-letter queue"},
		"without receives":     {"a: {dead_letter: {queue: b}}\n  b: {}", "queues.a.dead_letter: needs max_receives"},
		"too many receives":    {"a: {dead_letter: {queue: b, max_receives: 1001}}\n  b: {}", "1001 is not between 1 and 1000"},
		"receives alone":       {"a: {dead_letter: {max_receives: 1}}", "requires dead_letter.queue"},
		"expired alone":        {"a: {dead_letter: {expired: true}}", "requires dead_letter.queue"},
		"fifo by name":         {"a.fifo: {fifo: false}", "queues.a.fifo.fifo: cannot be false for a queue whose name ends in .fifo"},
		"fifo without name":    {"a: {fifo: true}", "queues.a.fifo: the name of a FIFO queue must end in .fifo"},
		"fifo and priority":    {"a.fifo: {priority: true}", "cannot have priorities"},
		"dedup":                {"a: {content_dedup: true}", "only FIFO queues deduplicate"},
		"scope":                {"a: {dedup_scope: group}", "only FIFO queues deduplicate"},
		"delivery_records":     {"a.fifo: {delivery_records: async}", "must be sync"},
		"name":                 {`"50%d off": {fifo: true}`, "queues.50%d off.fifo: the name"},
		"long name":            {strings.Repeat("x", 257) + ": {}", "invalid name"},
		"visibility":           {"a: {visibility_timeout: 13h}", "queues.a.visibility_timeout: 13h is not between 0s and 12h"},
		"delay":                {"a: {delay: 366d}", "queues.a.delay"},
		"wait":                 {"a: {receive_wait: 61m}", "queues.a.receive_wait"},
		"negative":             {"a: {delay: -1s}", "queues.a.delay"},
		"retention":            {"a: {retention: 1ns}", "queues.a.retention: 1ns is not at least 1ms, or unlimited"},
		"size":                 {"a: {max_message_size: 2MiB}", ""},
		"multiplier":           {"a: {redelivery: {multiplier: NaN}}", "queues.a.redelivery.multiplier: NaN"},
		"tag":                  {`a: {tags: {"": x}}`, "queues.a.tags: the name"},
		"tag value":            {"a: {tags: {x: " + strings.Repeat("y", 257) + "}}", "queues.a.tags: the value of x"},
	} {
		t.Run(name, func(t *testing.T) {
			l := load(t, configs.Sources{File: write(t, "broker.yaml", "queues:\n  "+c.yaml+"\n")})
			err := l.Config.Check(frontends)
			switch {
			case c.want == "" && err != nil:
				t.Errorf("Check: %v", err)
			case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)):
				t.Errorf("Check = %v, want an error with %q", err, c.want)
			}
		})
	}
	for name, c := range map[string]struct {
		edit func(*configs.Config)
		want string
	}{
		"listed twice": {func(c *configs.Config) { c.Queues = []configs.Queue{{Name: "a"}, {Name: "a"}} }, "listed twice"},
		"too many":     {func(c *configs.Config) { c.Queues = make([]configs.Queue, configs.MaxQueues+1) }, "10001 queues"},
		"invalid enum": {func(c *configs.Config) { c.Queues = []configs.Queue{{Name: "a", Overflow: "x"}} }, `overflow: "x" is not one of`},
	} {
		t.Run(name, func(t *testing.T) { wantCheckError(t, c.edit, c.want) })
	}
}

func TestQueueErrorsIncludeOrigin(t *testing.T) {
	yaml := write(t, "broker.yaml", "queues:\n  a:\n    delay: 366d\n  b:\n    dead_letter: {queue: a}\n")
	conf := write(t, "x.conf", "queues {\n  c { delay = 366 days}\n}")
	l := load(t, configs.Sources{Import: elasticmq.Importer(conf, nil), File: yaml, Set: []string{"queues={d: {fifo: true}}"}})
	err := l.Check(frontends)
	if err == nil {
		t.Fatal("Check accepted invalid queues")
	}
	for _, want := range []string{
		yaml + ":3: queues.a.delay: 366d is not between 0s and 365d",
		yaml + ":4: queues.b.dead_letter: needs max_receives",
		"import " + conf + ":2: queues.c.delay",
		"--set: queues.d.fifo: the name of a FIFO queue must end in .fifo",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error lacks %q:\n%v", want, err)
		}
	}
}

func TestTagsRoundTrip(t *testing.T) {
	tags := map[string]string{}
	for _, s := range []string{
		"null", "~", "true", "no", "1e3", "0x10", "007", "1_000", ".inf", "2020-01-01", "- a", "a: b", "a:", "#x", "x #y", "two\nlines", "end\n", "\nstart",
		" lead", "trail ", "'q'", `"q"`, `back\slash`, "{}", "{a", "[]", "a, b", "*a", "&a", "!t", "!!str x", "%", "@", "`", "|", ">", "?", "? x", "ü", "\t", "a\tb", "\u2028", "\x01", "\x7f", "<<", "=", "---", "...", "${X}",
	} {
		tags[s] = s
	}
	cfg := configs.Default(sections()...)
	cfg.Queues = []configs.Queue{{Name: "a", Tags: tags}, {Name: "007"}, {Name: "true"}, {Name: "1e3"}}
	var b bytes.Buffer
	if err := configs.Write(&b, cfg, func(configs.Field) bool { return true }, nil); err != nil {
		t.Fatal(err)
	}
	l, err := tryLoad(configs.Sources{File: write(t, "broker.yaml", b.String())})
	if err != nil {
		t.Fatalf("load the written configuration: %v\n%s", err, b.String())
	}
	if diff := cmp.Diff(cfg.Queues, l.Config.Queues); diff != "" {
		t.Errorf("queues (-want +got):\n%s\nfrom\n%s", diff, b.String())
	}
}

func TestShardsSetting(t *testing.T) {
	file := func(value string) configs.Sources {
		return configs.Sources{File: write(t, "broker.yaml", "policies:\n  - {match: '>', shards: "+value+"}\n")}
	}
	for value, want := range map[string]configs.ShardSet{"all": {All: true}, "[2, 0]": {List: []int{0, 2}}, "[]": {}} {
		if diff := cmp.Diff(&want, load(t, file(value)).Config.Policies[0].Shards); diff != "" {
			t.Errorf("shards: %s (-want +got):\n%s", value, diff)
		}
	}
	for value, want := range map[string]string{
		"4": "a list of shard numbers, such as [4]", "every": `"every" is not a shard number`, "[all, 1]": `"all" is not a shard number`,
		"[-1]": "from 0 to 65535", "[1, 1]": "shard 1 is listed twice",
	} {
		_ = wantLoadError(t, file(value), want)
	}
	wantCheckError(t, func(c *configs.Config) {
		c.Queues = []configs.Queue{{Name: "a", Shards: &configs.ShardSet{List: []int{0, 2}}}}
	}, "a standalone broker has no shard 2")
}
