package cluster

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// salvageRemedy is the command that a standalone broker must suggest when it finds that its store is damaged.
const salvageRemedy = "broker store salvage"

// maxMessagesPerBlock is the maximum number of test messages that may be lost when one 32 KiB block of a file is
// damaged.
//
// A batch of messages can straddle the start or the end of the block, so the limit allows for two extra batches.
const maxMessagesPerBlock = 32<<10/ledgerBodyBytes + 2*ledgerBatch

// TestDamageMatrixStandalone damages one file of a standalone broker. The broker must never lose messages silently, so
// it must do one of the following:
//   - Deliver every message.
//   - Tell the operator to run "broker store salvage". That command must then produce a working store.
//
// Subtests are named file/damage/shutdown.
func TestDamageMatrixStandalone(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	all := combinations("", "", storeFiles)
	runMatrix(t, all, harness.SoakOr(6, len(all)), 3, runStandaloneDamage)
}

func runStandaloneDamage(t *testing.T, r *rand.Rand, combo combination) {
	ports := freePorts(t, 2)
	m := &member{t: t, name: "standalone", dir: t.TempDir(), sqs: "127.0.0.1:" + ports[0], admin: "127.0.0.1:" + ports[1]}
	m.ports = filepath.Join(m.dir, "ports.json")
	m.args = []string{"--data", m.dataDir(), "--frontends", "sqs", "--sqs-listen", m.sqs, "--admin-listen", m.admin, "--ports-file", m.ports}
	m.start()
	l := newLedger(t, r, m.sqs)
	l.write(100)
	// Restarting the broker makes Pebble write its first table file. Always restart if the test needs a table file to
	// damage, and otherwise restart half of the time.
	if combo.file == "table" || r.IntN(2) == 0 {
		m.stop()
		m.start()
	}
	l.write(300)
	m.shutDown(combo.shutdown)
	damageRandomFile(t, r, m.dataDir(), storeFiles[combo.file], combo.damage)
	_, verifyErr := inspectStore(t, "verify", m.dataDir())

	m.launch()
	if !drainOrRefuse(m, l) {
		l.requireNoLoss()
		return
	}
	m.kill()
	if verifyErr == nil {
		t.Error("'broker store verify' accepted a store that the broker reports as damaged")
	}
	damaged := filepath.Join(m.dir, "damaged")
	must(t, os.Rename(m.dataDir(), damaged))
	report, err := inspectStore(t, "salvage", damaged, m.dataDir())
	must(t, err)
	_, err = inspectStore(t, "verify", m.dataDir())
	must(t, err)
	m.start()
	// If a queue's settings were lost, salvage gives the queue a new name. List all queues and drain each of them, so
	// that the messages are found under any name.
	var queues struct{ QueueUrls []string }
	retry(t, "list the queues", func() error { return l.call("ListQueues", struct{}{}, &queues) })
	for _, l.url = range queues.QueueUrls {
		retry(t, "drain the salvaged queue", l.drain)
	}
	t.Logf("salvage lost %d messages and %d deletes:\n%s", l.missing(), l.revived, report)
	switch lost := l.missing() + l.revived; {
	case lost > 0 && !strings.Contains(report, "may be lost"):
		t.Error("data was lost, but the output of \"broker store salvage\" does not warn about it")
	case lost > 0 && combo.file != "wal" && combo.file != "table":
		t.Error("salvage lost data, but data loss is acceptable only if a write-ahead log or a table file was damaged")
	case lost > maxMessagesPerBlock && combo.damage == flip:
		t.Error("salvage lost more messages than the damaged block could have held")
	}
	l.createQueue()
	l.write(ledgerBatch)
}

// drainOrRefuse tries to drain the queue. It returns true if the broker instead refuses to serve and tells the operator
// to salvage the store. That advice may be in the broker's exit message or in a /readyz error.
func drainOrRefuse(m *member, l *ledger) (refused bool) {
	m.t.Helper()
	retry(m.t, "wait for recovery or a refusal", func() error {
		if refused = m.exited(); refused {
			m.requireRefusal(salvageRemedy)
			return nil
		}
		drainErr := l.drain()
		err := m.adminRequest(http.MethodGet, "/readyz", statusTimeout, nil)
		if refused = err != nil && strings.Contains(err.Error(), salvageRemedy); refused {
			m.t.Logf("the broker is not ready: %v", err)
			return nil
		}
		return errors.Join(drainErr, err)
	})
	return refused
}

// inspectStore runs a "broker store" command on dir, and fails the test if the command modifies dir.
func inspectStore(t *testing.T, command, dir string, args ...string) (string, error) {
	t.Helper()
	before := readTree(t, dir)
	out, err := runBroker(t, append([]string{"store", command, dir}, args...)...)
	if !maps.EqualFunc(before, readTree(t, dir), bytes.Equal) {
		t.Errorf("'broker store %s' modified %s", command, dir)
	}
	return out, err
}

// readTree returns the contents of all files under dir, by path.
func readTree(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := make(map[string][]byte)
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			files[path], err = os.ReadFile(path)
		}
		return err
	}))
	return files
}

// TestDamageFoundAtStartupNamesTheRemedy damages a table file so that the store still opens, but a later read during
// startup fails. The broker must exit with an error that tells the operator to run "broker store salvage".
func TestDamageFoundAtStartupNamesTheRemedy(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	m := &member{t: t, name: "standalone", dir: t.TempDir()}
	for range 2 { // On the second start, Pebble flushes the messages of the first run to a table file.
		m.process = harness.StartNode(t, "--data", m.dataDir())
		l := newLedger(t, harness.NewRand(t), m.process.SQS)
		for range 10 {
			must(t, l.send())
		}
		m.stop()
	}
	damageLargestFile(t, m.dataDir(), storeFiles["table"], flip, 99)
	if _, err := runBroker(t, m.process.Cmd.Args[1:]...); err == nil {
		t.Fatal("the broker reported no error although one of its Pebble table files is damaged")
	} else if _, reason, _ := strings.Cut(err.Error(), "\nbroker serve: "); !strings.Contains(reason, salvageRemedy) {
		t.Errorf("the broker's exit error does not suggest 'broker store salvage': %v", err)
	}
}
