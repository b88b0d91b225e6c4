package natsserver

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/jetstream"
	"github.com/leasemq/broker/cluster/internal/natstest"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	raftBlock   = groupsDir + "/S-*/msgs/*.blk"
	streamBlock = streamsDir + "/*/msgs/*.blk"
)

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// soakCases returns all cases if LEASEMQ_SOAK is set, and the first two otherwise.
func soakCases(names ...string) []string {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		return names[:2]
	}
	return names
}

// damageCluster is a cluster whose servers quarantine a damaged log by adding ".damaged" to its directory name.
type damageCluster struct {
	*servers
	last uint64 // sequence number of the last acknowledged record
}

func startDamageCluster(t *testing.T) *damageCluster {
	skipIfShort(t)
	t.Parallel()
	c := &damageCluster{servers: startServers(t, func(_ int, o *Options) {
		dir := filepath.Join(o.Dir, "log")
		o.Dir, o.Quarantine = dir, func() (string, error) { return dir + ".damaged", os.Rename(dir, dir+".damaged") }
	})}
	c.append(5)
	return c
}

func (c *damageCluster) quarantined(i int) bool {
	_, err := os.Stat(c.options[i].Dir + ".damaged")
	return err == nil
}

// append adds n records through the last server, and waits until every running server has them.
func (c *damageCluster) append(n uint64) {
	c.t.Helper()
	l, end := c.open(2), c.last+n
	defer l.Close()
	c.await("the appends", func() bool {
		got := make(chan error, 1)
		l.Append(c.last, fmt.Append(nil, "record ", c.last+1), func(_ uint64, err error) { got <- err })
		var wrong *cluster.WrongLastError
		if err := <-got; err == nil {
			c.last++
		} else if errors.As(err, &wrong) && wrong.Last < c.last {
			c.t.Fatalf("the log ends at record %d, but %d were acknowledged", wrong.Last, c.last)
		}
		return c.last == end
	})
	c.awaitCurrent()
}

// appendRecord adds one incompressible record of the given size, and waits only for its acknowledgement.
func (c *damageCluster) appendRecord(l *jetstream.Log, size int) {
	c.t.Helper()
	data := make([]byte, size)
	_, _ = rand.Read(data)
	c.await("an append", func() bool {
		got := make(chan error, 1)
		l.Append(c.last, data, func(_ uint64, err error) { got <- err })
		var wrong *cluster.WrongLastError
		err := <-got
		return err == nil || errors.As(err, &wrong) && wrong.Last == c.last+1
	})
	c.last++
}

func (c *damageCluster) awaitCurrent() {
	c.t.Helper()
	for i, s := range c.running {
		c.await(fmt.Sprintf("server %d to have %d records and to vote", i, c.last), func() bool {
			if s == nil {
				return true
			}
			info, err := s.nats().Jsz(nil)
			p, _ := readProgress(s.o.Dir)
			g := p.Groups[c.group(i)]
			return err == nil && info.Messages == c.last && s.Problem() == "" && !g.Installing && g.Committed == s.groups()[c.group(i)].PIndex
		})
	}
}

// kill stops an idle server and leaves its files as a crash would.
func (c *damageCluster) kill(i int) {
	dir := c.options[i].Dir
	image := copyDir(c.t, dir)
	c.stop(i)
	noError(c.t, os.RemoveAll(dir))
	noError(c.t, os.Rename(image, dir))
}

// copyDir copies a server's directory as a snapshot of the disk would, so that the server cannot tell it is a copy.
func copyDir(t testing.TB, dir string) string {
	to := filepath.Join(t.TempDir(), "copy")
	err := os.CopyFS(to, os.DirFS(dir))
	// A running server renames temporary files, for example during an election. Start over if one has vanished.
	for tries := 0; errors.Is(err, os.ErrNotExist) && tries < 100; tries++ {
		noError(t, os.RemoveAll(to))
		err = os.CopyFS(to, os.DirFS(dir))
	}
	noError(t, err)
	var p progress
	if b, _ := readOptional(to, progressName); b != nil {
		noError(t, json.Unmarshal(b[4:], &p))
		noError(t, p.write(to, false))
	}
	return to
}

// editFile rewrites the last file that matches pattern, or deletes it if edit returns nil.
func editFile(t *testing.T, dir, pattern string, edit func([]byte) []byte) {
	t.Helper()
	found, _ := filepath.Glob(filepath.Join(dir, pattern))
	if len(found) == 0 {
		t.Fatalf("no file matches %s", pattern)
	}
	path := found[len(found)-1]
	b, err := os.ReadFile(path)
	noError(t, err)
	if b = edit(b); b == nil {
		noError(t, os.Remove(path))
	} else {
		noError(t, os.WriteFile(path, b, 0o600))
	}
}

