package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/storage"
)

// Amount of data that the brokers hold in TestFailoverWithLargeState.
const (
	stateMessages = 10_000_000
	stateSessions = 100_000
	stateQueues   = 10
	stateBatch    = 100
)

// fillStore creates the data directory of a standalone broker and fills it with messages and offline MQTT sessions.
// Each session has one subscription.
func fillStore(t *testing.T, dir string) {
	t.Helper()
	quiet := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{Dir: dir, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	e, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	c, ctx := e.Client(core.Principal{Broker: true}), context.Background()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	harness.Concurrently(stateSessions, func(i int) {
		rec := state.Session{ClientID: fmt.Sprint("device-", i), Expiry: 3600, Deadline: time.Now().Add(time.Hour).UnixMilli()}
		key, sub := state.Key(rec.ClientID), state.Sub{Filter: fmt.Sprintf("devices/%d/#", i), QoS: 1}
		own := cfg
		own.Retention, own.InOrder = 0, true
		_, _, err := c.Declare(ctx, state.Queue(key), own, core.Binding{Filter: sub.Filter, Origin: core.OriginMQTT, Options: core.BindingOptions{
			Accept: core.AcceptReliable, QoS: sub.QoS, Data: sub.Append(nil),
		}})
		tx := c.Begin()
		if err == nil {
			err = tx.PutRecord(state.Name(key), rec.Append(nil))
		}
		if err == nil {
			_, err = tx.Commit(ctx)
		}
		if err != nil {
			t.Errorf("create MQTT session %d: %v", i, err)
		}
	})
	batch := make([]core.Message, stateBatch)
	for i := range batch {
		batch[i] = core.Message{Body: make([]byte, 200)}
	}
	var sent sync.WaitGroup
	window := make(chan struct{}, 200)
	for i := range stateMessages / stateBatch {
		queue := fmt.Sprint("q", i%stateQueues)
		if i < stateQueues {
			if _, _, err := c.Declare(ctx, queue, cfg); err != nil {
				t.Fatal(err)
			}
		}
		window <- struct{}{}
		sent.Add(1)
		err := c.PublishAsync(queue, batch, func(_ []core.Published, err error) {
			if err != nil {
				t.Error(err)
			}
			<-window
			sent.Done()
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	sent.Wait()
	if err := e.Close(); err != nil {
		t.Error(err)
	}
	if err := db.Close(); err != nil {
		t.Error(err)
	}
}

// TestFailoverWithLargeState creates a cluster from a standalone broker's data and kills the primary. The new primary
// must serve the messages and MQTT sessions in that data.
func TestFailoverWithLargeState(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("requires LEASEMQ_SOAK=1")
	}
	t.Parallel()
	dir := t.TempDir()
	fillStore(t, filepath.Join(dir, "alone"))
	if _, err := runBroker(t, "restore", filepath.Join(dir, "alone"), "--data", filepath.Join(dir, "data"), "--node", "a"); err != nil {
		t.Fatal(err)
	}
	tc := startClusterAt(t, func(name string) placement {
		if name == "a" {
			return placement{dir: dir}
		}
		return placement{}
	})
	tc.awaitStandby()
	began := time.Now()
	tc.a.kill()
	primary, _ := tc.awaitPrimary("a")
	ahead := time.Since(began)
	client := harness.DialSQS(t, primary.process)
	var got struct{ Messages []struct{ MessageId string } }
	if err := client.Call("ReceiveMessage", map[string]any{"QueueUrl": "http://" + primary.sqs + "/000000000000/q3"}, &got); err != nil || len(got.Messages) != 1 {
		t.Fatalf("received %d messages after the failover (error %v), want 1", len(got.Messages), err)
	}
	received := time.Since(began)
	p := harness.DialMQTT(t, primary.process.MQTT, harness.MQTTSession{ID: "device-7", Expiry: 3600})
	if !p.SessionPresent {
		t.Error("MQTT session was lost in the failover")
	}
	p.MustPublish(t, harness.Publication{Topic: "devices/7/x", Body: "x"})
	if m := p.Next(t); string(m.Payload) != "x" {
		t.Errorf("resumed MQTT session received %v, want payload x", m)
	}
	t.Logf("failover with %d messages and %d sessions: new primary after %v, first SQS message after %v, first MQTT message after %v", stateMessages, stateSessions, ahead, received, time.Since(began))
}

// reseed runs "broker cluster reseed", which initializes the cluster from the data stored on this node.
func (m *member) reseed() {
	m.t.Helper()
	var last []byte
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		cmd := exec.CommandContext(m.t.Context(), os.Getenv(harness.BrokerVariable), "cluster", "reseed", m.name, "--yes", "--admin", "http://"+m.admin)
		var rejected error
		if last, rejected = cmd.CombinedOutput(); rejected != nil {
			time.Sleep(pollInterval)
		}
		return rejected == nil, nil
	})
	if err != nil {
		m.t.Fatalf("reseed from %s failed: %s", m.name, last)
	}
}
