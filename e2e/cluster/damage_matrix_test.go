package cluster

import (
	"cmp"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Ways to shut down the node whose files are damaged.
const (
	clean  = "clean"
	killed = "killed"
)

// States of the other two nodes when the damaged node restarts.
const (
	peersCurrent = "current" // both have kept running
	peerBehind   = "behind"  // one peer has missed some writes; the other peer has them but is down
	peerDown     = "down"    // one peer is running and has every write; the other peer is down
)

// combination is one test case: which node and file to damage, how, and under what conditions. The role and peers
// fields are empty for a standalone broker.
type combination struct{ role, file, damage, shutdown, peers string }

func (c combination) name() string { return path.Join(c.role, c.file, c.damage, c.shutdown, c.peers) }

// combinations returns one test case for each choice of file type, kind of damage and kind of shutdown.
func combinations(role, peers string, files map[string][]string) (all []combination) {
	for _, file := range slices.Sorted(maps.Keys(files)) {
		for _, damage := range []string{flip, truncate, remove} {
			all = append(all, combination{role, file, damage, clean, peers}, combination{role, file, damage, killed, peers})
		}
	}
	return all
}

func (m *member) shutDown(how string) {
	m.t.Helper()
	if how == clean {
		m.stop()
	} else {
		m.kill()
	}
}

// runMatrix runs a random sample of the combinations as subtests. A subtest's random choices depend only on its name
// and the seed.
//
// The limit argument is the size of the sample. Subtests that the -run flag excludes do not count toward it.
//
// The concurrency argument is how many subtests run at once. The -parallel flag is ignored, because the subtests spend
// most of their time waiting.
func runMatrix(t *testing.T, all []combination, limit, concurrency int, run func(*testing.T, *rand.Rand, combination)) {
	r := harness.NewRand(t)
	seed := r.Uint64()
	slots := make(chan struct{}, concurrency)
	var wg sync.WaitGroup
	count := 0
	for _, i := range r.Perm(len(all)) {
		if count == limit {
			break
		}
		slots <- struct{}{}
		selected := make(chan bool, 1)
		wg.Go(func() {
			defer func() { close(selected); <-slots }()
			t.Run(all[i].name(), func(t *testing.T) {
				selected <- true
				run(t, rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(all[i].name()))))), all[i])
			})
		})
		if <-selected {
			count++
		}
	}
	wg.Wait()
	t.Logf("ran %d of %d combinations", count, len(all))
}

func envInt(t *testing.T, name string, fallback int) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(fallback)))
	if err != nil || n < 1 {
		t.Fatalf("%s is %q, want a positive number", name, os.Getenv(name))
	}
	return n
}

// TestDamageMatrixCluster damages one file of one node and requires full recovery without data loss.
//
// It runs a random sample of the subtests that -run selects. LEASEMQ_COMBINATIONS sets the size of the sample, and
// LEASEMQ_CLUSTERS sets how many run at once. Subtests are named role/file/damage/shutdown/peers, for example:
//
//	LEASEMQ_TIER=slow go test ./e2e/cluster -artifacts -run TestDamageMatrixCluster/witness/raft-log/flip/killed/behind
func TestDamageMatrixCluster(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var all []combination
	for _, peers := range []string{peersCurrent, peerBehind, peerDown} {
		for _, role := range []string{"primary", "standby", "witness"} {
			all = append(all, combinations(role, peers, nodeFiles)...)
			if role != "witness" {
				all = append(all, combinations(role, peers, storeFiles)...)
			}
		}
	}
	limit := envInt(t, "LEASEMQ_COMBINATIONS", harness.SoakOr(4, 240))
	runMatrix(t, all, limit, envInt(t, "LEASEMQ_CLUSTERS", 16), runClusterDamage)
}

func runClusterDamage(t *testing.T, r *rand.Rand, combo combination) {
	c := startDamageCluster(t, r)
	victim := map[string]*member{"primary": c.a, "standby": c.b, "witness": c.w}[combo.role]
	c.restart(victim)
	c.makePrimary(c.a)
	c.ledger.write(50)

	// The victim is the node whose file is damaged. When the victim restarts, its peers are in one of these states:
	//   - peersCurrent: both peers are running.
	//   - peerDown: the peer "absent" is down, and the peer "present" is running.
	//   - peerBehind: like peerDown, but "present" was killed earlier and has missed some writes.
	//
	// Choose at random which peer is "absent" and which is "present". The exception is the peerBehind case when the
	// victim is the standby. There, "present" must be the witness: the test kills "present" first, and killing the
	// primary would promote the victim.
	absent, present := c.others(victim)[0], c.others(victim)[1]
	if r.IntN(2) == 0 && (victim != c.b || combo.peers != peerBehind) {
		absent, present = present, absent
	}
	if combo.peers == peerBehind {
		present.kill()
		c.logEvent("killed node " + present.name + " so that it falls behind")
	}
	c.ledger.write(250)
	victim.shutDown(combo.shutdown)
	if combo.peers == peersCurrent {
		c.ledger.write(20)
	} else {
		absent.kill()
	}

	if patterns, ok := storeFiles[combo.file]; ok {
		damageRandomFile(t, r, victim.storeDir(), patterns, combo.damage)
	} else {
		damageRandomFile(t, r, victim.dataDir(), nodeFiles[combo.file], combo.damage)
	}
	// Only if its node-meta file is damaged may the node exit and ask to have its data erased. It must recover by
	// itself from damage to any other file.
	if combo.file == "node-meta" {
		c.replaceable = victim
	}
	victim.launch()
	c.logEvent("started the damaged node " + victim.name)
	if combo.peers == peerBehind {
		present.start()
	}
	if combo.peers != peersCurrent {
		c.writeDegraded(absent, 50)
		absent.start()
	}
	c.requireRecovery(victim)
}