func flipBit(b []byte) []byte    { b[len(b)/8+3] ^= 16; return b }
func deleteFile([]byte) []byte   { return nil }
func tornAppend(b []byte) []byte { return append(b, b[:recordHeader+1]...) }

func dropLastRecord(b []byte) []byte {
	for at := 0; ; {
		next := at + int(binary.LittleEndian.Uint32(b[at:])&^hasHeaders)
		if next == len(b) {
			return b[:at]
		}
		at = next
	}
}

func TestInspectTellsDamageFromCrashes(t *testing.T) {
	tier.Integration(t)
	c := startDamageCluster(t)
	// The Raft log must end with a record. An election adds another kind of entry, so start over after one.
	var stopped, killed string
	c.await("an append without an election", func() bool {
		c.stop(0) // a clean shutdown writes the Raft snapshot files
		stopped = copyDir(t, c.options[0].Dir)
		c.start(0)
		c.append(4)
		term := c.running[0].groups()[c.group(0)].Term
		c.append(1)
		killed = copyDir(t, c.options[0].Dir)
		return term == c.running[0].groups()[c.group(0)].Term
	})
	noProgress := copyDir(t, killed)
	editFile(t, noProgress, progressName, deleteFile)
	check := func(name, image, pattern string, edit func([]byte) []byte, want string) {
		t.Helper()
		dir := copyDir(t, image)
		editFile(t, dir, pattern, edit)
		p, err := readProgress(dir)
		noError(t, err)
		in, got := inspect(dir, p), "intact"
		noError(t, in.err)
		if in.damage != "" {
			got = "damaged"
		} else if in.suspect || in.empty || p.Fence != "" {
			got = "fenced"
		}
		if got != want {
			t.Errorf("%s: after editing %s, the log is classified as %s (damage: %s), want %s", name, pattern, got, in.damage, want)
		}
	}
	for state, image := range map[string]string{"stopped": stopped, "killed": killed, "no progress file": noProgress} {
		check(state, image, raftBlock, bytes.Clone, "intact")
		check(state+", torn write", image, raftBlock, tornAppend, "fenced")
		check(state+", write cut by SIGKILL", image, raftBlock, func(b []byte) []byte { return append(b, bytes.Repeat([]byte{1}, pageSize-len(b)%pageSize)...) }, "intact")
		files := []string{streamBlock, streamsDir + "/*/meta.inf", groupsDir + "/S-*/meta.inf", groupsDir + "/*/peers.idx"}
		for _, group := range []string{"/S-*/", "/_meta_/"} {
			files = append(files, groupsDir+group+"snapshots/*", groupsDir+group+termFile)
		}
		if image != stopped {
			files = append(files, raftBlock)
			check(state+", last record lost", image, raftBlock, dropLastRecord, "damaged")
			check(state+", last byte lost", image, raftBlock, func(b []byte) []byte { return b[:len(b)-1] }, "damaged")
			check(state+", unsynced tail lost", image, streamBlock, func(b []byte) []byte { return b[:len(b)-1] }, "intact")
		}
		for _, file := range files {
			check(state+", flipped", image, file, flipBit, "damaged")
			check(state+", deleted", image, file, deleteFile, "damaged")
			check(state+", emptied", image, file, func(b []byte) []byte { return b[:0] }, "damaged")
			check(state+", truncated", image, file, func(b []byte) []byte { return b[:len(b)/3] }, "damaged")
		}
	}
	check("last record lost", stopped, streamBlock, dropLastRecord, "damaged")
	check("flipped", killed, progressName, flipBit, "fenced")

	outdated := copyDir(t, stopped)
	noError(t, progress{Groups: map[string]groupProgress{"S-replaced": {Term: 1, Committed: 9}}}.write(outdated, false))
	check("progress from before a reseed", outdated, raftBlock, bytes.Clone, "intact")
	noError(t, progress{Groups: map[string]groupProgress{c.group(0): {Term: 1}}}.write(outdated, false))
	check("snapshot just received", outdated, streamBlock, dropLastRecord, "intact")

	// A restart must not change the stream's configuration file. NATS keeps that file's checksum in a second file, so a
	// crash after updating only one of them would look like damage.
	//
	// To check that the restart did not change the configuration file, put back the copy from before the restart. That
	// old copy must still match the current checksum file.
	var before []byte
	editFile(t, stopped, streamsDir+"/*/meta.inf", func(b []byte) []byte { before = b; return b })
	check("configuration from before the restart", killed, streamsDir+"/*/meta.inf", func([]byte) []byte { return before }, "intact")

	l := c.open(0)
	c.await("the trim", func() bool { return l.Trim(testContext(t), c.last) == nil }) // it fails during an election
	c.last = 0
	c.awaitCurrent()
	check("trimmed", c.options[0].Dir, raftBlock, bytes.Clone, "intact")
}

