package cluster

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// awaitOutput repeats a broker command on a node until its output matches the pattern, whatever the exit code.
// It returns that output.
func awaitOutput(t *testing.T, m *harness.Member, pattern string, args ...string) (out string) {
	t.Helper()
	if err := harness.Eventually(clusterTimeout, func() (bool, error) {
		time.Sleep(pollInterval)
		out, _ = runBroker(t, append(args, "--admin", m.Addr("admin"))...)
		return regexp.MustCompile(pattern).MatchString(out), nil
	}); err != nil {
		t.Fatalf("the output of %q on %s does not match %q:\n%s", args, m.Name, pattern, out)
	}
	return out
}

func metricsOf(t *testing.T, m *harness.Member) string {
	t.Helper()
	_, body, err := harness.Get(t, "http://"+m.Addr("admin")+"/metrics")
	must(t, err)
	return string(body)
}

func TestShardIsAddedAndDrainedFromAnyNode(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := harness.StartShards(t, 1)
	home := c.Shards[0].Standby()
	runOn(t, home, "queue", "create", "jobs", "--shards", "all")
	awaitOutput(t, home, `\n0 +active +[ab]0 +yes +1 +0 `, "shard", "ls")
	if metrics := metricsOf(t, c.Shards[0].Primary()); strings.Contains(metrics, "shard") {
		t.Errorf("a cluster with one shard exports shard metrics:\n%s", metrics)
	}
	awaitOutput(t, home, "shard 0 cannot", "shard", "drain", "0")

	s := c.NewShard()
	policies := filepath.Join(t.TempDir(), "broker.yaml")
	must(t, os.WriteFile(policies, []byte("policies: [{match: other, delay: 1s}]"), 0o600))
	for _, m := range s.Members {
		m.Args = append(m.Args, "--config", policies)
	}
	s.Start()
	for _, m := range s.Members {
		retry(t, "wait for "+m.Name, func() error { return m.Get("/readyz", nil) })
	}
	node, witness := s.Standby(), s.Members[2]
	awaitOutput(t, home, `\n1 +joined +[ab]1 `, "shard", "ls")
	for range 2 {
		requireContains(t, runOn(t, witness, "shard", "add", "1"), "shard 1 is active; partitions: 1")
	}
	awaitOutput(t, home, "warning: shard 1: a1: this node's files differ from the cluster in policy", "shard", "ls")
	runOn(t, home, "topic", "bind", "news/#", "jobs")
	requireContains(t, runOn(t, node, "topic", "bindings"), "news/#")
	runOn(t, node, "pub", "jobs", "hello")
	awaitOutput(t, node, `(?s)role +standby\s+health +ok.*0 active, 1 active.*messages +1 .*warning .*a1: this node's files differ`, "status")
	awaitOutput(t, node, "partition outside shard 0", "queue", "rm", "jobs", "--if-empty")
	requireContains(t, runOn(t, home, "queue", "peek", "jobs", "--reverse"), "hello")
	awaitOutput(t, home, `placement +shard 0, shard 1\s+created.*\s+messages +1 .*\s+on shard 0 +0 .*\s+on shard 1 +1 `, "queue", "show", "jobs")
	awaitOutput(t, home, "would discard about 1 message;", "queue", "set", "jobs", "--retention", "2ms")
	requireContains(t, metricsOf(t, s.Primary()), `broker_shard_info{number="1",shard="1",state="active"} 1`)
	requireContains(t, metricsOf(t, c.Shards[0].Primary()), `broker_shard_link_up{peer="1"} 1`)

	awaitOutput(t, node, `messages left: 1; jobs: 1 ready.*\n.*still waiting after 2s`, "shard", "drain", "1", "--timeout", "2s")
	requireContains(t, runOn(t, home, "receive", "jobs", "--count", "1"), "hello")
	for _, m := range []*harness.Member{node, home} {
		requireContains(t, runOn(t, m, "shard", "drain", "1"), "shard 1 is retired")
	}
	awaitOutput(t, home, "cannot be used again", "shard", "add", "1")
	s.Kill()
	out := awaitOutput(t, home, `\n1 +retired +\S+ +no `, "shard", "ls")
	if !regexp.MustCompile(`\n1 +retired +- +no +- +- +- +-\n`).MatchString(out) {
		t.Errorf("a shard that is down must have no primary and no admin address:\n%s", out)
	}
	runOn(t, home, "shard", "ls") // a retired shard that is down is not a problem
	if metrics := metricsOf(t, c.Shards[0].Primary()); strings.Contains(metrics, "broker_shard_link_up") {
		t.Error("the link to a retired shard is still reported, and would raise an alert")
	}
}

