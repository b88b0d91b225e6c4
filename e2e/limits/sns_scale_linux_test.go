package limits

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestSNSReachesManyQueues publishes as a user with an ACL, within 1 GiB, before and after a crash. A soak run has 5,000 queues.
func TestSNSReachesManyQueues(t *testing.T) {
	tier.Integration(t)
	for _, raw := range []bool{false, true} {
		t.Run(fmt.Sprint("raw=", raw), func(t *testing.T) { publishToManyQueues(t, harness.SoakOr(300, 5000), raw) })
	}
}

func publishToManyQueues(t *testing.T, queues int, raw bool) {
	dir := t.TempDir()
	acl, config := filepath.Join(dir, "acl"), filepath.Join(dir, "broker.yaml")
	must(t, os.WriteFile(acl, fmt.Appendf(nil, "user %s\nqueue all a-*\ntopic all sns/#\nuser %s\nqueue all b-*\n", writer, victim), 0o600))
	must(t, os.WriteFile(config, fmt.Appendf(nil, memoryConfig, acl, writer, victim, abusePassword, deadLetterQueue), 0o600))
	r := &memoryRun{
		memoryCase: memoryCase{limit: 1024}, t: t, phaseStart: time.Now(),
		args: harness.WithAllProtocols("--config", config, "--memory-limit", "1GiB", "--data", filepath.Join(dir, "data")),
	}
	t.Cleanup(r.goroutines.Wait)
	r.serve()
	connect := func() (*sqsClient, harness.SNSClient) {
		c := r.login(loginSQS, r.node.SQS, writer).(*sqsClient)
		return c, harness.SNSClient{Conn: c.conn, Key: c.key}
	}
	sqs, sns := connect()
	must(t, sns.CreateTopic("t"))
	for i := range queues {
		sqs.create(destination{queueKind, fmt.Sprint("a-", i)})
		must(t, sqs.sync())
		_, err := sns.Subscribe("t", fmt.Sprint("a-", i), "RawMessageDelivery", fmt.Sprint(raw))
		must(t, err)
	}
	r.endPhase("subscribe")

	var sent []string
	publish := func() {
		for _, size := range []int{1 << 10, 16 << 10, 256 << 10} {
			sent = append(sent, noise(size))
			_, err := sns.Publish("t", sent[len(sent)-1])
			must(t, err)
		}
		for _, size := range []int{1500, 16 << 10} { // the first is too small to be stored once for all queues
			params := []string{"TopicArn", harness.TopicARN + "t"}
			for i := range 10 {
				entry := fmt.Sprint("PublishBatchRequestEntries.member.", i+1)
				sent = append(sent, noise(size))
				params = append(params, entry+".Id", fmt.Sprint(i), entry+".Message", sent[len(sent)-1])
			}
			_, err := sns.Call("PublishBatch", params...)
			must(t, err)
		}
		r.endPhase("publish")
	}
	publish()
	r.crash()
	_, sns = connect()
	publish()
	for i := range queues {
		r.awaitMessages(fmt.Sprint("a-", i), len(sent))
	}
	sqs, _ = connect()
	for len(sent) > 0 {
		var out struct{ Messages []harness.SQSMessage }
		sqs.call("ReceiveMessage", map[string]any{"QueueUrl": sqsURL(fmt.Sprint("a-", queues-1)), "VisibilityTimeout": 3600, "WaitTimeSeconds": 20}, &out)
		must(t, sqs.sync())
		if len(out.Messages) == 0 {
			t.Fatalf("%d messages are missing", len(sent))
		}
		envelope := struct{ Message string }{out.Messages[0].Body}
		if !raw {
			must(t, json.Unmarshal([]byte(envelope.Message), &envelope))
		}
		i := slices.Index(sent, envelope.Message)
		if i < 0 {
			t.Fatalf("received the unexpected message %.100q", envelope.Message)
		}
		sent = slices.Delete(sent, i, i+1)
	}
	r.endPhase("receive")
}