// If a snapshot covers only part of a block, NATS leaves the covered entries in the block and appends tombstones. Those
// entries cannot replace a lost snapshot: NATS would ignore them, and then discard the rest of the Raft log.
func TestInspectDetectsLostSnapshotOfPartlyCompactedLog(t *testing.T) {
	tier.Integration(t)
	c := startDamageCluster(t)
	groups := []string{metaGroup, c.group(0)}
	for _, group := range groups {
		node := c.running[0].raftNode(group)
		c.await("a Raft entry that server 0 has not applied", func() bool {
			paused := node.PauseApply() == nil // fails on the leader
			if last, committed, _ := node.Progress(); paused && last > committed {
				return true
			}
			for i, s := range c.running {
				// A new leader, server 1 or 2, adds an entry. StepDown fails on a follower.
				_ = s.raftNode(group).StepDown(c.running[i%2+1].raftNode(group).ID())
			}
			return false
		})
	}
	c.stop(0) // writes snapshots of the applied entries
	for _, group := range groups {
		dir := copyDir(t, c.options[0].Dir)
		p, err := readProgress(dir)
		noError(t, err)
		if in := inspect(dir, p); in.damage != "" {
			t.Fatalf("damage before any edit: %s", in.damage)
		}
		editFile(t, dir, filepath.Join(groupsDir, group, "snapshots/*"), deleteFile)
		if inspect(dir, p).damage == "" {
			t.Errorf("the loss of the snapshot of %s is not detected", group)
		}
	}
}

// The test sets up three servers:
//   - Server 0 has all acknowledged records, but is down.
//   - Server 1 was offline when the last records were written.
//   - Server 2 has lost some of those records.
//
// Servers 1 and 2 form a majority. They must not elect a leader, or the records would be lost permanently.
func TestDamagedAndStaleReplicasElectNoLeader(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, name := range soakCases("flipped bit", "tail that looks torn", "partly rebuilt", "without observer mode") {
		t.Run(name, func(t *testing.T) {
			c := startDamageCluster(t)
			c.stop(1)
			c.append(2)
			dir := c.options[2].Dir
			earlier := copyDir(t, dir)
			c.append(3)
			c.kill(2)
			c.stop(0)
			if name == "flipped bit" {
				editFile(t, dir, raftBlock, flipBit)
			} else {
				noError(t, os.RemoveAll(dir))
				noError(t, os.Rename(earlier, dir))
				if name == "partly rebuilt" {
					noError(t, progress{Fence: "is being rebuilt"}.write(dir, false))
				} else {
					editFile(t, dir, raftBlock, tornAppend)
				}
			}
			if name == "without observer mode" {
				// Two mechanisms keep a fenced server out of elections: observer mode, and the permissions from denyVotes.
				// The supervisor sets the mode only after a Raft group has started, so the permissions must be enough.
				c.options[2].skipObserver = true
			}
			c.start(1)
			c.start(2)
			c.await("the servers to connect", func() bool {
				return len(c.running[2].systemRoutes()) == 1 && (c.quarantined(2) || c.group(2) != "")
			})
			// By now, NATS has repaired the files, so they look intact. Restart the server, which must still remember
			// the damage.
			c.stop(2)
			c.start(2)
			// Server 2 is now fenced (kept out of elections).
			//
			// A server that was fenced earlier keeps its subscriptions to vote requests after the fence is lifted (see
			// admitVotes). Give server 1 such subscriptions. They must not let server 2 take part in an election.
			nc, system := c.connect(1)
			noError(t, newFence().admitVotes(system, metaGroup))
			ctx, cancel := context.WithTimeout(t.Context(), 4*natstest.MaxElectionTimeout)
			defer cancel()
			if _, err := jetstream.Generations(ctx, nc, "test"); err == nil {
				t.Error("the servers elected a JetStream metadata leader, which could create a new log")
			}
			for group, g := range c.running[1].groups() {
				if g.EverHadLeader {
					t.Errorf("group %s elected a leader, want no election among damaged and stale replicas", group)
				}
			}
			if problem := c.running[2].Problem(); !strings.Contains(problem, "start the other nodes") {
				t.Errorf("Problem() = %q, want advice to start the other nodes", problem)
			}
			if got, want := c.quarantined(2), name == "flipped bit"; got != want {
				t.Errorf("quarantined = %v, want %v", got, want)
			}
			c.start(0)
			c.awaitCurrent()
			c.stop(0)
			c.append(1) // with server 0 down, this succeeds only if server 2 can vote again
		})
	}
}

