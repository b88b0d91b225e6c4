package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/status"
)

// startOnDisks starts a cluster in which each node has its own disk.
func startOnDisks(t *testing.T, noWitness bool) (*testCluster, *ledger) {
	t.Helper()
	requireSoak(t)
	disks := mountDisks(t, "a", "b", "w")
	tc := launchCluster(t, func(name string) placement { return placement{dir: disks[name], noWitness: noWitness} }, "--cluster-log-size", diskLogSize)
	tc.awaitProblems()
	return tc, newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs)
}

// awaitProblems waits until node a reports a problem with each of the given texts. Without texts, it waits until there
// are no problems.
func (tc *testCluster) awaitProblems(texts ...string) {
	tc.t.Helper()
	retry(tc.t, fmt.Sprintf("wait for the problems %q", texts), func() error {
		s, err := tc.a.status()
		all := strings.Join(s.Problems, "\n")
		if err == nil && (len(texts) == 0 && all != "" || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(all, text) })) {
			err = fmt.Errorf("the problems are %q", s.Problems)
		}
		return err
	})
	tc.logEvent(fmt.Sprintf("the status shows the problems %q", texts))
}

// takeAllSpace fills the node's disk, and also takes the space that the node releases, until the node has stopped its
// log replica.
func (m *member) takeAllSpace() {
	m.t.Helper()
	retry(m.t, "fill the disk of "+m.name, func() error {
		fillDisk(m.t, m.filler())
		s, err := m.status()
		if err == nil && !slices.ContainsFunc(s.Nodes, func(n status.Node) bool {
			return n.Node == m.name && strings.Contains(n.Warning, "its log replica is stopped")
		}) {
			err = fmt.Errorf("the log replica is still running: %+v", s.Nodes)
		}
		return err
	})
}

// filler returns the path of the file that stands for another process's data.
func (m *member) filler() string { return filepath.Join(m.dir, "filler") }

func (m *member) freeSpace() { must(m.t, os.Remove(m.filler())) }

func (tc *testCluster) requireNoDamage() {
	tc.t.Helper()
	for _, m := range tc.members() {
		if output := m.earlierOutput + m.process.Log.String(); strings.Contains(output, "damaged") || m.exited() {
			tc.t.Errorf("node %s has exited or reported damage:\n%s", m.name, output)
		}
	}
}

func TestFullDiskStopsNoOtherNode(t *testing.T) {
	t.Parallel()
	for name, noWitness := range map[string]bool{"witness": false, "broker": true} {
		t.Run(name, func(t *testing.T) {
			tc, l := startOnDisks(t, noWitness)
			l.write(100)
			tc.w.takeAllSpace()
			tc.awaitProblems("the disk of w is full")
			l.write(100)
			for _, m := range []*member{tc.b, tc.a} {
				m.stop()
				m.start()
				l.write(100)
			}
			// The first restart releases the space that is reserved for it. The second one finds none.
			tc.w.kill()
			tc.w.start()
			tc.awaitProblems("the disk of w is full")
			tc.w.takeAllSpace()
			tc.w.kill()
			fillDisk(t, tc.w.filler())
			tc.w.start()
			tc.awaitProblems("this node's disk is full")
			l.write(100)
			tc.w.freeSpace()
			tc.awaitProblems()
			l.requireNoLoss()
			tc.requireNoDamage()
		})
	}
}

func TestEmptyStandbyWaitsForAFullWitness(t *testing.T) {
	t.Parallel()
	tc, l := startOnDisks(t, false)
	tc.makePrimary(tc.a)
	l.write(20)
	tc.w.takeAllSpace()
	tc.b.stop()
	must(t, os.RemoveAll(tc.b.dataDir()))
	tc.b.start()
	tc.awaitProblems("free some space on w")
	if s, err := tc.a.status(); err != nil || strings.Contains(fmt.Sprint(s), "cluster replace") {
		t.Errorf("the status advises a replacement: %+v, error %v", s, err)
	}
	if out, err := runBroker(t, "cluster", "replace", "b", "--yes", "--admin", tc.a.admin); err == nil || !strings.Contains(out, "free some space on w") {
		t.Errorf("cluster replace printed %q, want a refusal", out)
	}
	tc.w.freeSpace()
	tc.awaitProblems()
	l.requireNoLoss()
}

