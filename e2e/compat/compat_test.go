//go:build unix

// Package compat tests that this build reads the data directories, backups and replication logs of every release. Never
// change the files in testdata; see docs/reference/compatibility.md.
package compat

import (
	"archive/zip"
	"encoding/json"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// facts holds the values that the broker chose when a version's files were created.
type facts struct {
	Edition         int    // says which data the files have; see currentEdition
	ReceiptHandle   string // of the message in flight
	DeadLetterID    string
	PacketID        uint16 // of the unacknowledged MQTT delivery
	SubscriptionARN string
	Certificate     string   // file name of the SNS signing certificate, which is derived from its contents
	Metrics         []string // see scrape
	DefinitionsKey  []byte   `json:",omitempty"` // the file definitions.key, which no backup contains
	Standby         string   `json:",omitempty"` // the broker that has yet to apply the end of the log
}

// currentEdition rises whenever TestFreeze stores more, so that new checks can skip the files of earlier releases. Edition 1
// adds the data of fillGroups and fillSite, edition 2 that of fillWorker and fillUserKey, edition 3 that of fillHistory
// and fillSchedules, and edition 4 that of fillJobs and fillHistoryGap.
const currentEdition = 4

// interimFolder holds the files of commits between releases. The basic tier skips them.
const interimFolder = "interim"

// Patterns of the folders in testdata.
var (
	releases    = []string{"*"}
	allVersions = []string{"*", filepath.Join(interimFolder, "*")}
)

// eachVersion runs a parallel subtest for every matching version that has the named archive. It passes the unpacked files,
// and the version's folder.
func eachVersion(t *testing.T, patterns []string, archive string, test func(t *testing.T, dir, folder string)) {
	for _, pattern := range patterns {
		names, err := filepath.Glob(filepath.Join("testdata", pattern, archive+".zip"))
		if len(names) == 0 {
			t.Fatalf("no folder %s has %s.zip: %v", pattern, archive, err)
		}
		for _, name := range names {
			folder := filepath.Dir(name)
			t.Run(filepath.Base(folder)+"/"+archive, func(t *testing.T) {
				t.Parallel()
				test(t, unpack(t, name), folder)
			})
		}
	}
}

func readFacts(t *testing.T, dir string) (f *facts) {
	b, err := os.ReadFile(filepath.Join(dir, "facts.json"))
	check(t, err)
	check(t, json.Unmarshal(b, &f))
	return f
}

func TestReleasedDataIsReadable(t *testing.T) {
	t.Parallel()
	versions := tier.Size(t, releases, allVersions)
	eachVersion(t, versions, "data", func(t *testing.T, dir, folder string) {
		verifyStandalone(t, dir, readFacts(t, folder))
	})
	eachVersion(t, versions, "backup", func(t *testing.T, dir, folder string) {
		data, f := filepath.Join(t.TempDir(), "data"), readFacts(t, folder)
		runOffline(t, "restore", filepath.Join(dir, "backup.tar"), "--data", data)
		if f.DefinitionsKey != nil {
			check(t, os.WriteFile(filepath.Join(data, "definitions.key"), f.DefinitionsKey, 0o600))
		}
		verifyStandalone(t, data, f)
	})
}

func TestReleasedDefinitionsCanBeImported(t *testing.T) {
	t.Parallel()
	names, err := filepath.Glob(filepath.Join("testdata", "*", "definitions.json"))
	if len(names) == 0 {
		t.Fatalf("no version has definitions.json: %v", err)
	}
	for _, name := range names {
		t.Run(filepath.Base(filepath.Dir(name)), func(t *testing.T) {
			t.Parallel()
			n := harness.StartNode(t, "--data", t.TempDir())
			harness.CLI(t, n, "definitions", "import", name, "--yes")
			contains(t, harness.CLI(t, n, "queue", "show", "orders", "-o", "json"), `"visibility_timeout": "12h"`)
			contains(t, harness.CLI(t, n, "user", "quota", "ls"), " 77 ")
		})
	}
}

func verifyStandalone(t *testing.T, data string, f *facts) {
	runOffline(t, "store", "verify", data)
	verify(t, start(t, data), f)
}

func verify(t *testing.T, n *harness.Node, f *facts) {
	verifyQueues(t, n, f)
	verifyTopics(t, n, f)
	if f.Edition >= 1 {
		verifyGroups(t, n)
		verifySite(t, n)
	}
	if f.Edition >= 2 {
		verifyWorker(t, n)
		verifyUserKey(t, n)
	}
	if f.Edition >= 3 {
		verifyHistory(t, n)
		verifySchedules(t, n)
	}
	if f.Edition >= 4 {
		verifyHistoryGap(t, n)
		verifyJobs(t, n)
	}
	verifyMetrics(t, n, f)
}

// verifyMetrics repeats the scrape, because the first one omits the metrics that a slow machine cannot read in time.
func verifyMetrics(t *testing.T, n *harness.Node, f *facts) {
	var missing []string
	err := harness.Eventually(harness.StopTimeout, func() (bool, error) {
		metrics := scrape(t, n)
		missing = slices.DeleteFunc(slices.Clone(f.Metrics), func(m string) bool { return slices.Contains(metrics, m) })
		return len(missing) == 0, nil
	})
	if err != nil {
		t.Errorf("these metrics are missing, or have another type or other labels:\n%s", strings.Join(missing, "\n"))
	}
}

func verifyQueues(t *testing.T, n *harness.Node, f *facts) {
	contains(t, harness.CLI(t, n, "queue", "show", "orders"), "billing")
	contains(t, harness.CLI(t, n, "queue", "show", "urgent", "-o", "json"), `"retention": "unlimited"`)
	sqs := harness.DialSQS(t, n)
	attribute := func(queue, name string) string { return sqs.Attributes(t, queueURL(queue))[name] }
	contains(t, attribute("failing", "RedrivePolicy"), harness.QueueARN+"dead")
	equal(t, attribute("orders", "VisibilityTimeout"), "43200")

	equal(t, attribute("orders", "ApproximateNumberOfMessagesNotVisible"), "1")
	equal(t, receive(t, sqs, "orders", 10, "ready")[0].MessageAttributes["color"].StringValue, "red")
	check(t, sqs.SetVisibility(queueURL("orders"), f.ReceiptHandle, 0))
	equal(t, receive(t, sqs, "orders", 10, "in-flight")[0].Attributes["ApproximateReceiveCount"], "2")

	dead := receive(t, sqs, "dead", 10, "poison")[0]
	equal(t, dead.MessageId, f.DeadLetterID)
	equal(t, dead.Attributes["DeadLetterQueueSourceArn"], harness.QueueARN+"failing")
	receive(t, sqs, "failing", 10)

	harness.CLI(t, n, "pub", "jobs.fifo", "duplicate", "--group", "g", "--dedup-id", "1")
	equal(t, receive(t, sqs, "jobs.fifo", 10, "first", "second")[1].Attributes["MessageGroupId"], "g")
	receive(t, sqs, "urgent", 10, "high", "low")

	receive(t, sqs, "later", 10)
	equal(t, attribute("later", "ApproximateNumberOfMessagesDelayed"), "1")
	contains(t, harness.CLI(t, n, "queue", "peek", "later", "-o", "json"), `"body":"delayed"`)
}

func verifyTopics(t *testing.T, n *harness.Node, f *facts) {
	harness.CLI(t, n, "topic", "pub", "fan/out", "filtered", "--attribute", "color=blue")
	harness.CLI(t, n, "topic", "pub", "fan/out", "new", "--attribute", "color=red")
	sqs := harness.DialSQS(t, n)
	for _, queue := range fanOutQueues() {
		receive(t, sqs, queue, 10, sharedBody(), "new")
	}

	harness.CLI(t, n, "topic", "pub", "news", "update")
	stomp := subscribeDurably(t, n)
	equal(t, stomp.Next(t).Body, "headline")
	equal(t, stomp.Next(t).Body, "update")

	mqtt := dialSession(t, n)
	equal(t, mqtt.SessionPresent, true)
	resent := mqtt.Next(t)
	equal(t, resent.Topic+" "+string(resent.Payload), "sensors/1 21.5")
	equal(t, resent.PacketID, f.PacketID)
	harness.CLI(t, n, "topic", "pub", "sensors/2", "19")
	equal(t, string(mqtt.Next(t).Payload), "19")
	mqtt.Subscribe(t, "state/#", 1)
	retained := mqtt.Next(t)
	equal(t, retained.Topic+" "+string(retained.Payload), "state/door open")

	topic, err := sqs.SNS().Call("GetTopicAttributes", "TopicArn", harness.TopicARN+"events")
	check(t, err)
	contains(t, string(topic), "<value>Events</value>")
	equal(t, notify(t, sqs, f), f.Certificate)
}

// notify publishes two SNS messages, of which the subscription's filter accepts one. It deletes that notification and
// returns the file name of the certificate that signed it.
func notify(t *testing.T, sqs *harness.SQSClient, f *facts) string {
	for _, body := range []string{`{"kind":"other"}`, `{"kind":"wanted"}`} {
		_, err := sqs.SNS().Publish("events", body)
		check(t, err)
	}
	got, err := sqs.Receive(queueURL("notified"), 10, 0)
	if err != nil || len(got) != 1 {
		t.Fatalf("got the notifications %v, %v; want one", got, err)
	}
	var envelope struct{ Message, SigningCertURL string }
	check(t, json.Unmarshal([]byte(got[0].Body), &envelope))
	equal(t, envelope.Message, `{"kind":"wanted"}`)
	check(t, sqs.Delete(queueURL("notified"), got[0].ReceiptHandle))
	list, err := sqs.SNS().Call("ListSubscriptionsByTopic", "TopicArn", harness.TopicARN+"events")
	check(t, err)
	equal(t, list.Text("SubscriptionArn"), f.SubscriptionARN)
	return path.Base(envelope.SigningCertURL)
}

// scrape returns the broker's metrics in the form "TYPE NAME{LABEL,...}". It leaves out those that depend on the platform.
func scrape(t *testing.T, n *harness.Node) (metrics []string) {
	_, page, err := harness.Get(t, "http://"+n.Admin+"/metrics")
	check(t, err)
	values := regexp.MustCompile(`="[^"]*"`)
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (broker_\w+) (\w+)\n\w+(\{.*\})?`).FindAllStringSubmatch(string(page), -1) {
		if !strings.HasPrefix(m[1], "broker_disk_") {
			metrics = append(metrics, m[2]+" "+m[1]+values.ReplaceAllString(m[3], ""))
		}
	}
	return metrics
}

// A body of this size is stored once for this many queues.
func sharedBody() string     { return strings.Repeat("shared body ", 400) }
func fanOutQueues() []string { return []string{"fan1", "fan2", "fan3", "fan4"} }

func queueURL(name string) string { return "http://localhost/000000000000/" + name }

func start(t *testing.T, data string) *harness.Node {
	return harness.StartNode(t, append(harness.WithAllProtocols("--data", data), siteSettings()...)...)
}

func subscribeDurably(t *testing.T, n *harness.Node) *harness.STOMPClient {
	c := harness.DialSTOMP(t, n.STOMP, "client-id", "reader")
	c.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/news", "ack", "client", "activemq.subscriptionName", "all")
	return c
}

func dialSession(t *testing.T, n *harness.Node) *harness.MQTTClient {
	return harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "device", Expiry: 86400})
}

// receive receives up to limit messages, which must have the given bodies.
func receive(t *testing.T, sqs *harness.SQSClient, queue string, limit int, want ...string) []harness.SQSMessage {
	t.Helper()
	got, err := sqs.Receive(queueURL(queue), limit, 0)
	if err != nil || !slices.EqualFunc(got, want, func(m harness.SQSMessage, body string) bool { return m.Body == body }) {
		t.Fatalf("queue %s: got %.80v, %v; want the bodies %.80q", queue, got, err, want)
	}
	return got
}

// awaitMessages waits until a queue exists and has the given number of ready messages.
func awaitMessages(t *testing.T, n *harness.Node, queue string, want int) {
	t.Helper()
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		var q struct{ Stats struct{ Ready int } }
		_, body, err := harness.Get(t, "http://"+n.Admin+"/api/v1/queues/"+queue)
		return json.Unmarshal(body, &q) == nil && q.Stats.Ready == want, err
	}))
}

func command(t *testing.T, args ...string) *exec.Cmd {
	return exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), args...)
}

func runOffline(t *testing.T, args ...string) {
	t.Helper()
	if out, err := command(t, args...).CombinedOutput(); err != nil {
		t.Fatalf("broker %q: %v\n%s", args, err, out)
	}
}

func unpack(t *testing.T, name string) string {
	r, err := zip.OpenReader(name)
	check(t, err)
	defer r.Close()
	dir := t.TempDir()
	check(t, os.CopyFS(dir, r))
	return dir
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func contains(t *testing.T, text, want string) {
	t.Helper()
	if !strings.Contains(text, want) {
		t.Errorf("%q is missing from:\n%s", want, text)
	}
}