func TestLostShardIsReportedAndRestoredFromItsBackup(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, s := c.Shards[0].Primary(), c.Shards[1]
	runOn(t, home, "queue", "create", "pinned", "--shards", "1")
	runOn(t, home, "pub", "pinned", "saved")
	source := s.Primary()
	requireContains(t, runOn(t, source, "backup", "create", "monday", "-o", "json"), `"shard": 1`)
	backup := filepath.Join(t.TempDir(), "monday")
	must(t, os.CopyFS(backup, os.DirFS(filepath.Join(source.Dir, "backups", "monday"))))
	// The restored shard will have a lower epoch than the one that shard 0 has last seen.
	for range 2 {
		runOn(t, s.Primary(), "cluster", "handover")
		s.AwaitHealthy()
	}
	runOn(t, home, "queue", "create", "later", "--shards", "1")

	survivor := s.Primary()
	awaitOutput(t, home, `\n1 +active +\S+ +yes +2 +1 +1 `, "shard", "ls")
	s.Standby().Kill()
	awaitOutput(t, home, `(?s)\n1 +active +\S+ +yes +2 +1 +0 .*degraded: shard 1: `, "shard", "ls")
	s.Members[2].Kill()
	must(t, harness.Eventually(clusterTimeout, func() (bool, error) {
		status, _, err := harness.Get(t, "http://"+survivor.Admin+"/readyz")
		return status == http.StatusServiceUnavailable, err
	}))
	awaitOutput(t, home, `(?s)\n1 +active +\S+ +no +- +- .*degraded: shard 1`, "shard", "ls")
	awaitOutput(t, home, `pinned +standard +- `, "queue", "ls")
	requireContains(t, metricsOf(t, home), `broker_shard_link_up{peer="1"} 0`)
	_, checks, err := harness.Get(t, "http://"+home.Admin+"/readyz?verbose")
	must(t, err)
	requireContains(t, string(checks), "[+] shards: cannot reach shard 1;")

	s.Kill()
	for _, m := range s.Members {
		must(t, os.RemoveAll(m.Dir))
	}
	out, _ := runBroker(t, "serve", "--data", backup, "--frontends", "sqs", "--sqs-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0")
	requireContains(t, out, "holds data of shard 1")
	a := s.Members[0]
	_, err = runBroker(t, "restore", backup, "--data", a.Dir, "--node", a.Name)
	must(t, err)
	s.Start()
	s.AwaitHealthy()
	awaitOutput(t, home, `(?s)\n1 +suspended .*degraded: shard 1 has returned`, "shard", "ls")
	requireContains(t, metricsOf(t, s.Primary()), `broker_shard_suspended{shard="1"} 1`)
	awaitOutput(t, home, `pinned +standard +- `, "queue", "ls")
	if _, err := runBroker(t, "shard", "resume", "1", "--yes", "--preview", "other", "--admin", home.Addr("admin")); err == nil {
		t.Error("a confirmation with the ID of another preview succeeded")
	}
	if out, err := runBroker(t, "shard", "resume", "1", "--admin", home.Addr("admin")); err == nil || !strings.Contains(out, "are lost") {
		t.Errorf("without --yes: got %v, want a failure that describes the loss:\n%s", err, out)
	}
	requireContains(t, runOn(t, home, "shard", "resume", "1", "--yes"), "is confirmed")
	runOn(t, home, "shard", "ls")
	requireContains(t, runOn(t, home, "receive", "pinned", "--count", "1"), "saved")
	runOn(t, home, "pub", "later", "new")
}

// swapVolumes kills a shard, and moves its data directories aside under the given suffix.
func swapVolumes(t *testing.T, s *harness.Shard, suffix string) {
	s.Kill()
	for _, m := range s.Members {
		must(t, os.Rename(m.Dir, m.Dir+suffix))
	}
}

