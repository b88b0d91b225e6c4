//go:build unix

package compat

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// A state needs a data directory of its own, because a running broker would leave it at once, or because it would disturb
// the other checks. The archive states.zip has one directory for each.
type state struct {
	create func(t *testing.T, dir string)
	verify func(t *testing.T, dir string)
}

func states() map[string]state {
	return map[string]state{
		"broadcast":      {interrupt(`^broadcast/.*/`, startBroadcast), onBroker(verifyBroadcast)},
		"rejection":      {interrupt(`^rejection/`, startRejection), onBroker(verifyRejection)},
		"deferred":       {interrupt(`^client/\$scheduled/copies/`, startDeferred), onBroker(verifyDeferred)},
		"clock-reset":    {interrupt(`^clock-rewind$`, startClockReset), onBroker(verifyClockReset)},
		"role":           {createRole, onBroker(verifyRole)},
		"retained-quota": {createRetainedQuota, verifyRetainedQuota},
		"outbox":         {createOutbox, verifyOutbox},
		"mqtt-bridge":    {createMQTTBridge, verifyMQTTBridge},
		"declarations":   {createDeclarations, verifyDeclarations},
		"removed-users":  {createRemovedUsers, verifyRemovedUsers},
		"webhook-owner":  {createWebhookOwner, verifyWebhookOwner},
	}
}

// onBroker returns a function that runs verify on a broker with the default settings.
func onBroker(verify func(*testing.T, *harness.Node)) func(*testing.T, string) {
	return func(t *testing.T, dir string) { verify(t, harness.StartNode(t, "--data", dir)) }
}

func TestReleasedStatesResume(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	eachVersion(t, allVersions, "states", func(t *testing.T, dir, _ string) {
		entries, err := os.ReadDir(dir)
		check(t, err)
		for _, entry := range entries {
			t.Run(entry.Name(), func(t *testing.T) {
				data := filepath.Join(dir, entry.Name())
				runOffline(t, "store", "verify", data)
				states()[entry.Name()].verify(t, data)
			})
		}
	})
}

func freezeStates(t *testing.T, folder string) {
	dir := t.TempDir()
	for name, s := range states() {
		t.Run(name, func(t *testing.T) { s.create(t, filepath.Join(dir, name)) })
	}
	pack(t, dir, filepath.Join(folder, "states.zip"))
}

// interrupter copies the store to dir after the first commit that writes a matching record.
type interrupter struct {
	db     *storage.DB
	record *regexp.Regexp // nil once there is a copy
	dir    string
	copied chan error
}

func (i *interrupter) Submit(c *change.Change, done func(change.Pos, error)) {
	if i.record == nil || !i.leavesRecord(c) {
		i.db.Submit(c, done)
		return
	}
	i.record = nil
	stored := make(chan error, 1)
	i.db.Submit(c, func(pos change.Pos, err error) {
		stored <- err
		done(pos, err)
	})
	err := <-stored
	if err == nil {
		_, err = i.db.Checkpoint(i.dir)
	}
	i.copied <- err
}

// leavesRecord reports whether a change writes a matching record, and does not drop it again.
func (i *interrupter) leavesRecord(c *change.Change) bool {
	written := map[string]bool{}
	for _, e := range c.Edits {
		if e.Kind == change.EditPutRecord && i.record.Match(e.Key) {
			written[string(e.Key)] = true
		} else if e.Kind == change.EditDropRecord {
			delete(written, string(e.Key))
		}
	}
	return len(written) > 0
}

// interrupt returns a function that runs work on a new store, and keeps the state in which the record first exists.
func interrupt(record string, work func(*testing.T, *core.Engine)) func(*testing.T, string) {
	return func(t *testing.T, dir string) {
		db, boot, err := storage.Open(storage.Options{Dir: newStore(t)})
		check(t, err)
		i := &interrupter{db, regexp.MustCompile(record), filepath.Join(t.TempDir(), "copy"), make(chan error, 1)}
		// A clock reset goes back to this time, which is long past on every machine.
		wall := func(int64) (int64, bool) { return time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli(), true }
		e, err := core.Open(core.Options{Store: db, Committer: i, Boot: boot, Wall: wall, Logger: slog.New(slog.DiscardHandler)})
		check(t, err)
		work(t, e)
		select {
		case err = <-i.copied:
		case <-time.After(harness.StopTimeout):
			err = fmt.Errorf("no record matches %s", record)
		}
		check(t, errors.Join(err, e.Close(), db.Close()))
		runOffline(t, "restore", i.dir, "--data", dir)
	}
}

func declare(t *testing.T, c *core.Client, queue string, cfg settings.QueueConfig, msgs ...core.Message) {
	_, _, err := c.Declare(t.Context(), queue, cfg)
	check(t, err)
	for _, m := range msgs {
		_, err = c.Publish(t.Context(), queue, []core.Message{m}, nil)
		check(t, err)
	}
}

func bind(t *testing.T, c *core.Client, queue string) {
	_, _, err := c.Declare(t.Context(), queue, settings.QueueConfig{}, core.Binding{Filter: "all"})
	check(t, err)
}

func publishToAll(t *testing.T, e *core.Engine) {
	p := core.TopicPublish{Topic: "all", Messages: []core.Message{{Body: []byte("notice")}}}
	_, err := e.Client(core.Principal{Broker: true}).PublishTopic(t.Context(), p, nil)
	check(t, err)
}

const fleetSize = 1030 // enough for a broadcast

func startBroadcast(t *testing.T, e *core.Engine) {
	c := e.Client(core.Principal{Broker: true})
	for i := range fleetSize {
		bind(t, c, fmt.Sprint("d", i))
	}
	publishToAll(t, e)
}

