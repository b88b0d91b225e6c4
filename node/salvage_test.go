package node_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/node/offline"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// buildMixedStore creates a store and returns its directory and message count. The store has:
//   - two table files and a write-ahead log
//   - every kind of queue
//   - message bodies that several queues share
//   - messages that were delayed, received, deleted or purged
func buildMixedStore(t *testing.T) (dir string, messages int64) {
	dir, ctx, noise := t.TempDir(), t.Context(), rand.NewChaCha8([32]byte{})
	next := func() []core.Message {
		m := core.Message{Body: make([]byte, 1000), Group: fmt.Sprint(noise.Uint64() % 3), DedupID: fmt.Sprint(noise.Uint64())}
		_, _ = noise.Read(m.Body)
		return []core.Message{m}
	}
	names := []string{"plain", "ordered.fifo", "priority", "purged"}
	for range 3 {
		n := run(t, broker.Data(dir))
		c := n.Client()
		for i, name := range names {
			kind := settings.QueueKind(i % 3)
			_, _, err := c.Declare(ctx, name, settings.DefaultQueueConfig(kind), core.Binding{Filter: "all"})
			noError(t, err)
			for j := range 30 {
				m := next()
				if kind != settings.KindFIFO {
					m[0] = core.Message{Body: m[0].Body, Priority: message.PriorityOf(uint8(j % 3)), Delay: time.Duration(j%2) * time.Millisecond}
				}
				_, err := c.Publish(ctx, name, m, nil)
				noError(t, err)
			}
			got, err := c.Receive(ctx, name, core.ReceiveOptions{Max: 6, Visibility: 3 * time.Second}, nil)
			noError(t, err)
			for j, d := range got {
				action := []core.SettleAction{core.SettleDelete, core.SettleExtend}[j%2] // SettleExtend with no duration requeues the message
				errs, err := c.Settle(ctx, name, []core.Settlement{{Receipt: d.Receipt, Action: action}}, nil)
				noError(t, errors.Join(append(errs, err)...))
			}
		}
		_, err := c.PublishTopic(ctx, core.TopicPublish{Topic: "all", Messages: next()}, nil)
		noError(t, errors.Join(err, c.Purge(ctx, "purged")))
		messages = 0
		for _, name := range names {
			st, err := c.Stats(ctx, name)
			noError(t, err)
			messages += st.Messages
		}
		noError(t, n.Close())
	}
	return dir, messages
}

// fingerprint returns a string that changes if the name, modification time or contents of any file below dir change.
func fingerprint(t *testing.T, dir string) (all string) {
	noError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		content, _ := os.ReadFile(path)
		all += fmt.Sprintln(path, info.ModTime(), sha256.Sum256(content))
		return err
	}))
	return all
}

// salvageAndDrain salvages the store in dir into a new directory. It checks that dir is unchanged and that the new
// store delivers exactly as many messages as the salvage report lists. It returns the report and that number.
func salvageAndDrain(t *testing.T, dir string) (report offline.SalvageReport, total int64) {
	before, out, ctx := fingerprint(t, dir), t.TempDir(), t.Context()
	damage := offline.VerifyStore(ctx, dir)
	report, err := offline.Salvage(ctx, dir, out, slog.New(slog.DiscardHandler))
	noError(t, errors.Join(err, offline.VerifyStore(ctx, out)))
	if errors.Is(damage, core.ErrCorrupt) != (len(report.Damage) > 0) {
		t.Errorf("VerifyStore and Salvage disagree about damage: VerifyStore returned %v, but Salvage reported %q", damage, report.Damage)
	}
	if fingerprint(t, dir) != before {
		t.Error("salvaging modified the source directory")
	}
	n := run(t, broker.Data(out))
	c := n.Client()
	for _, q := range report.Queues {
		for left := q.Messages; left > 0; {
			got, err := c.Receive(ctx, q.Name, core.ReceiveOptions{Max: 100, Visibility: time.Minute, Wait: 20 * time.Second}, nil)
			if err != nil || len(got) == 0 {
				t.Fatalf("queue %s: %d of %d messages were not delivered; error %v", q.Name, left, q.Messages, err)
			}
			var deletes []core.Settlement
			for _, d := range got {
				deletes = append(deletes, core.Settlement{Receipt: d.Receipt, Action: core.SettleDelete})
			}
			errs, err := c.Settle(ctx, q.Name, deletes, nil)
			noError(t, errors.Join(append(errs, err)...))
			left -= int64(len(got))
		}
		if st, err := c.Stats(ctx, q.Name); err != nil || st != (core.QueueStats{Enqueued: st.Enqueued}) {
			t.Errorf("queue %s after draining: %+v, %v; want an empty queue", q.Name, st, err)
		}
		total += q.Messages
	}
	noError(t, n.Close())
	return report, total
}

// damageFirst damages the first file that matches the pattern. The kind of damage is "flip", "truncate" or "delete".
// The percentage gives the position of the damage within the file, not counting trailing zeros.
func damageFirst(t *testing.T, pattern, how string, percent int) {
	files, err := filepath.Glob(pattern)
	if len(files) == 0 {
		t.Fatalf("no file matches %s; error %v", pattern, err)
	}
	b, err := os.ReadFile(files[0])
	noError(t, errors.Join(err, os.Remove(files[0])))
	switch at := (len(bytes.TrimRight(b, "\x00")) - 1) * percent / 100; how {
	case "flip":
		b[at] ^= 1
		noError(t, os.WriteFile(files[0], b, 0o600))
	case "truncate":
		noError(t, os.WriteFile(files[0], b[:at], 0o600))
	}
}