func TestShardLossKeepsMessagesOfOtherShards(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1].Primary()
	runOn(t, other, "queue", "create", "q", "--shards", "1", "--retention", "5s")
	runOn(t, other, "queue", "create", "running", "--shards", "1")
	backup := filepath.Join(t.TempDir(), "shard-0.tar")
	runOn(t, home.Primary(), "backup", "download", backup)
	runOn(t, other, "queue", "set", "q", "--retention", "14d")
	runOn(t, other, "pub", "q", "kept")
	time.Sleep(6 * time.Second) // the message is now older than the retention in the backup
	for _, loss := range []string{"restored", "empty"} {
		swapVolumes(t, home, loss)
		if a := home.Members[0]; loss == "restored" {
			_, err := runBroker(t, "restore", backup, "--data", a.Dir, "--node", a.Name)
			must(t, err)
		}
		home.Start()
		home.AwaitHealthy()
		const suspended = `(?s)\n0 +suspended .*degraded: shard 0 has returned`
		awaitOutput(t, home.Primary(), suspended, "shard", "ls")
		if loss == "restored" {
			awaitOutput(t, other, suspended, "shard", "ls")
			runOn(t, home.Standby(), "shard", "resume", "0", "--yes")
		} else {
			awaitOutput(t, other, "one of them has lost its data", "shard", "ls")
			runOn(t, other, "pub", "running", "the intact shard still works")
			replaceDefinitions(t, c, 0)
		}
		awaitOutput(t, home.Primary(), `(?s)retention +14d.*messages +1 |messages +1 .*retention +14d`, "queue", "show", "q")
		runOn(t, home.Primary(), "shard", "ls")
	}
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")
}

func TestShardLossEndsWhenTheVolumesReturn(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, s := c.Shards[0].Primary(), c.Shards[1]
	runOn(t, home, "queue", "create", "q", "--shards", "all")
	runOn(t, s.Primary(), "pub", "q", "kept")
	runOn(t, home, "shard", "drain", "1", "--no-wait")
	swapVolumes(t, s, "original")
	s.Start()
	// A shard that is not checked within a second of its start begins a history of its own, and is then no longer empty.
	awaitOutput(t, home, `(?s)\n1 +suspended .*degraded: shard 1 has returned (empty|with other data)`, "shard", "ls")
	awaitOutput(t, home, `q +standard +- `, "queue", "ls")
	swapVolumes(t, s, "empty")
	for _, m := range s.Members {
		must(t, os.Rename(m.Dir+"original", m.Dir))
	}
	s.Start()
	awaitOutput(t, home, `\n1 +draining +\S+ +yes +1 +1 +1 `, "shard", "ls")
	requireContains(t, runOn(t, home, "receive", "q", "--count", "1"), "kept")
}

func TestShardRefusesAnotherBrokersBackupAsShardZero(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	dir, foreign := t.TempDir(), harness.StartNode(t, "--data", t.TempDir())
	harness.CLI(t, foreign, "user", "add", "mallory", "--generate", "--yes")
	harness.CLI(t, foreign, "backup", "download", filepath.Join(dir, "foreign"))
	foreign.Stop()
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1].Primary()
	runOn(t, other, "queue", "create", "q", "--shards", "1")
	runOn(t, other, "pub", "q", "kept")
	runOn(t, home.Primary(), "backup", "download", filepath.Join(dir, "own"))
	restore := func(backup string) {
		swapVolumes(t, home, backup)
		_, err := runBroker(t, "restore", filepath.Join(dir, backup), "--data", home.Members[0].Dir, "--node", home.Members[0].Name)
		must(t, err)
		home.Start()
		home.Primary()
	}
	restore("foreign")
	awaitOutput(t, other, "hold the data of different clusters", "status")
	harness.DialSTOMP(t, other.STOMP) // a user would have turned authentication on
	restore("own")
	retry(t, "resume shard 0", func() error {
		_, err := runBroker(t, "shard", "resume", "0", "--yes", "--admin", other.Addr("admin"))
		return err
	})
	c.AwaitActive(c.Shards...)
	if users := runOn(t, home.Primary(), "user", "ls"); strings.Contains(users, "mallory") {
		t.Errorf("the cluster has the other broker's user:\n%s", users)
	}
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")
}

