package production

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker/e2e/harness"
)

// consumerOutage stops billing, and places orders at full speed until the backlog is complete.
func (w *week) consumerOutage() error {
	w.orders.billers.stop()
	w.unconsumed = billingQueue
	l, rush := w.orders.billing, newWorkers(w.t, "a producer of the backlog")
	for range peakWorkers {
		rush.repeat(0, func(int) { w.orders.placeOrders(rush) })
	}
	err := awaitCount("orders", l.counts().delivered+w.backlog, func() int { return l.counts().acknowledged })
	rush.stop()
	sizes, sizeErr := w.cluster.footprint()
	w.logf("sizes in MiB: %v", sizes)
	return errors.Join(err, sizeErr, w.monitor.awaitAlert("QueueNotConsumed", "queue", billingQueue),
		w.monitor.awaitSeries(fmt.Sprintf("sum(broker_queue_messages{queue=%q}) >= %d", billingQueue, w.backlog)))
}

// restoredConfig has the access files of a node. A restored broker keeps its checks on, and refuses clients without them.
const restoredConfig = `
users_file: $CONFIG_DIR/users
acl_file: $CONFIG_DIR/acl
sqs:
  access_keys: [{ id: app, secret_file: $CONFIG_DIR/sqs-secret }]
`

// backup takes a backup under load, restores it to a standalone broker, and receives the whole backlog from there.
func (w *week) backup() error {
	dir := w.t.TempDir()
	archive, data := filepath.Join(dir, "backup.tar"), filepath.Join(dir, "data")
	want := w.orders.billing.outstanding()
	if err := w.cluster.run("backup", "download", archive); err != nil {
		return err
	}
	if err := w.cluster.run("restore", archive, "--data", data); err != nil {
		return err
	}
	config := filepath.Join(w.cluster.nodes[0].dir, "restored.yaml")
	if err := os.WriteFile(config, []byte(restoredConfig), 0o600); err != nil {
		return err
	}
	restored := harness.StartNode(w.t, "--config", config, "--data", data)
	defer restored.Kill()
	l := w.orders.billing.withoutDeliveries("restored billing")
	consumers := w.orders.consume(sqs.NewFromConfig(awsConfig(w.cluster, restored.URL())), billingQueue, l, peakWorkers)
	defer consumers.stop()
	err := awaitCount("deliveries from the backup", len(want), func() int { return l.counts().delivered })
	return errors.Join(err, awaitDelivery(l, want), l.takeViolations())
}

// rollingRestart follows docs/operate/upgrades.md.
func (w *week) rollingRestart() (err error) {
	primary, standby := w.cluster.roles()
	for _, n := range []*node{w.cluster.nodes[2], standby, primary} {
		if n == primary {
			err = errors.Join(err, w.cluster.run("cluster", "handover"))
		}
		if code := n.Stop(); code != 0 {
			err = errors.Join(err, fmt.Errorf("node %s exited with %d", n.name, code))
		}
		w.cluster.start(n)
		err = errors.Join(err, w.cluster.awaitHealthy())
	}
	return err
}

// replacedNode loses the primary together with its disk, and starts an empty node under its name.
func (w *week) replacedNode() error {
	n, _ := w.cluster.roles()
	n.Kill()
	defer w.cluster.start(n)
	return errors.Join(os.RemoveAll(filepath.Join(n.dir, "data")),
		w.monitor.awaitAlert("NodeDown", "instance", n.host+metricsPort),
		w.monitor.awaitAlert("NoRedundancy", "leasemq_cluster", "production"), w.endure())
}

func (w *week) consumersReturn() error {
	err := w.monitor.awaitAlert("OldMessages", "queue", billingQueue)
	l := w.orders.billing
	w.orders.billers = w.orders.consume(w.orders.sqs, billingQueue, l, peakWorkers)
	w.unconsumed = ""
	return errors.Join(err, awaitCount("deliveries", l.counts().acknowledged, func() int { return l.counts().delivered }), w.awaitFootprint())
}

// poisonMessage lets an event fail until it is dead-lettered, and then fixes the consumers and redrives it.
func (w *week) poisonMessage() error {
	w.orders.publish(w.producers, message{stream: poisonOrder})
	err := errors.Join(w.monitor.awaitAlert("DeadLetters", "queue", deadLetterQueue),
		w.monitor.awaitSeries(fmt.Sprintf("sum(broker_queue_messages{queue=%q}) == 1", deadLetterQueue)))
	w.orders.fixed.Store(true)
	return errors.Join(err, w.cluster.run("queue", "redrive", deadLetterQueue, "--wait", "--yes"))
}

// revokedUser disables a connected user, whose client keeps trying to log in from the address of the other applications.
func (w *week) revokedUser() error {
	const user = "contractor"
	if err := w.cluster.run("user", "add", user, "--rule", "topic read reports/#"); err != nil {
		return err
	}
	client, err := w.fleet.connect(user, user, 0)
	if err != nil {
		return err
	}
	defer disconnect(client)
	if err := errors.Join(client.TrySubscribe("reports/#", 1), w.cluster.run("user", "disable", user, "--yes")); err != nil {
		return err
	}
	if _, err := client.Read(); !errors.Is(err, harness.ErrMQTTDisconnect) && !harness.IsDisconnect(err) {
		return fmt.Errorf("the revoked user is still connected: %v", err)
	}
	attempts := newWorkers(w.t, user)
	defer attempts.stop()
	attempts.repeat(time.Second, func(int) {
		if client, err := w.fleet.connect(user, user, 0); err == nil {
			w.t.Error("the revoked user has logged in")
			disconnect(client)
		}
	})
	return errors.Join(w.monitor.awaitAlert("LoginFailures", "protocol", "mqtt"), w.endure())
}

// wrongClock sets the primary's clock beyond the retention of the orders and the expiry of the sessions.
func (w *week) wrongClock() error {
	n, _ := w.cluster.roles()
	n.ShiftClock(5 * 24 * time.Hour)
	defer n.ShiftClock(0)
	return errors.Join(w.monitor.awaitAlert("ClockSkew", "member", n.name), w.endure())
}

// slowDisk delays each fsync of the primary by more than the threshold of the alert.
func (w *week) slowDisk() error {
	n, _ := w.cluster.roles()
	n.disk.SetDelay(1200 * time.Millisecond)
	defer n.disk.SetDelay(fsyncDelay)
	return errors.Join(w.monitor.awaitAlert("SlowNode", "member", n.name), w.monitor.awaitAlert("SlowDisk", "instance", n.host+metricsPort), w.endure())
}

// endure lets a fault continue, and checks that the applications work in spite of it.
func (w *week) endure() error {
	time.Sleep(w.faultTime)
	return w.awaitService()
}
