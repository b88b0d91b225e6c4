//go:build unix

package compat

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/storage"
)

var freeze = flag.String("freeze", "", "create the folder of this `version` in testdata")

// TestFreeze creates the golden files of a new version. It never replaces those of an existing one.
func TestFreeze(t *testing.T) {
	if *freeze == "" {
		t.Skip("needs -freeze VERSION")
	}
	folder := filepath.Join("testdata", *freeze)
	check(t, os.Mkdir(folder, 0o755))
	t.Run("standalone", func(t *testing.T) { freezeStandalone(t, folder) })
	t.Run("states", func(t *testing.T) { freezeStates(t, folder) })
	t.Run("shards", func(t *testing.T) { freezeShards(t, folder) })
	for _, b := range []backend{embedded(), postgres(), mariaDB()} {
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			b.freeze(t, folder)
		})
	}
}

func freezeStandalone(t *testing.T, folder string) {
	data, backup := newStore(t), t.TempDir()
	fillGroups(t, data)

	// The restart moves the first half of the data to tables. The kill leaves the second half in the write-ahead log.
	f := facts{Edition: currentEdition}
	n := start(t, data)
	fillQueues(t, n, &f)
	fillHistory(t, n)
	if code := n.Stop(); code != 0 {
		t.Fatalf("the broker exited with %d", code)
	}
	n = start(t, data)
	fillTopics(t, n, &f)
	fillSite(t, n)
	fillWorker(t, n)
	fillUserKey(t, n)
	fillSchedules(t, n)
	fillJobs(t, n)
	fillHistoryGap(t, n)
	f.Metrics = scrape(t, n)
	n.Kill()
	pack(t, data, filepath.Join(folder, "data.zip"))

	n = start(t, data)
	dialSession(t, n)
	dialWatcher(t, n)
	dialWorker(t, n)
	harness.CLI(t, n, "backup", "download", filepath.Join(backup, "backup.tar"))
	pack(t, backup, filepath.Join(folder, "backup.zip"))
	exported := harness.CLI(t, n, "definitions", "export")
	check(t, os.WriteFile(filepath.Join(folder, "definitions.json"), []byte(exported), 0o644))
	var err error
	f.DefinitionsKey, err = os.ReadFile(filepath.Join(data, "definitions.key"))
	check(t, err)
	writeFacts(t, folder, &f)
}

func writeFacts(t *testing.T, folder string, f *facts) {
	b, err := json.MarshalIndent(f, "", "  ")
	check(t, err)
	check(t, os.WriteFile(filepath.Join(folder, "facts.json"), append(b, '\n'), 0o644))
}

// newStore creates a store whose last change is in the year 2200. A broker's clock starts no earlier than that change, so
// the stored leases, delays and retention periods have the same time left whenever a test opens the data.
func newStore(t *testing.T) (dir string) {
	dir = t.TempDir()
	db, _, err := storage.Open(storage.Options{Dir: dir})
	check(t, err)
	done := make(chan error, 1)
	db.Submit(&change.Change{
		Time:  time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli(),
		Edits: []change.Edit{{Kind: change.EditDropRecord, Key: []byte("none")}},
	}, func(_ change.Pos, err error) { done <- err })
	check(t, <-done)
	check(t, db.Close())
	return dir
}

// pack archives a directory, after deleting the files that only reserve disk space.
func pack(t *testing.T, dir, name string) {
	check(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if strings.HasPrefix(entry.Name(), "RESERVE") {
			return os.Remove(path)
		}
		b, err := os.ReadFile(path)
		if bytes.Contains(b, []byte(filepath.Dir(dir))) {
			t.Errorf("%s contains a path of this machine", path)
		}
		return err
	}))
	f, err := os.Create(name)
	check(t, err)
	w := zip.NewWriter(f)
	check(t, w.AddFS(os.DirFS(dir)))
	check(t, w.Close())
	check(t, f.Close())
}

func fillQueues(t *testing.T, n *harness.Node, f *facts) {
	for line := range strings.Lines(`queue create dead --retention 0s
		queue create orders --visibility-timeout 12h --tags team=billing --max-messages 100
		queue create failing --dead-letter-queue dead --dead-letter-max-receives 1
		queue create jobs.fifo --fifo
		queue create urgent --priority
		queue create later --delay 15m
		pub orders in-flight
		pub orders ready --attribute color=red --ttl 24h
		pub failing poison
		pub jobs.fifo first --group g --dedup-id 1
		pub jobs.fifo second --group g --dedup-id 2
		pub urgent low --priority 1
		pub urgent high --priority 9
		pub later delayed`) {
		harness.CLI(t, n, strings.Fields(line)...)
	}
	sqs := harness.DialSQS(t, n)
	f.ReceiptHandle = receive(t, sqs, "orders", 1, "in-flight")[0].ReceiptHandle
	poison := receive(t, sqs, "failing", 1, "poison")[0]
	f.DeadLetterID = poison.MessageId
	check(t, sqs.SetVisibility(queueURL("failing"), poison.ReceiptHandle, 0))
	check(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		_, err := sqs.Receive(queueURL("failing"), 1, 0)
		return sqs.Attributes(t, queueURL("dead"))["ApproximateNumberOfMessages"] == "1", err
	}))
}

func fillTopics(t *testing.T, n *harness.Node, f *facts) {
	for _, queue := range fanOutQueues() {
		harness.CLI(t, n, "queue", "create", queue)
		harness.CLI(t, n, "topic", "bind", "fan/#", queue, "--selector", "color = 'red'")
	}
	harness.CLI(t, n, "topic", "pub", "fan/out", sharedBody(), "--attribute", "color=red")
	harness.CLI(t, n, "topic", "pub", "state/door", "open", "--retain")

	stomp := subscribeDurably(t, n)
	stomp.Must(t, "DISCONNECT", "")
	harness.CLI(t, n, "topic", "pub", "news", "headline")

	// An offline session expires by the wall clock, so this client stays connected. It leaves its message unacknowledged.
	mqtt := dialSession(t, n)
	mqtt.Subscribe(t, "sensors/#", 1)
	harness.CLI(t, n, "topic", "pub", "sensors/1", "21.5")
	f.PacketID = mqtt.NextUnacked(t).PacketID

	sqs := harness.DialSQS(t, n)
	harness.CLI(t, n, "queue", "create", "notified")
	check(t, sqs.SNS().CreateTopic("events", "DisplayName", "Events"))
	var err error
	f.SubscriptionARN, err = sqs.SNS().Subscribe("events", "notified", "FilterPolicy", `{"kind":["wanted"]}`, "FilterPolicyScope", "MessageBody")
	check(t, err)
	f.Certificate = notify(t, sqs, f)
}