// refuseShardZero empties and uses shard 0 while the other shard is down, so that the other shard refuses it. Shard 0 then
// has the message "accepted" in the queue "new". The other shard has "kept" in "q", and the user ann.
func refuseShardZero(t *testing.T, home, other *harness.Shard) {
	runOn(t, other.Primary(), "queue", "create", "q", "--shards", "1")
	runOn(t, other.Primary(), "pub", "q", "kept")
	runOn(t, other.Primary(), "user", "add", "ann", "--generate", "--yes")
	runOn(t, other.Primary(), "cluster", "handover") // stores the stamp of shard 0
	other.AwaitHealthy()
	other.Kill()
	swapVolumes(t, home, "lost")
	home.Start()
	home.AwaitHealthy()
	runOn(t, home.Primary(), "queue", "create", "new")
	runOn(t, home.Primary(), "pub", "new", "accepted")
	other.Start()
	awaitOutput(t, other.Primary(), "hold the data of different clusters", "status")
	awaitOutput(t, home.Primary(), `\n0 +suspended `, "shard", "ls")
	if _, err := runBroker(t, "pub", "new", "refused", "--admin", home.Primary().Addr("admin")); err == nil {
		t.Fatal("the suspended shard 0 has accepted a message")
	}
	if users := runOn(t, home.Primary(), "user", "ls"); strings.Contains(users, "ann") {
		t.Fatalf("shard 0 has taken users without a confirmation:\n%s", users)
	}
}

// confirmReplacement confirms that the numbered shard takes the definitions of the other one.
func confirmReplacement(t *testing.T, c *harness.Cluster, number int) {
	s, resume := c.Shards[number], []string{"shard", "resume", strconv.Itoa(number)}
	preview := regexp.MustCompile(`(?s)takes the users.*--preview (\w+)`)
	id := preview.FindStringSubmatch(awaitOutput(t, s.Primary(), preview.String(), resume...))[1]
	awaitOutput(t, s.Primary(), "needs the ID of a preview", append(resume, "--yes")...)
	runOn(t, s.Primary(), append(resume, "--yes", "--preview", id)...)
}

// replaceDefinitions calls confirmReplacement, and waits until all nodes of the shard have the new definitions.
func replaceDefinitions(t *testing.T, c *harness.Cluster, number int) {
	confirmReplacement(t, c, number)
	s := c.Shards[number]
	c.AwaitActive(c.Shards...)
	for _, m := range s.Members {
		retry(t, "wait for "+m.Name, func() error {
			if out, _ := runBroker(t, "status", "--admin", m.Addr("admin")); strings.Contains(out, "different clusters") {
				return errors.New(out)
			}
			return nil
		})
	}
	s.AwaitHealthy()
	runOn(t, s.Primary(), "cluster", "handover")
	s.AwaitHealthy()
}

func TestUsedShardZeroTakesTheDefinitionsBackAfterAConfirmation(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1]
	refuseShardZero(t, home, other)
	awaitOutput(t, other.Primary(), "on the primary of shard 0", "shard", "resume", "0", "--yes")

	replaceDefinitions(t, c, 0)
	requireContains(t, runOn(t, home.Primary(), "user", "ls"), "ann")
	awaitOutput(t, home.Primary(), `q +standard +1 `, "queue", "ls")
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")
	requireContains(t, runOn(t, other.Primary(), "receive", "new", "--count", "1"), "accepted")
}

func TestRevocationReportsAnIsolatedShard(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := startDefinedCluster(t, 2)
	home, other := c.Shards[0], c.Shards[1]
	swapVolumes(t, home, "lost")
	home.Start()
	retry(t, "wait for the isolation", func() error {
		if out, _ := c.run(home.Primary(), "status"); !strings.Contains(out, "shards 0 and 1 do not call each other") {
			return errors.New(out)
		}
		return nil
	})

	disable := []string{"user", "disable", "spare-0", "--yes"}
	if out, code := c.run(other.Primary(), disable...); code == 0 || !strings.Contains(out, "different clusters") {
		t.Errorf("the isolated shard did not refuse the revocation:\n%s", out)
	}
	apply := []string{"definitions", "apply", "-c", c.writeFiles(home.Primary(), 1), "--yes"}
	for _, args := range [][]string{apply, apply, disable} { // the second command changes nothing
		out, code := c.run(home.Primary(), args...)
		if code == 0 {
			t.Errorf("the revocation has succeeded without shard 1:\n%s", out)
		}
		for _, want := range []string{"not yet in effect on shard 1", "repeat it once the isolation has ended"} {
			if !strings.Contains(out, want) {
				t.Errorf("the output of %q does not contain %q:\n%s", args, want, out)
			}
		}
	}
}

