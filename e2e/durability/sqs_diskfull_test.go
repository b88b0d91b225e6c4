package durability

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters for the full-disk tests.
const (
	diskSize           = "96m"
	diskBodyBytes      = 50_000
	maxDiskSends       = 20_000 // far more messages than fit on the disk
	diskVisibility     = "43200"
	diskReclaimTimeout = 60 * time.Second
	diskRejections     = 2000
)

// TestFullDiskRefusesProducersOnly fills a small disk. Producers must get 503 with a reason until consumers
// free space. No acknowledged message may be lost, even across a restart on the full disk.
func TestFullDiskRefusesProducersOnly(t *testing.T) {
	tier.Integration(t)
	data := smallDisk(t, diskSize)
	n := harness.StartNode(t, "--data", data)
	client := harness.DialSQS(t, n)
	attributes := map[string]string{"VisibilityTimeout": diskVisibility}
	queue := client.CreateQueue(t, "q", attributes)
	sent := make(map[string]bool)
	fillQueue(t, client, queue, sent)
	t.Logf("%d messages of %d bytes fit on %s", len(sent), diskBodyBytes, diskSize)

	if code := n.Stop(); code != 0 {
		t.Errorf("the broker got SIGTERM while its disk was full and exited with code %d, want 0\n%s", code, n.Log)
	}
	n = harness.StartNode(t, "--data", data)
	client = harness.DialSQS(t, n)
	queue = client.CreateQueue(t, "q", attributes)

	drainQueue(t, client, queue, sent)
	n.RequireAlive()
	err := harness.Eventually(diskReclaimTimeout, func() (bool, error) {
		_, err := client.Send(harness.SQSSend{QueueUrl: queue, MessageBody: "after"})
		if rejected := (*harness.StatusError)(nil); errors.As(err, &rejected) && rejected.Status == 503 {
			return false, nil
		}
		return err == nil, err
	})
	if err != nil {
		t.Fatalf("sends are still rejected after the queue was drained: %v\n%s", err, n.Log)
	}
	got, err := client.Receive(queue, 10, 1)
	if err != nil || len(got) != 1 || got[0].Body != "after" {
		t.Errorf("got %d messages, error %v; want only the message that was sent after space was freed", len(got), err)
	}
	n.RequireAlive()
}

// fillQueue sends until the broker rejects a message, and verifies that the error mentions the disk.
func fillQueue(t *testing.T, client *harness.SQSClient, queue string, sent map[string]bool) {
	t.Helper()
	padding := harness.RandomText(harness.NewRand(t), diskBodyBytes)
	for i := range maxDiskSends {
		at := i % (diskBodyBytes / 2)
		out, err := client.Send(harness.SQSSend{QueueUrl: queue, MessageBody: padding[at:] + padding[:at]})
		if err == nil {
			sent[out.MessageId] = true
			continue
		}
		rejected := (*harness.StatusError)(nil)
		if !errors.As(err, &rejected) || rejected.Status != 503 || !strings.Contains(strings.ToLower(rejected.Body), "disk") {
			t.Fatalf("send %d: %v; want status 503 with an error message that mentions the disk", i, err)
		}
		if len(sent) == 0 {
			t.Fatal("the first send was rejected")
		}
		return
	}
	t.Fatalf("%d sends of %d bytes were accepted on a disk of size %s, want a disk-full error",
		maxDiskSends, diskBodyBytes, diskSize)
}

// drainQueue receives and deletes messages and verifies that every sent message arrives exactly once.
func drainQueue(t *testing.T, client *harness.SQSClient, queue string, sent map[string]bool) {
	t.Helper()
	missing := len(sent)
	for missing > 0 {
		got, err := client.Receive(queue, 10, 2)
		if err != nil {
			t.Fatalf("receive on a full disk: %v", err)
		}
		if len(got) == 0 {
			t.Fatalf("%d of %d acknowledged messages are missing", missing, len(sent))
		}
		for _, m := range got {
			if left, known := sent[m.MessageId]; known && left {
				sent[m.MessageId] = false
				missing--
			} else if known {
				t.Errorf("message %s was delivered twice", m.MessageId)
			} // an unknown ID is not an error: the broker may have stored a message whose send failed
			if err := client.Delete(queue, m.ReceiptHandle); err != nil {
				t.Fatalf("delete on a full disk: %v", err)
			}
		}
	}
}

// smallDisk mounts a file system of the given size and returns its path.
func smallDisk(t *testing.T, size string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "disk")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	mountDisk(t, dir, size)
	return dir
}

// TestDiskFilledByAnotherProcess fills the disk under load, so that even the write-ahead log cannot be
// written. Every acknowledged message must be kept, and the broker must recover once space is freed.
func TestDiskFilledByAnotherProcess(t *testing.T) {
	tier.Integration(t)
	data := smallDisk(t, diskSize)
	n := harness.StartNode(t, "--data", data)
	client := harness.DialSQS(t, n)
	queue := client.CreateQueue(t, "q", map[string]string{"VisibilityTimeout": diskVisibility})
	padding := harness.RandomText(harness.NewRand(t), diskBodyBytes)

	var stop atomic.Bool
	var rejected atomic.Int64
	var load sync.WaitGroup
	acked := make([]map[string]bool, crashProducers)
	for i := range acked {
		acked[i] = make(map[string]bool)
		client := harness.DialSQS(t, n)
		load.Go(func() {
			for !stop.Load() {
				out, err := client.Send(harness.SQSSend{QueueUrl: queue, MessageBody: padding})
				var statusErr *harness.StatusError
				switch {
				case err == nil:
					acked[i][out.MessageId] = true
				case errors.As(err, &statusErr) && statusErr.Status == 503:
					rejected.Add(1)
				default:
					t.Errorf("send: %v", err)
					return
				}
			}
		})
	}
	filler := filepath.Join(data, "hog")
	fillDisk(t, filler)
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) { return rejected.Load() > 0, nil }); err != nil {
		t.Errorf("the disk is full, but the broker did not reject any send: %v", err)
	}
	n.RequireAlive()
	// Start a consumer while the disk is full. Its requests may block until space is freed, but must not fail.
	consumer := harness.DialSQS(t, n)
	var consumed []harness.SQSMessage
	load.Go(func() { consumed = consumeSome(t, consumer, queue) })
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) { return rejected.Load() > diskRejections, nil }); err != nil {
		t.Errorf("timed out waiting for the broker to reject enough sends on the full disk: %v", err)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	stop.Store(true)
	load.Wait()
	sent := make(map[string]bool)
	for _, ids := range acked {
		maps.Copy(sent, ids)
	}
	t.Logf("%d messages acknowledged, %d rejected, %d consumed while the disk was full", len(sent), rejected.Load(), len(consumed))
	for _, m := range consumed {
		delete(sent, m.MessageId)
	}
	drainQueue(t, client, queue, sent)
	n.RequireAlive()
}

// consumeSome receives ten messages and deletes them one by one.
func consumeSome(t *testing.T, client *harness.SQSClient, queue string) []harness.SQSMessage {
	got, err := client.Receive(queue, 10, 1)
	if err != nil {
		t.Errorf("receive on a disk without space: %v", err)
		return nil
	}
	for _, m := range got {
		if err := client.Delete(queue, m.ReceiptHandle); err != nil {
			t.Errorf("delete on a disk without space: %v", err)
		}
	}
	return got
}

// fillDisk writes to file until the disk is full.
func fillDisk(t *testing.T, file string) {
	t.Helper()
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	block := make([]byte, 64<<10)
	for {
		if _, err := f.Write(block); errors.Is(err, syscall.ENOSPC) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
	}
}