func TestSalvageCopiesAllReadableMessages(t *testing.T) {
	t.Parallel()
	source, want := buildMixedStore(t)
	// If Close interrupts the cleanup after a purge, the next start finishes it with a range deletion. The store flushes
	// ten seconds after that, so on a very slow machine it can have an extra table and an obsolete write-ahead log.
	for range 5 {
		if tables, _ := filepath.Glob(filepath.Join(source, "*.sst")); len(tables) <= 2 {
			break
		}
		source, want = buildMixedStore(t)
	}
	type fault struct {
		files, how string
		percent    int
		tolerance  int64 // how many messages may be lost or reappear
	}
	const block, file = 36, 125
	faults := []fault{
		{"LOCK", "delete", 0, 0},
		{"MANIFEST-*", "delete", 0, 0},
		{"marker.manifest.*", "delete", 0, 0},
		{"*.sst", "flip", 0, block},
		{"*.sst", "flip", 98, block},
		{"*.sst", "flip", 100, 0},
		{"*.sst", "truncate", 80, 2 * block},
		{"*.sst", "delete", 0, file},
		{"*.log", "flip", 10, 1},
		{"*.log", "delete", 0, file},
	}
	if testing.Short() {
		faults = faults[:4]
	}
	for percent := 1; percent < 100 && os.Getenv("LEASEMQ_SOAK") != ""; percent += 2 {
		faults = append(faults, fault{"*.sst", "flip", percent, block}, fault{"*.sst", "truncate", percent, file},
			fault{"*.log", "flip", percent, block}, fault{"*.log", "truncate", percent, file},
			fault{"MANIFEST-*", "flip", percent, 0}, fault{"MANIFEST-*", "truncate", percent, 0})
	}
	manifests, _ := filepath.Glob(filepath.Join(source, "MANIFEST-*"))
	for _, obsolete := range manifests[:len(manifests)-1] {
		noError(t, os.Remove(obsolete))
	}
	for _, f := range faults {
		t.Run(fmt.Sprint(f), func(t *testing.T) {
			dir := t.TempDir()
			noError(t, os.CopyFS(dir, os.DirFS(source)))
			damageFirst(t, filepath.Join(dir, f.files), f.how, f.percent)
			report, got := salvageAndDrain(t, dir)
			if max(got-want, want-got) > f.tolerance || (len(report.Damage) == 0) != (f.files == "LOCK") {
				t.Errorf("recovered %d of %d messages: %+v", got, want, report)
			}
		})
	}
}

func TestDamagedStandaloneBrokerNamesTheRemedy(t *testing.T) {
	t.Parallel()
	// The broker must be able to start despite the damage. The test therefore damages only stored messages, which the
	// broker does not read at startup. It fills one large queue, so that the middle of the Pebble table file holds
	// nothing but messages.
	dir := t.TempDir()
	n := run(t, broker.Data(dir))
	_, _, err := n.Client().Declare(t.Context(), "orders", settings.DefaultQueueConfig(settings.KindStandard))
	noError(t, err)
	messages := make([]core.Message, 500)
	for i := range messages {
		messages[i].Body = bytes.Repeat([]byte(core.NewMessageID().String()), 30)
	}
	_, err = n.Client().Publish(t.Context(), "orders", messages, nil)
	noError(t, errors.Join(err, n.Close()))
	noError(t, run(t, broker.Data(dir)).Close()) // a restart moves the messages from the WAL to a Pebble table file

	damageFirst(t, filepath.Join(dir, "*.sst"), "flip", 50)
	url := "http://" + run(t, broker.Data(dir)).Addr("admin")
	res, err := http.Post(url+"/api/v1/backups", "application/json", strings.NewReader(`{"name":"x"}`))
	noError(t, err)
	defer res.Body.Close()
	if res.StatusCode != http.StatusInternalServerError {
		t.Errorf("backup: status %d, want 500", res.StatusCode)
	}
	if status, body := get(t, url+"/readyz"); status != http.StatusServiceUnavailable || !strings.Contains(body, "broker store salvage") {
		t.Errorf("/readyz = %d %s, want 503 with advice to run broker store salvage", status, body)
	}
	if _, body := get(t, url+"/metrics"); !strings.Contains(body, "\nbroker_store_damaged 1") {
		t.Error("broker_store_damaged is not 1")
	}
}

func TestSalvageReplaysTheReplicationLog(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	dir := t.TempDir()
	c := startClusterIn(t, dir)
	c.awaitStandby()
	c.send(0, "one")
	c.send(0, "two")
	c.awaitStandby()
	standby := 1 - c.primary()
	c.stop(standby)
	dir = filepath.Join(dir, string(rune('a'+standby)))
	if report, got := salvageAndDrain(t, filepath.Join(dir, "store")); got != 2 || len(report.Notes) != 1 {
		t.Errorf("salvaging without the replication log recovered %d messages, want 2 messages and one note in the report: %+v", got, report)
	}
	damageFirst(t, filepath.Join(dir, "store", "*.log"), "delete", 0)
	if report, got := salvageAndDrain(t, dir); got != 2 {
		t.Errorf("after the store's write-ahead log was deleted, salvage recovered %d of 2 messages; report: %+v", got, report)
	}
}