// resolveConflict follows the instructions of a confirmation that would split the queue. It returns the exported file.
func resolveConflict(t *testing.T, home *harness.Member, shard, queue string) string {
	awaitOutput(t, home, `would split .*"`+queue+`"`, "shard", "resume", shard)
	file := filepath.Join(t.TempDir(), "export")
	out := runOn(t, home, "queue", "export", queue) // includes standard error
	messages := regexp.MustCompile(`(?m)^\{.*\n`).FindAllString(out, -1)
	must(t, os.WriteFile(file, []byte(strings.Join(messages, "")), 0o600))
	runOn(t, home, "queue", "rm", queue, "--yes")
	return file
}

func TestQueueCreatedAgainOnAnEmptiedShardZeroKeepsItsOrder(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1]
	runOn(t, other.Primary(), "queue", "create", "q.fifo", "--shards", "1")
	runOn(t, other.Primary(), "pub", "q.fifo", "first", "--group", "g", "--dedup-id", "1")
	other.Kill()
	swapVolumes(t, home, "lost")
	home.Start()
	home.AwaitHealthy()
	runOn(t, home.Primary(), "queue", "create", "q.fifo")
	runOn(t, home.Primary(), "pub", "q.fifo", "second", "--group", "g", "--dedup-id", "2")
	other.Start()
	awaitOutput(t, home.Primary(), `\n0 +suspended `, "shard", "ls")

	file := resolveConflict(t, home.Primary(), "0", "q.fifo")
	confirmReplacement(t, c, 0)
	c.AwaitActive(c.Shards...)
	runOn(t, home.Primary(), "queue", "import", "q.fifo", file)
	for _, body := range []string{"first", "second"} {
		requireContains(t, runOn(t, home.Primary(), "receive", "q.fifo", "--count", "1"), body)
	}
}

func TestShardTakesTheDefinitionsOfShardZeroAfterAConfirmation(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1]
	refuseShardZero(t, home, other)

	replaceDefinitions(t, c, 1)
	if users := runOn(t, other.Primary(), "user", "ls"); strings.Contains(users, "ann") {
		t.Errorf("the shard has brought its user:\n%s", users)
	}
	awaitOutput(t, home.Primary(), "the catalog has no such queue", "shard", "ls")
	runOn(t, home.Primary(), "queue", "create", "q", "--shards", "1")
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")
	requireContains(t, runOn(t, other.Primary(), "receive", "new", "--count", "1"), "accepted")
}

func TestShardRefusesAnotherClustersVolumesAsShardZero(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1]
	// The former primary starts last. Shard 1 still passes on its announcement, which must not look like a failover.
	exchangeVolumes := func(aside, back string) {
		former := home.Primary()
		swapVolumes(t, home, aside)
		for _, m := range home.Members {
			must(t, os.Rename(m.Dir+back, m.Dir))
			if m != former {
				m.Start()
			}
		}
		home.Primary()
		home.Start()
	}
	// The first cluster, which has no users, becomes the foreign one.
	swapVolumes(t, other, "foreign")
	swapVolumes(t, home, "foreign")
	home.Start()
	other.Start()
	home.AwaitHealthy()
	c.AwaitActive(c.Shards...)
	n := other.Primary()
	runOn(t, n, "queue", "create", "q", "--shards", "1")
	runOn(t, n, "pub", "q", "kept")
	runOn(t, n, "user", "add", "ann", "--generate", "--yes")

	for _, m := range home.Members {
		m.Args[slices.Index(m.Args, "--join")+1] += "," + n.Addr("gossip")
	}
	exchangeVolumes("own", "foreign")
	awaitOutput(t, n, "hold the data of different clusters", "status")
	if users, err := runBroker(t, "user", "ls", "--admin", n.Addr("admin")); err == nil {
		t.Errorf("an admin of shard 1 has reached the other cluster's shard 0:\n%s", users)
	}
	awaitOutput(t, home.Primary(), `\n0 +suspended `, "shard", "ls")
	runOn(t, n, "pub", "q", "the intact shard still works")
	exchangeVolumes("foreign", "own")
	c.AwaitActive(c.Shards...)
	awaitOutput(t, n, "ann", "user", "ls")
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")
}

