//go:build unix

package compat

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

const traceParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

// eachFormat5 runs a parallel subtest for every revision of storage format 5 that has the named archive.
func eachFormat5(t *testing.T, archive string, test func(t *testing.T, dir string)) {
	names, err := filepath.Glob(filepath.Join("testdata", "format5", "*", archive+".zip"))
	if len(names) == 0 {
		t.Fatalf("no revision has %s.zip: %v", archive, err)
	}
	for _, name := range names {
		t.Run(filepath.Base(filepath.Dir(name))+"/"+archive, func(t *testing.T) {
			t.Parallel()
			test(t, unpack(t, name))
		})
	}
}

func format5Settings(dir string) []string {
	return []string{
		"--users-file", filepath.Join(dir, "users"),
		"--set", "listeners={sqs: {allow_anonymous: true}, stomp: {allow_anonymous: true}}",
	}
}

func TestFormat5IsConvertedAtStart(t *testing.T) {
	t.Parallel()
	eachFormat5(t, "standalone", func(t *testing.T, dir string) {
		data := filepath.Join(dir, "data")
		args := append(format5Settings(dir), "--data", data)
		before := readTree(t, data)
		contains(t, mustRefuse(t, "store", "verify", data), "converts its data directory when it starts")
		lock, err := storage.Lock(data)
		check(t, err)
		contains(t, mustRefuse(t, "serve", "--data", data, "--frontends", "sqs", "--sqs-listen", "127.0.0.1:0",
			"--admin-listen", "127.0.0.1:0"), storage.ErrLocked.Error())
		check(t, lock.Close())
		equal(t, maps.Equal(before, readTree(t, data)), true)

		n := harness.StartNode(t, args...)
		original := filepath.Join(data, "format5-original")
		contains(t, n.Log.String(), original)
		for path, content := range readTree(t, original) {
			equal(t, before[filepath.Join(data, strings.TrimPrefix(path, original))] == content, true)
		}
		receive(t, harness.DialSQS(t, n), "purged", 10, "after-backup")
		verifyFormat5(t, n, readFacts(t, dir))
		equal(t, n.Stop(), 0)

		runOffline(t, "store", "verify", data)
		equal(t, strings.Contains(harness.StartNode(t, args...).Log.String(), "convert"), false)
	})
}

func TestFormat5BackupIsRestored(t *testing.T) {
	t.Parallel()
	eachFormat5(t, "standalone", func(t *testing.T, dir string) {
		backup, data := filepath.Join(dir, "data", "backups", "kept"), filepath.Join(t.TempDir(), "data")
		before := readTree(t, backup)
		runOffline(t, "restore", backup, "--data", data)
		equal(t, maps.Equal(before, readTree(t, backup)), true)
		verifyFormat5(t, harness.StartNode(t, append(format5Settings(dir), "--data", data)...), readFacts(t, dir))
	})
}

