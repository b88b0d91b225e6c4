package sharding

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// storedQueue gets messages in every step of an upgrade, and keeps them until the end.
const storedQueue = "stored"

// anonymousClients is the argument for --set that keeps the load running once the cluster has users.
const anonymousClients = `listeners={sqs: {allow_anonymous: true}, stomp: {allow_anonymous: true}, ` +
	`mqtt: {allow_anonymous: true}, openwire: {allow_anonymous: true}, amqp: {allow_anonymous: true}}`

// TestRollingUpgradeOfShards follows the upgrade guide for two shards, from the revision of harness.EarlierBroker. After each
// step, every protocol must make progress through both shards, and administrative changes must reach both.
func TestRollingUpgradeOfShards(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("requires LEASEMQ_SOAK=1")
	}
	current := os.Getenv(harness.BrokerVariable)
	t.Setenv(harness.BrokerVariable, harness.EarlierBroker(t))
	for first := range 2 {
		t.Run(fmt.Sprintf("shard %d first", first), func(t *testing.T) {
			r := harness.NewRand(t)
			c := harness.StartShards(t, 2, "--set", onAllShards, "--set", anonymousClients)
			u := &upgradeTest{t: t, cluster: c, current: current, load: startLoad(t, r, c.Brokers())}
			u.flows = startFlows(u.load, r, c.Shards)
			defer u.load.stop() // before the cleanup kills the restarted nodes, or the clients keep retrying
			defer u.flows.stopProducers()
			for _, s := range c.Shards {
				u.load.watchFailovers(s)
			}
			u.cli(c.Shards[0], "", "queue create "+storedQueue+" --visibility-timeout "+visibility.String())
			u.check("started the earlier release")
			u.upgradeShard(c.Shards[first])
			u.checkErasure(c.Shards[first])
			u.upgradeShard(c.Shards[1-first])
			u.flows.drain()
			u.load.finish(storedQueue)
			for _, s := range c.Shards {
				u.cli(s, "", "cluster verify")
			}
		})
	}
}

// upgradeTest is the state of TestRollingUpgradeOfShards.
type upgradeTest struct {
	t       *testing.T
	cluster *harness.Cluster
	current string // the binary under test
	load    *load
	flows   *flows
	changes int // makes the names of queues and passwords unique
}

func (u *upgradeTest) upgradeShard(s *harness.Shard) {
	primary := s.Primary()
	u.upgradeNode(s.Members[2])
	u.upgradeNode(s.Standby())
	if s.Primary() == primary { // an overloaded machine can cause a failover
		u.cli(s, "", "cluster handover")
	}
	u.check("handed over to " + s.Primary(primary).Name)
	u.upgradeNode(primary)
}

func (u *upgradeTest) upgradeNode(m *harness.Member) {
	if code := m.Stop(); code != 0 {
		u.t.Errorf("node %s exited with %d", m.Name, code)
	}
	m.Binary = u.current
	m.Start()
	u.check("upgraded " + m.Name)
}

// check requires that the cluster works in its current mix of versions.
func (u *upgradeTest) check(event string) {
	u.t.Helper()
	u.load.logf("%s", event)
	for _, s := range u.cluster.Shards {
		s.AwaitHealthy()
	}
	u.cluster.AwaitActive(u.cluster.Shards...)
	u.flows.awaitProgress()
	u.load.awaitProgress()
	for i, s := range u.cluster.Shards {
		other := u.cluster.Shards[1-i]
		u.changes++
		u.changeQueue(s, other)
		u.changeUser(s)
		c := u.clientOf(s)
		c.sendSQS(storedQueue)
		c.disconnect()
	}
}

// tryCLI runs a command against the primary of a shard, with that node's own binary.
func (u *upgradeTest) tryCLI(s *harness.Shard, stdin, command string) (string, error) {
	m := s.Primary()
	args := append(strings.Fields(command), "--admin", m.Addr("admin"))
	cmd := exec.CommandContext(u.t.Context(), cmp.Or(m.Binary, os.Getenv(harness.BrokerVariable)), args...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("broker %s on %s: %w: %s", command, m.Name, err, out)
	}
	return string(out), err
}

