//go:build unix

package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	shardedGroups = 8 // enough for both partitions of a FIFO queue
	movedMessages = 4
)

func startShards(t *testing.T, prepare func(*harness.Member)) *harness.Cluster {
	return harness.StartShardsWith(t, 2, func(m *harness.Member) {
		m.ExpectedProblem = "the broker time is" // if this machine's clock is behind the data
		prepare(m)
	},
		"--cluster-secret-file", secretFile(t, "the secret of the stored shards"),
		"--set", "queues={jobs: {shards: all}}",
		"--set", "policies=[{name: jobs, match: jobs, visibility_timeout: 11m}]")
}

// freezeShards stores two killed shards with partitioned queues, an unfinished move and an unfinished deletion. They use the
// real time, so the checks must not depend on anything that expires.
func freezeShards(t *testing.T, folder string) {
	c := startShards(t, func(*harness.Member) {})
	home, other := c.Shards[0].Primary().Node, c.Shards[1].Primary().Node
	for line := range strings.Lines(`policy set jobs --match jobs --visibility-timeout 77m
		queue create orders.fifo --fifo --shards all --dedup-scope group
		queue create far --shards 1
		queue create deleted --shards 1
		queue create source --shards 1
		queue create target --shards 1
		pub jobs on-0
		pub far in-flight
		pub deleted gone`) {
		harness.CLI(t, home, strings.Fields(line)...)
	}
	harness.CLI(t, other, "pub", "jobs", "on-1")
	sendToGroups(t, home, "old")
	f := facts{Edition: currentEdition}
	f.ReceiptHandle = receive(t, harness.DialSQS(t, home), "far", 1, "in-flight")[0].ReceiptHandle
	for i := range movedMessages {
		harness.CLI(t, home, "pub", "source", fmt.Sprint(i))
	}
	harness.CLI(t, home, "queue", "move", "source", "target", "--rate", "1", "--yes")
	awaitMessages(t, home, "target", 1)
	c.Shards[1].Kill()
	if harness.DialSQS(t, home).Call("DeleteQueue", map[string]string{"QueueUrl": queueURL("deleted")}, nil) == nil {
		t.Fatal("the deletion finished although the queue's shard is down")
	}
	c.Shards[0].Kill()

	dir := t.TempDir()
	for _, m := range c.Members() {
		check(t, os.Rename(m.Dir, filepath.Join(dir, m.Name)))
	}
	writeFacts(t, dir, &f)
	pack(t, dir, filepath.Join(folder, "shards.zip"))
}

func TestReleasedShardsAreReadable(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	eachVersion(t, allVersions, "shards", func(t *testing.T, dir, _ string) {
		if hasJetStreamLog(dir) {
			verifyRefusal(t, dir)
			verifyShardBackups(t, dir)
			return
		}
		c := startShards(t, func(m *harness.Member) { check(t, os.Rename(filepath.Join(dir, m.Name), m.Dir)) })
		home, other := c.Shards[0].Primary().Node, c.Shards[1].Primary().Node
		awaitMove(t, home)
		verifyShards(t, home, other, readFacts(t, dir))

		// A partition that had outlived the deletion would pass its message to the new queue.
		check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
			return command(t, "queue", "create", "deleted", "--shards", "1", "--admin", "http://"+home.Admin).Run() == nil, nil
		}))
		receive(t, harness.DialSQS(t, other), "deleted", 10)
	})
}

// verifyShardBackups restores the backups that the shards made before the move and the deletion began.
func verifyShardBackups(t *testing.T, dir string) {
	backups := map[string]string{"a0": "backup-0.tar", "a1": "backup-1.tar"}
	c := startShards(t, func(m *harness.Member) {
		if name, ok := backups[m.Name]; ok {
			runOffline(t, "restore", filepath.Join(dir, name), "--data", m.Dir, "--node", m.Name)
		}
	})
	home, other := c.Shards[0].Primary().Node, c.Shards[1].Primary().Node

	// Shard 0's backup is the later one. If it has heard from shard 1 in between, that shard is suspended.
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		resume := []string{"shard", "resume", "1", "--admin", "http://" + home.Admin}
		preview, _ := command(t, resume...).CombinedOutput() // fails, whether or not the shard is suspended
		if id := regexp.MustCompile(`--preview (\w+)`).FindSubmatch(preview); id != nil {
			out, err := command(t, append(resume, "--yes", "--preview", string(id[1]))...).CombinedOutput()
			outdated := strings.Contains(string(out), "differ from preview") // the shards have only just started
			if err != nil && !outdated {
				t.Fatalf("resume shard 1: %v\n%s", err, out)
			}
		}
		return command(t, "queue", "peek", "far", "--admin", "http://"+home.Admin).Run() == nil, nil
	}))
	verifyShards(t, home, other, readFacts(t, dir))
}

func verifyShards(t *testing.T, home, other *harness.Node, f *facts) {
	sqs := harness.DialSQS(t, home)
	if f.Edition >= 2 { // before, the API could not override a file's policy
		equal(t, harness.DialSQS(t, other).Attributes(t, queueURL("jobs"))["VisibilityTimeout"], "4620")
	}
	equal(t, receiveSorted(t, other, "jobs", 2), "on-0 on-1")

	harness.CLI(t, home, "queue", "move", "source", "target", "--yes", "--wait")
	equal(t, receiveSorted(t, home, "target", movedMessages), "0 1 2 3")
	receive(t, sqs, "target", 10)

	check(t, sqs.Delete(queueURL("far"), f.ReceiptHandle))
	equal(t, strings.Contains(harness.CLI(t, home, "queue", "peek", "far", "-o", "json"), `"body"`), false)

	// Each group must stay on its shard, where the old message in flight blocks the new one.
	sendToGroups(t, other, "new")
	equal(t, receiveSorted(t, home, "orders.fifo", shardedGroups), strings.TrimSpace(strings.Repeat("old ", shardedGroups)))
	receive(t, sqs, "orders.fifo", 10)
}

// awaitMove waits for the stored task to end. It fails if the files are older than core.MaxMoveTime.
func awaitMove(t *testing.T, n *harness.Node) {
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		tasks := harness.CLI(t, n, "task", "ls", "source")
		return strings.Contains(tasks, "completed") || strings.Contains(tasks, "failed"), nil
	}))
}

func sendToGroups(t *testing.T, n *harness.Node, body string) {
	sqs := harness.DialSQS(t, n)
	for i := range shardedGroups {
		_, err := sqs.Send(harness.SQSSend{
			QueueUrl: queueURL("orders.fifo"), MessageBody: body, MessageGroupId: fmt.Sprint(i), MessageDeduplicationId: body,
		})
		check(t, err)
	}
}

// receiveSorted waits for count messages, and leaves them in flight. It returns their sorted bodies, separated by spaces.
func receiveSorted(t *testing.T, n *harness.Node, queue string, count int) string {
	t.Helper()
	sqs := harness.DialSQS(t, n)
	var bodies []string
	for range count {
		got, err := sqs.Receive(queueURL(queue), 1, 20)
		if err != nil || len(got) != 1 {
			t.Fatalf("queue %s: got %v, %v after the messages %q; want another one", queue, got, err, bodies)
		}
		bodies = append(bodies, got[0].Body)
	}
	slices.Sort(bodies)
	return strings.Join(bodies, " ")
}