func verifyFormat5(t *testing.T, n *harness.Node, f *facts) {
	sqs := harness.DialSQS(t, n)
	equal(t, sqs.Attributes(t, queueURL("orders"))["MessageRetentionPeriod"], "864000")
	contains(t, harness.CLI(t, n, "queue", "show", "original", "-o", "json"), `"sync"`)
	harness.CLI(t, n, "pub", "original", "copied")
	receive(t, sqs, "copy", 10, "copied")
	harness.CLI(t, n, "pub", "groups.fifo", "duplicate", "--group", "g", "--dedup-id", "1")
	harness.CLI(t, n, "pub", "groups.fifo", "new", "--group", "g", "--dedup-id", "2")
	receive(t, sqs, "groups.fifo", 10, "first", "new")
	equal(t, receive(t, sqs, "traced", 10, "traced")[0].MessageAttributes["traceparent"].StringValue, traceParent)
	contains(t, harness.CLI(t, n, "task", "ls", "source"), "completed")
	receive(t, sqs, "moved", 10, "moved")
	verifyFormat5Queues(t, n, f)

	harness.CLI(t, n, "topic", "pub", "fan/out", "filtered", "--attribute", "color=blue")
	harness.CLI(t, n, "topic", "pub", "fan/out", "new", "--attribute", "color=red")
	for _, queue := range fanOutQueues() {
		receive(t, sqs, queue, 10, sharedBody(), "new")
	}

	harness.CLI(t, n, "topic", "pub", "news", "update")
	anonymous := subscribeDurably(t, n)
	equal(t, anonymous.Next(t).Body+" "+anonymous.Next(t).Body, "headline update")
	ann := subscribeAsAnn(t, n)
	ann.Must(t, "SEND", "own", "destination", "/topic/news")
	harness.CLI(t, n, "topic", "pub", "news", "last")
	got := map[string]string{}
	for range 7 {
		frame := ann.Next(t)
		got[frame.Headers["subscription"]] += frame.Body + " "
	}
	equal(t, got["no-local"], "headline update last ")
	equal(t, got["global"], "headline update own last ")

	mqtt := dialAsAnn(t, n, nil)
	equal(t, mqtt.SessionPresent, true)
	resent := mqtt.Next(t)
	equal(t, resent.Topic+" "+string(resent.Payload), "sensors/1 21.5")
	equal(t, resent.PacketID, f.PacketID)
	harness.CLI(t, n, "topic", "pub", "sensors/2", "19")
	equal(t, string(mqtt.Next(t).Payload), "19")
	mqtt.Subscribe(t, "state/#", 1)
	equal(t, string(mqtt.Next(t).Payload), "open")
}

func verifyFormat5Queues(t *testing.T, n *harness.Node, f *facts) {
	contains(t, harness.CLI(t, n, "queue", "show", "orders"), "billing")
	sqs := harness.DialSQS(t, n)
	attribute := func(queue, name string) string { return sqs.Attributes(t, queueURL(queue))[name] }
	contains(t, attribute("failing", "RedrivePolicy"), harness.QueueARN+"dead")
	equal(t, attribute("orders", "VisibilityTimeout"), "43200")
	// Only the later revision recorded that nobody chose the four days.
	equal(t, attribute("urgent", "MessageRetentionPeriod") == "345600", strings.Contains(t.Name(), oldestRevision))
	equal(t, attribute("orders", "ApproximateNumberOfMessagesNotVisible"), "1")
	equal(t, receive(t, sqs, "orders", 10, "ready")[0].MessageAttributes["color"].StringValue, "red")
	check(t, sqs.SetVisibility(queueURL("orders"), f.ReceiptHandle, 0))
	equal(t, receive(t, sqs, "orders", 10, "in-flight")[0].Attributes["ApproximateReceiveCount"], "2")

	dead := receive(t, sqs, "dead", 10, "poison")[0]
	equal(t, dead.MessageId, f.DeadLetterID)
	equal(t, dead.Attributes["DeadLetterQueueSourceArn"], harness.QueueARN+"failing")
	harness.CLI(t, n, "pub", "jobs.fifo", "duplicate", "--group", "g", "--dedup-id", "1")
	receive(t, sqs, "jobs.fifo", 10, "first", "second")
	receive(t, sqs, "urgent", 10, "high", "low")
	receive(t, sqs, "later", 10)
	contains(t, harness.CLI(t, n, "queue", "peek", "later", "-o", "json"), `"body":"delayed"`)
}

// subscribeAsAnn opens two durable subscriptions that belong to a user.
func subscribeAsAnn(t *testing.T, n *harness.Node) *harness.STOMPClient {
	c := harness.DialSTOMP(t, n.STOMP, "client-id", "desk/1", "login", "ann", "passcode", password)
	c.Must(t, "SUBSCRIBE", "", "id", "no-local", "destination", "/topic/news", "ack", "client",
		"activemq.subscriptionName", "all", "activemq.noLocal", "true")
	c.Must(t, "SUBSCRIBE", "", "id", "global", "destination", "/topic/news", "ack", "client",
		"durable", "true", "auto-delete", "false")
	return c
}