func (u *upgradeTest) cli(s *harness.Shard, stdin, command string) {
	u.t.Helper()
	_, err := u.tryCLI(s, stdin, command)
	must(u.t, err)
}

// clientOf returns an SQS client of a shard's primary.
func (u *upgradeTest) clientOf(s *harness.Shard) *client {
	c := u.load.newClient("SQS", 0)
	c.brokers = []*harness.Member{s.Primary()}
	return c
}

// awaitAttribute waits until both shards report a value for an SQS attribute. A queue that does not exist has the value "".
func (u *upgradeTest) awaitAttribute(queue, name, want string) {
	u.t.Helper()
	for _, s := range u.cluster.Shards {
		c := u.clientOf(s)
		await(u.t, fmt.Sprintf("%s of %s on shard %d", name, queue, s.Number), func() error {
			if got := c.attributes(queue)[name]; got != want {
				return fmt.Errorf("got %q, want %q", got, want)
			}
			return nil
		})
		c.disconnect()
	}
}

// changeQueue takes a partitioned queue and a policy through their lives, with commands to one shard.
func (u *upgradeTest) changeQueue(via, other *harness.Shard) {
	u.t.Helper()
	queue := fmt.Sprint("changed-", u.changes)
	u.cli(via, "", "queue create "+queue)
	u.cli(via, "first", "pub "+queue)
	u.cli(other, "second", "pub "+queue)
	u.awaitAttribute(queue, "ApproximateNumberOfMessages", "2")
	u.cli(via, "", "policy set changed --yes --visibility-timeout 41s --match "+queue)
	u.awaitAttribute(queue, "VisibilityTimeout", "41")
	u.cli(via, "", "policy rm changed --yes")
	u.awaitAttribute(queue, "VisibilityTimeout", "30")
	u.cli(via, "", "queue set "+queue+" --visibility-timeout 42s")
	u.awaitAttribute(queue, "VisibilityTimeout", "42")
	u.cli(via, "", "queue purge --yes "+queue)
	u.awaitAttribute(queue, "ApproximateNumberOfMessages", "0")
	u.cli(via, "", "queue rm --yes "+queue)
	u.awaitAttribute(queue, "QueueArn", "")
}

// changeUser adds and removes a user. The name is always the same, and the password is new.
func (u *upgradeTest) changeUser(via *harness.Shard) {
	u.t.Helper()
	password := fmt.Sprint("password number ", u.changes)
	logIn := func(s *harness.Shard) error {
		c, err := harness.TryDialSTOMP(u.t, s.Primary().STOMP, "login", "ann", "passcode", password)
		if err == nil {
			err = c.Conn.Close()
		}
		return err
	}
	u.cli(via, password, "user add --yes ann")
	for _, s := range u.cluster.Shards {
		if err := logIn(s); err != nil {
			u.t.Errorf("shard %d refuses a user who was added through shard %d: %v", s.Number, via.Number, err)
		}
	}
	u.cli(via, "", "user rm --yes ann")
	for _, s := range u.cluster.Shards {
		if logIn(s) == nil {
			u.t.Errorf("shard %d admits a user who was removed through shard %d", s.Number, via.Number)
		}
	}
}

// checkErasure requires that an upgraded shard confirms no deletion by text that the other shard has not carried out.
func (u *upgradeTest) checkErasure(upgraded *harness.Shard) {
	u.t.Helper()
	if upgraded.Number != 0 {
		return // shard 0 runs every task, so its release decides what a filter means
	}
	u.cli(upgraded, "", "queue create erased --shards 1")
	u.cli(upgraded, `{"name": "J\u00f6rg"}`, "pub erased")
	out, err := u.tryCLI(upgraded, "", "queue rm-message erased --loose-text Jörg --wait --yes")
	if err == nil {
		u.awaitAttribute("erased", "ApproximateNumberOfMessages", "0")
	} else if !strings.Contains(out, "shard 1 runs an earlier version") {
		u.t.Error(err)
	}
}