func TestShardBackupRebuildsShardZeroOnlyAfterAConfirmation(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c, backup := harness.StartShards(t, 2), filepath.Join(t.TempDir(), "backup")
	home, other := c.Shards[0], c.Shards[1]
	runOn(t, other.Primary(), "user", "add", "ann", "--generate", "--yes")
	runOn(t, other.Primary(), "policy", "set", "short", "--match", "q", "--retention", "1s", "--yes")
	runOn(t, other.Primary(), "queue", "create", "pinned", "--shards", "1")
	runOn(t, other.Primary(), "pub", "pinned", "saved")
	runOn(t, other.Primary(), "backup", "download", backup)
	swapVolumes(t, other, "old")
	swapVolumes(t, home, "old")
	home.Start()
	home.AwaitHealthy()
	runOn(t, home.Primary(), "queue", "create", "q")
	runOn(t, home.Primary(), "pub", "q", "kept")
	_, err := runBroker(t, "restore", backup, "--data", other.Members[0].Dir, "--node", other.Members[0].Name)
	must(t, err)
	other.Start()
	other.AwaitHealthy()
	awaitOutput(t, other.Primary(), "hold the data of different clusters", "status")
	// The nodes that started empty have the users of shard 0, who must not reach the backup's messages.
	awaitOutput(t, other.Members[2], "send the request to that primary", "queue", "ls")
	awaitOutput(t, other.Standby(), "back up the shard's primary", "backup", "download", backup+"-standby")
	awaitOutput(t, home.Primary(), `(?s)is not suspended.*discard messages of these queues: "q"`, "shard", "resume", "0")
	harness.DialSTOMP(t, home.Primary().STOMP) // a user would have turned authentication on
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")

	other.Kill()
	swapVolumes(t, home, "used")
	home.Start()
	other.Start()
	awaitOutput(t, home.Primary(), "one of them has lost its data", "status")
	confirmReplacement(t, c, 0)
	requireContains(t, runOn(t, home.Primary(), "user", "ls"), "ann")
	awaitOutput(t, home.Primary(), `\n1 +suspended `, "shard", "ls")
	runOn(t, home.Primary(), "queue", "create", "pinned")
	resolveConflict(t, home.Primary(), "1", "pinned")
	runOn(t, home.Primary(), "shard", "resume", "1", "--yes")
	awaitOutput(t, home.Primary(), `pinned +standard +1 `, "queue", "ls")
	requireContains(t, runOn(t, home.Primary(), "receive", "pinned", "--count", "1"), "saved")
}

func TestShardsAreRestoredTogetherUnderAnotherName(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c, dir := harness.StartShards(t, 2), t.TempDir()
	home, other := c.Shards[0], c.Shards[1]
	runOn(t, home.Primary(), "backup", "download", filepath.Join(dir, "0"))
	runOn(t, other.Primary(), "user", "add", "ann", "--generate", "--yes")
	runOn(t, other.Primary(), "queue", "create", "q", "--shards", "1")
	runOn(t, other.Primary(), "pub", "q", "kept")
	runOn(t, other.Primary(), "backup", "download", filepath.Join(dir, "1"))
	for number, s := range c.Shards {
		swapVolumes(t, s, "original")
		_, err := runBroker(t, "restore", filepath.Join(dir, strconv.Itoa(number)), "--data", s.Members[0].Dir, "--node", s.Members[0].Name)
		must(t, err)
		for _, m := range s.Members {
			m.Args = append(m.Args, "--cluster-name", "rehearsal")
		}
	}
	home.Start()
	other.Start()
	awaitOutput(t, other.Primary(), "shard 0 has returned", "shard", "ls")
	for _, number := range []string{"0", "1"} {
		runOn(t, other.Primary(), "shard", "resume", number, "--yes")
	}
	c.AwaitActive(c.Shards...)
	requireContains(t, runOn(t, home.Primary(), "user", "ls"), "ann")
	awaitOutput(t, home.Primary(), `q +standard +1 `, "queue", "ls")
	requireContains(t, runOn(t, home.Primary(), "receive", "q", "--count", "1"), "kept")
}