func TestSeveralFencedReplicasRecover(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, faults := range soakCases("torn torn torn", "intact wiped wiped", "torn intact torn", "torn wiped wiped") {
		t.Run(faults, func(t *testing.T) {
			c := startDamageCluster(t)
			c.kill(1)
			c.append(3)
			c.kill(0)
			c.kill(2)
			for i, fault := range strings.Fields(faults) {
				switch fault {
				case "torn":
					editFile(t, c.options[i].Dir, raftBlock, tornAppend)
				case "wiped":
					noError(t, os.RemoveAll(c.options[i].Dir))
				}
				c.start(i)
			}
			c.append(1)
			if slices.ContainsFunc([]int{0, 1, 2}, c.quarantined) {
				t.Error("a log was moved aside without damage")
			}
		})
	}
}

// Two servers crash and restart, each with a partly written last record. The third server was already down when that
// record was written, so it cannot have a copy. The two servers must therefore recover without waiting for the third.
func TestTornTailsNeedOnlyTheConnectedPeer(t *testing.T) {
	tier.Integration(t)
	c := startDamageCluster(t)
	c.stop(1)
	c.append(3)
	c.kill(0)
	c.kill(2)
	for _, i := range []int{0, 2} {
		editFile(t, c.options[i].Dir, raftBlock, tornAppend)
		c.start(i)
	}
	c.append(1)
}

func TestStuckReplicaIsRestartedAndRebuilt(t *testing.T) {
	tier.Integration(t)
	c := startDamageCluster(t)
	c.stop(0)
	c.options[0].stuckWait = 3 * time.Second
	c.start(0)
	// The last step of a Raft node's startup is ResumeApply, which would undo the pause below. A replica that has
	// applied a new record is past that step.
	c.append(1)
	l := c.open(0)
	// Stop applying Raft entries. NATS does the same while a replica copies the records that it is missing.
	noError(t, c.running[0].raftNode(c.group(0)).PauseApply())
	c.await("the replica to report that it is incomplete", func() bool { return strings.Contains(c.running[0].Problem(), "copying") })
	editFile(t, c.options[0].Dir, groupsDir+"/S-*/snapshots/*", flipBit)
	c.running[0].raftNode(c.group(0)).Stop() // NATS stops the Raft node like this after an I/O error
	c.await("the log to be moved aside", func() bool { return c.quarantined(0) })
	c.append(1)
	noError(t, l.Read(testContext(t), 1, c.last, func(cluster.Entry) error { return nil }))
}

func TestUntestedVersionIsRefused(t *testing.T) {
	for _, noLog := range []bool{false, true} {
		dir := t.TempDir()
		s, err := Start(Options{
			Name: "a", Cluster: "test", Dir: dir, Listen: "127.0.0.1:0", Routes: []string{"127.0.0.1:1"}, Secret: "secret",
			MaxBytes: 16 << 20, NoLog: noLog, version: testedVersion + "0",
		})
		if err == nil {
			s.Close()
			t.Errorf("NoLog %t: the server started", noLog)
			continue
		}
		if files, _ := os.ReadDir(dir); len(files) > 0 {
			t.Errorf("NoLog %t: the server wrote %v", noLog, files)
		}
		guide, readErr := os.ReadFile("../../../docs/advanced/embedding.md")
		noError(t, readErr)
		remedy := regexp.MustCompile(`go mod edit -replace \S+nats-server\S+`).Find(guide)
		if !bytes.HasSuffix(remedy, []byte("@v"+testedVersion)) || !strings.Contains(err.Error(), string(remedy)) {
			t.Errorf("the error %q and the guide's command %q must both pin v%s", err, remedy, testedVersion)
		}
	}
}

func FuzzLogFiles(f *testing.F) {
	f.Add(append([]byte{40, 0, 0, 128}, make([]byte, 60)...))
	f.Fuzz(func(_ *testing.T, b []byte) {
		scanRecords(b, "key", func(uint64, []byte) {})
		if len(b) >= entryHeader {
			new(raftLog).addItems(b)
		}
	})
}

// Every new server starts fenced, which blocks its vote requests. Once the fences are lifted, vote requests must pass
// between every pair of servers. Even one blocked connection can prevent elections.
func TestLiftedFenceBlocksNoVoteRequests(t *testing.T) {
	tier.Integration(t)
	c := startDamageCluster(t)
	for to := range replicas {
		_, receiver := c.connect(to)
		subject := fmt.Sprint("$NRG.V.probe", to)
		_, err := receiver.Subscribe(subject, func(m *nats.Msg) { _ = m.Respond(nil) })
		noError(t, err)
		for from := range replicas {
			_, sender := c.connect(from)
			c.await(fmt.Sprintf("a vote request from server %d to reach server %d", from, to), func() bool {
				_, err := sender.Request(subject, nil, time.Second)
				return err == nil
			})
		}
	}
}