func TestFullDisksDamageNoLog(t *testing.T) {
	t.Parallel()
	tc, l := startOnDisks(t, true)
	for range 2 {
		l.write(200)
		for _, m := range tc.members() {
			fillDisk(t, m.filler())
			_ = l.send() // may fail or be rejected
		}
		for _, m := range tc.members() {
			m.takeAllSpace()
		}
		tc.awaitProblems("the disk of a is full", "the disk of b is full", "the disk of w is full")
		for _, m := range tc.members() {
			m.freeSpace()
		}
		tc.awaitProblems()
	}
	l.requireNoLoss()
	tc.requireNoDamage()
}

// The brokers' own data fills their disks. Sends must be rejected while the log still works, even if the primary's own
// disk has room.
func TestConsumersFreeFullDisks(t *testing.T) {
	t.Parallel()
	for name, taken := range map[string]int64{"equal disks": 0, "two smaller disks": 128 << 20} {
		t.Run(name, func(t *testing.T) {
			tc, l := startOnDisks(t, true)
			for _, m := range []*member{tc.b, tc.w} {
				f, err := os.Create(m.filler())
				must(t, err)
				must(t, unix.Fallocate(int(f.Fd()), 0, 0, taken+1))
				must(t, f.Close())
			}
			tc.sendUntilFull(l)
			l.requireNoLoss()
			tc.logEvent("drained the queue")
			tc.awaitProblems()
			l.write(10)
			l.requireNoLoss()
			tc.requireNoDamage()
		})
	}
}

// sendUntilFull sends large messages until they are refused and two disks are nearly full.
func (tc *testCluster) sendUntilFull(l *ledger) {
	tc.t.Helper()
	padding := harness.RandomText(l.r, 200<<10)
	send := func() error {
		body := fmt.Sprint(len(l.expected), padding)
		return l.batch("SendMessageBatch", []map[string]string{{"Id": "0", "MessageBody": body}}, []string{body}, mustExist)
	}
	retry(tc.t, "fill the disks", func() error {
		for before := -1; l.missing() > before; _ = send() {
			before = l.missing()
		}
		if s, err := tc.a.status(); err != nil || strings.Count(fmt.Sprint(s.Problems), "nearly full") < 2 {
			return fmt.Errorf("a send failed, but the problems are %q, error %v", s.Problems, err)
		}
		return nil
	})
	tc.logEvent(fmt.Sprintf("the disks are full after %d messages", l.missing()))
}

// TestFullBrokersMoveToLargerDisks follows "Move to larger disks" in docs/operate/cluster.md.
func TestFullBrokersMoveToLargerDisks(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	disks := mountDisks(t, "a", "b")
	tc := startClusterAt(t, func(name string) placement { return placement{dir: disks[name]} }, "--cluster-log-size", diskLogSize)
	l := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs)
	tc.sendUntilFull(l)
	tc.a.command("backup", "download", filepath.Join(t.TempDir(), "backup.tar"))
	tc.sendUntilFull(l) // the backup's flush may have freed some space
	primary, standby := tc.awaitPrimary("")
	replace := func(m *member) {
		m.stop()
		m.dir = t.TempDir()
		m.args[slices.Index(m.args, "--data")+1] = m.dataDir()
		m.start()
	}
	replace(standby)
	retry(t, "wait until the new node is the primary", func() error {
		if s, err := standby.status(); err == nil && s.Role == "primary" {
			return nil
		}
		_, err := runBroker(t, "cluster", "handover", "--to", standby.name, "--admin", standby.admin)
		return err
	})
	retry(t, "wait until only the old disk is a problem", func() error {
		s, err := standby.status()
		unexpected := func(problem string) bool { return !strings.Contains(problem, "the disk of "+primary.name) }
		if slices.ContainsFunc(s.Problems, unexpected) {
			return fmt.Errorf("the problems are %q", s.Problems)
		}
		return err
	})
	l.write(10)
	replace(primary)
	tc.awaitProblems()
	tc.verifyReplicas(tc.a)
	l.requireNoLoss()
	tc.requireNoDamage()
}
