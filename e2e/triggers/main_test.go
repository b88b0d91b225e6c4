// Package triggers tests triggers in broker processes: with AWS's Lambda emulator, through failovers and worker outages,
// under a delivery rate, and as operators see them. The script .ci/lambda installs the emulator and the handlers' libraries.
package triggers

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await polls until the condition holds.
func await(t testing.TB, what string, condition func() bool) {
	t.Helper()
	err := harness.Eventually(harness.StartTimeout, func() (bool, error) { return condition(), nil })
	if err != nil {
		t.Fatalf("waiting for %s: %v", what, err)
	}
}

func writeConfig(t testing.TB, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "broker.yaml")
	noError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// reload replaces the node's configuration file, and signals the node to read it.
func reload(t *testing.T, n *harness.Node, path, text string) {
	t.Helper()
	noError(t, os.WriteFile(path, []byte(text), 0o600))
	noError(t, n.Cmd.Process.Signal(syscall.SIGHUP))
}

// send sends the messages in order.
func send(t testing.TB, n *harness.Node, queue string, messages []harness.SQSSend) {
	t.Helper()
	client, err := harness.NewSQSClient(n.SQS, harness.StartTimeout)
	noError(t, err)
	defer client.Conn.Close()
	for batch := range slices.Chunk(messages, 10) {
		for i := range batch {
			batch[i].Id = strconv.Itoa(i)
		}
		var out struct{ Failed []any }
		noError(t, client.Call("SendMessageBatch", map[string]any{"QueueUrl": queue, "Entries": batch}, &out))
		if len(out.Failed) > 0 {
			t.Fatalf("send to %s: %v", queue, out.Failed)
		}
	}
}

// numbered returns messages whose bodies count from 0. In a FIFO queue, the group is the number modulo groups.
func numbered(queue string, count int) []harness.SQSSend {
	messages := make([]harness.SQSSend, count)
	for i := range messages {
		messages[i].MessageBody = strconv.Itoa(i)
		if isFIFO(queue) {
			messages[i].MessageGroupId = strconv.Itoa(i % groups)
			messages[i].MessageDeduplicationId = strconv.Itoa(i)
		}
	}
	return messages
}

const groups = 100

func isFIFO(queue string) bool { return strings.HasSuffix(queue, ".fifo") }

// awaitEmpty waits until every message of the queue has been deleted or dead-lettered.
func awaitEmpty(t testing.TB, n *harness.Node, queue string) {
	t.Helper()
	var q struct{ Stats adminapi.Stats }
	err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		response, err := http.Get("http://" + n.Admin + "/api/v1/queues/" + queue)
		if err != nil {
			return false, err
		}
		defer response.Body.Close()
		q.Stats = adminapi.Stats{}
		err = json.NewDecoder(response.Body).Decode(&q)
		return response.StatusCode == http.StatusOK && q.Stats.Messages == 0 && !q.Stats.Partial, err
	})
	if err != nil {
		t.Fatalf("%s is not empty: %v\n%+v\n%s", queue, err, q.Stats, n.Log)
	}
}

// deadLetters consumes the queue's dead-letter queue, whose name starts with "dead-", and returns the sorted bodies.
func deadLetters(t *testing.T, n *harness.Node, queue string) (bodies []string) {
	t.Helper()
	client := harness.DialSQS(t, n)
	queue = "dead-" + queue
	for client.Attributes(t, queue)["ApproximateNumberOfMessages"] != "0" {
		messages, err := client.Receive(queue, 10, 1)
		noError(t, err)
		for _, m := range messages {
			bodies = append(bodies, m.Body)
			noError(t, client.Delete(queue, m.ReceiptHandle))
		}
	}
	slices.Sort(bodies)
	return bodies
}

// declare returns the entries of the setting "queues" for a queue and its dead-letter queue. Both get the given settings.
func declare(queue string, maxReceives int, settings string) string {
	if isFIFO(queue) {
		settings += ", dedup_scope: group"
	}
	return fmt.Sprintf("  %[1]s: {%[2]s, dead_letter: {queue: dead-%[1]s, max_receives: %[3]d}}\n  dead-%[1]s: {%[2]s}\n",
		queue, settings, maxReceives)
}

// metric returns the sum of the node's series that start with the given text.
func metric(t *testing.T, n *harness.Node, prefix string) (sum int) {
	t.Helper()
	_, body, err := harness.Get(t, "http://"+n.Admin+"/metrics")
	noError(t, err)
	series := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(prefix) + `.* (\d+)$`)
	for _, match := range series.FindAllStringSubmatch(string(body), -1) {
		value, err := strconv.Atoi(match[1])
		noError(t, err)
		sum += value
	}
	return sum
}

// event is the part of Lambda's SQS event that the tests' own workers read.
type event struct {
	Records []struct {
		MessageID  string
		Body       int `json:",string"`
		Attributes struct {
			ApproximateReceiveCount int `json:",string"`
		}
	}
}
