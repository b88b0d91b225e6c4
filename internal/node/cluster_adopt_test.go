package node_test

import (
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	internal "github.com/leasemq/broker/internal/node"
	"github.com/leasemq/broker/internal/status"
)

// Adopt turns a standalone broker's data into the initial data of a cluster. The cluster must keep the messages and
// accept the receipt handles that the standalone broker issued.
func TestClusterAdoptsStandaloneData(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old := filepath.Join(dir, "old")
	n := run(t, broker.Data(old))
	client := signingClient(n, "us-east-1", "x", "x", "")
	q, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: aws.String("q")})
	if err != nil {
		t.Fatal(err)
	}
	for _, body := range []string{"taken", "one", "two"} {
		if _, err := client.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: q.QueueUrl, MessageBody: &body}); err != nil {
			t.Fatal(err)
		}
	}
	got, err := client.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: q.QueueUrl, VisibilityTimeout: 3600})
	if err != nil || len(got.Messages) != 1 {
		t.Fatalf("received %d messages (error %v), want 1", len(got.Messages), err)
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	for from, want := range map[string]string{filepath.Join(dir, "none"): "is not the data directory of a standalone broker", old: "is not an empty directory"} {
		if err := internal.Adopt(from, old, log); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("adopt %s: %v, want %q", from, err, want)
		}
	}
	if err := internal.Adopt(old, filepath.Join(dir, "a"), log); err != nil {
		t.Fatal(err)
	}

	c := startClusterIn(t, dir)
	c.await("both brokers to request a reseed on node a", func(st status.Cluster) bool {
		const want = "waiting for 'broker cluster reseed --confirm a' on node a"
		return strings.HasPrefix(st.Nodes[0].Warning, want) && strings.HasPrefix(st.Nodes[1].Warning, want)
	})
	if b := backUp(t, c.nodes[0], "waiting"); internal.Adopt(b.Path, filepath.Join(dir, "again"), log) != nil {
		t.Error("Adopt rejected a backup of a cluster node; the backup was taken after adoption but before the first reseed")
	}
	for tries := 0; c.reseed(0, "a") != http.StatusNoContent; tries++ { // retry until the other broker is ready
		if tries == 120 {
			t.Fatal("reseed failed")
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.awaitStandby()
	c.stop(0)
	_, err = c.sqs(1).DeleteMessage(t.Context(), &sqs.DeleteMessageInput{
		QueueUrl: aws.String("http://" + c.nodes[1].Addr("sqs") + "/000000000000/q"), ReceiptHandle: got.Messages[0].ReceiptHandle,
	})
	if err != nil {
		t.Errorf("delete with a receipt handle that the standalone broker issued: %v", err)
	}
	c.expectMessages(1, "one", "two")
	if _, err := os.Stat(filepath.Join(old, "LOCK")); err != nil {
		t.Errorf("the original data directory is not intact: %v", err)
	}
}