func verifyBroadcast(t *testing.T, n *harness.Node) {
	sqs := harness.DialSQS(t, n)
	for i := range fleetSize {
		equal(t, sqs.Attributes(t, queueURL(fmt.Sprint("d", i)))["ApproximateNumberOfMessages"], "1")
	}
	receive(t, sqs, fmt.Sprint("d", fleetSize-1), 10, "notice")
}

const largeBytes = 200 << 10 // too large to move in the commit of its rejection

func startRejection(t *testing.T, e *core.Engine) {
	c := e.Client(core.Principal{Broker: true})
	var cfg settings.QueueConfig
	declare(t, c, "dead", cfg)
	cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives = "dead", 5
	declare(t, c, "source", cfg, core.Message{Body: bytes.Repeat([]byte("x"), largeBytes)})
	got, err := c.Receive(t.Context(), "source", core.ReceiveOptions{Max: 1}, nil)
	check(t, err)
	errs, err := c.Settle(t.Context(), "source", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDeadLetter, Cause: "unreadable"}}, nil)
	check(t, errors.Join(append(errs, err)...))
}

func verifyRejection(t *testing.T, n *harness.Node) {
	awaitMessages(t, n, "dead", 1)
	contains(t, harness.CLI(t, n, "queue", "failures", "dead"), "unreadable")
	sqs := harness.DialSQS(t, n)
	receive(t, sqs, "dead", 10, strings.Repeat("x", largeBytes))
	receive(t, sqs, "source", 10)
}

// startDeferred gives a user a subscription that is too costly for a publish, between two ordinary bindings.
func startDeferred(t *testing.T, e *core.Engine) {
	ann := e.Client(core.Principal{Name: "ann", OwnedPrefixes: []string{"all"}})
	bind(t, ann, "a")
	declare(t, ann, "costly", settings.QueueConfig{})
	bind(t, ann, "z")
	_, err := ann.Subscribe(core.Subscription{Topic: "all", Queue: "costly", User: ann.User(), Cost: 1 << 24, Copy: func(o *core.Offer) core.Copy {
		o.Steps -= 1 << 30
		time.Sleep(200 * time.Millisecond) // uses up the worker's turn, so that the last copy gets its own commit
		return core.Copy{}
	}}, nil)
	check(t, err)
	publishToAll(t, e)
}

func verifyDeferred(t *testing.T, n *harness.Node) {
	awaitMessages(t, n, "z", 1)
	for _, queue := range []string{"a", "z"} {
		receive(t, harness.DialSQS(t, n), queue, 10, "notice")
	}
}

func startClockReset(t *testing.T, e *core.Engine) {
	declare(t, e.Client(core.Principal{Broker: true}), "kept", settings.QueueConfig{}, core.Message{Body: []byte("early")})
	check(t, e.ResetClock())
}

func verifyClockReset(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "clock", "status") // fails while the broker time is ahead
	receive(t, harness.DialSQS(t, n), "kept", 10, "early")
}

func createRole(t *testing.T, dir string) {
	n := harness.StartNode(t, "--data", dir)
	addUser(t, n, "ann", "--role", "admin")
	equal(t, n.Stop(), 0)
}

func verifyRole(t *testing.T, n *harness.Node) {
	status, _, err := harness.Get(t, "http://"+n.Admin+"/api/v1/queues")
	check(t, err)
	equal(t, status, http.StatusUnauthorized)
	harness.CLI(t, n, "user", "ls", "--admin-user", "ann", "--password-file", secretFile(t, password))
}

const groupCount = 40

// fillGroups stores a queue with a lane index. It gives the engine so little memory that a few groups need one.
func fillGroups(t *testing.T, dir string) {
	db, boot, err := storage.Open(storage.Options{Dir: dir})
	check(t, err)
	e, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, GroupBytes: 32 << 10, Logger: slog.New(slog.DiscardHandler)})
	check(t, err)
	var msgs []core.Message
	for i := range 2 * groupCount {
		text := fmt.Sprint(i)
		msgs = append(msgs, core.Message{Body: []byte(text), DedupID: text, Group: fmt.Sprint(i % groupCount), TTL: 24 * time.Hour})
	}
	declare(t, e.Client(core.Principal{Broker: true}), "groups.fifo", settings.QueueConfig{Kind: settings.KindFIFO}, msgs...)
	qid, err := db.QueueID("groups.fifo")
	check(t, err)
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		entries := 0
		err := db.LaneEntries(qid, []byte{0}, []byte{2}, func(_, _ []byte) bool {
			entries++
			return true
		})
		return entries == 2*groupCount, err // each group is indexed by its oldest message and by that message's TTL
	}))
	check(t, errors.Join(e.Close(), db.Close()))
}

func verifyGroups(t *testing.T, n *harness.Node) {
	sqs, bodies := harness.DialSQS(t, n), map[string][]string{}
	for range 2 * groupCount {
		got, err := sqs.Receive(queueURL("groups.fifo"), 1, 20)
		if err != nil || len(got) != 1 {
			t.Fatalf("got %v, %v after the messages %v; want another one", got, err, bodies)
		}
		group := got[0].Attributes["MessageGroupId"]
		bodies[group] = append(bodies[group], got[0].Body)
		check(t, sqs.Delete(queueURL("groups.fifo"), got[0].ReceiptHandle))
	}
	for i := range groupCount {
		equal(t, strings.Join(bodies[fmt.Sprint(i)], " "), fmt.Sprint(i, i+groupCount))
	}
}