func dialAsAnn(t *testing.T, n *harness.Node, will *harness.Publication) *harness.MQTTClient {
	session := harness.MQTTSession{ID: "device", Expiry: 86400, User: "ann", Password: password, Will: will}
	return harness.DialMQTT(t, n.MQTT, session)
}

// mustRefuse runs a command that must fail, and returns its output.
func mustRefuse(t *testing.T, args ...string) string {
	t.Helper()
	out, err := command(t, args...).CombinedOutput()
	if err == nil {
		t.Fatalf("broker %q succeeded:\n%s", args, out)
	}
	return string(out)
}

func TestFormat5ClusterIsRefusedAndLeftUntouched(t *testing.T) {
	t.Parallel()
	for _, archive := range []string{"cluster", "shards", "postgres"} {
		eachFormat5(t, archive, func(t *testing.T, dir string) {
			before := readTree(t, dir)
			nodes, err := filepath.Glob(filepath.Join(dir, "*", "cluster.json"))
			check(t, err)
			equal(t, len(nodes) > 0, true)
			for _, metadata := range nodes {
				out := mustRefuse(t, append([]string{
					"serve", "--data", filepath.Dir(metadata), "--node", "a", "--join", "127.0.0.1:1",
					"--cluster-secret-file", secretFile(t, clusterSecret),
				}, anyPorts...)...)
				contains(t, out, "'broker backup create'")
				contains(t, out, "'broker restore")
			}
			equal(t, maps.Equal(before, readTree(t, dir)), true)
		})
	}
}

func TestFormat5ClusterBackupIsRestored(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	restore := func(t *testing.T, dir string) func(*harness.Member) {
		return func(m *harness.Member) {
			backups, err := filepath.Glob(filepath.Join(dir, "*", "backups", "shard"+m.Name[1:]))
			check(t, err)
			if strings.HasPrefix(m.Name, "a") {
				runOffline(t, "restore", backups[0], "--data", m.Dir, "--node", m.Name)
			}
		}
	}
	verify := func(t *testing.T, n *harness.Node, dir string) {
		check(t, harness.DialSQS(t, n).Delete(queueURL("orders"), readFacts(t, dir).ReceiptHandle))
		equal(t, strings.Contains(harness.CLI(t, n, "queue", "peek", "orders", "-o", "json"), `"received"`), false)
		harness.CLI(t, n, "pub", "orders", "new")
		equal(t, receiveSorted(t, n, "orders", 2), "new ready")
		mqtt := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "late"})
		mqtt.Subscribe(t, "state/#", 1)
		equal(t, string(mqtt.Next(t).Payload), "open")
	}
	eachFormat5(t, "cluster", func(t *testing.T, dir string) {
		verify(t, startCluster(t, nil, restore(t, dir)).Primary().Node, dir)
	})
	eachFormat5(t, "shards", func(t *testing.T, dir string) {
		home := startShards(t, restore(t, dir)).Shards[0].Primary().Node
		verify(t, home, dir)
		equal(t, receiveSorted(t, home, "far", 1), "far")
		contains(t, harness.CLI(t, home, "task", "ls", "source"), "far")
	})
	eachFormat5(t, "postgres", func(t *testing.T, dir string) {
		dump, err := os.ReadFile(filepath.Join(dir, "log.sql"))
		check(t, err)
		old := startPostgres(t)
		old.exec(string(dump))
		out := mustRefuse(t, "serve", "--data", t.TempDir(), "--node", "a", "--cluster-database-url", old.url,
			"--cluster-secret-file", secretFile(t, clusterSecret), "--frontends", "sqs", "--sqs-listen", "127.0.0.1:0",
			"--admin-listen", "127.0.0.1:0", "--cluster-listen", "127.0.0.1:0")
		contains(t, out, "'broker backup create'")
		verify(t, startCluster(t, startPostgres(t), restore(t, dir)).Primary().Node, dir)
	})
}
