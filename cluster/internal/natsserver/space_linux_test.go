package natsserver

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/leasemq/broker/cluster/internal/jetstream"
	"github.com/leasemq/broker/internal/testing/tier"
)

// mountDisk mounts a small file system at dir until the test ends. The returned function fills or frees it.
func mountDisk(t *testing.T, dir string) (setFull func(bool)) {
	tier.External(t)
	noError(t, os.MkdirAll(dir, 0o700))
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=4m,nr_inodes=100"); err != nil {
		tier.Unavailable(t, "mounting a small file system needs root: %v", err)
	}
	t.Cleanup(func() { noError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	filler, err := os.Create(filepath.Join(dir, "filler"))
	noError(t, err)
	noError(t, os.Remove(filler.Name())) // so that NATS does not see it
	t.Cleanup(func() { _ = filler.Close() })
	return func(full bool) {
		if !full {
			noError(t, filler.Truncate(0))
		} else if _, err := filler.Write(make([]byte, 4<<20)); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("filling the disk returned %v, want ENOSPC", err)
		}
	}
}

// appendLarge appends records of several pages each, so that every replica needs new space for them.
func (c *damageCluster) appendLarge(n int) {
	l := c.open(2)
	defer l.Close()
	for range n {
		c.appendRecord(l, 3*pageSize)
	}
}

// The disk fills without warning, so a write of NATS fails. Only one of the log's two directories is on the full disk,
// which decides whether that write goes to the stream or to the Raft log. The server has no Quarantine function, so it
// would never start again if it found damage.
func TestFailedWriteLeavesLogIntact(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	for name, dir := range map[string]string{"stream": filepath.Dir(streamsDir), "Raft log": groupsDir} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var setFull func(bool)
			// A restart on the full disk can fail within milliseconds, so polling Problem could miss it.
			var suspensions, restarts atomic.Int32
			c := &damageCluster{servers: startServers(t, func(i int, o *Options) {
				if i == 0 {
					setFull = mountDisk(t, filepath.Join(o.Dir, dir))
					o.Logger = slog.New(slog.NewMultiHandler(
						logCounter{slog.DiscardHandler, "disk is full", &suspensions},
						logCounter{slog.DiscardHandler, "disk has room again", &restarts},
					))
				}
			})}
			c.append(5)
			// Let the server apply several entries at once, so that the failed one is followed by another.
			node := c.running[0].raftNode(c.group(0))
			c.await("the server to be a follower", func() bool {
				_ = node.StepDown() // fails if it is not the leader
				return node.PauseApply() == nil
			})
			c.appendLarge(3)
			c.await("the entries to arrive", func() bool { return c.running[0].groups()[c.group(0)].WAL.Bytes > 9*pageSize })
			setFull(true)
			node.ResumeApply()
			// The server has no HasRoom function, so it is restarted on the full disk, and fails a second time.
			for round := range int32(2) {
				if round > 0 {
					c.await("the log to be restarted", func() bool { return restarts.Load() > 0 })
				}
				c.await("the log to be suspended", func() bool {
					setFull(true) // again, because the server frees space when it stops
					c.appendLarge(3)
					return suspensions.Load() > round && c.running[0].Problem() == fullProblem
				})
			}
			setFull(false)
			c.append(1)
		})
	}
}

// The leader has sent the entry by the time its own write fails.
func TestFailedWriteOfTheLeaderLeavesLogIntact(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	var setFull [replicas]func(bool)
	var suspensions atomic.Int32
	c := &damageCluster{servers: startServers(t, func(i int, o *Options) {
		setFull[i] = mountDisk(t, filepath.Join(o.Dir, groupsDir))
		o.Logger = slog.New(logCounter{slog.DiscardHandler, "disk is full", &suspensions})
	})}
	c.append(5)
	group, leader := c.group(0), -1
	c.await("a leader", func() bool {
		leader = slices.IndexFunc(c.running[:], func(s *Server) bool { return s.raftNode(group).Leader() })
		return leader >= 0
	})
	l := c.open((leader + 1) % replicas)
	setFull[leader](true)
	c.appendRecord(l, 3*pageSize)
	c.await("the log to be suspended", func() bool { return suspensions.Load() > 0 })
	c.appendRecord(l, 3*pageSize)
	setFull[leader](false)
	c.awaitCurrent()
	c.append(1)
}

// The disk runs out of inodes just as the server starts, so NATS cannot open the stream. Its error does not say why.
func TestFailedStreamOpenLeavesLogIntact(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	var full atomic.Bool
	c := &damageCluster{servers: startServers(t, func(i int, o *Options) {
		if i == 0 {
			mountDisk(t, filepath.Join(o.Dir, filepath.Dir(streamsDir)))
			o.HasRoom = func(resuming bool) bool { return !resuming || !full.Load() }
		}
	})}
	c.append(5)
	c.stop(0)
	filler := filepath.Join(c.options[0].Dir, filepath.Dir(streamsDir), "inodes")
	for path := filler; os.Mkdir(path, 0o700) == nil; {
		path = filepath.Join(path, "x")
	}
	full.Store(true)
	c.start(0)
	c.await("the log to be suspended", func() bool { return c.running[0].Problem() == fullProblem })
	noError(t, os.RemoveAll(filler))
	full.Store(false)
	c.append(1)
}

func TestLogIsSuspendedWhileThereIsNoRoom(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	var full atomic.Bool
	c := &damageCluster{servers: startServers(t, func(i int, o *Options) {
		o.HasRoom = func(bool) bool { return i != 0 || !full.Load() }
	})}
	c.append(5)
	files := func() (list string) {
		for _, pattern := range []string{raftBlock, streamBlock, progressName} {
			paths, _ := filepath.Glob(filepath.Join(c.options[0].Dir, pattern))
			for _, path := range paths {
				info, err := os.Stat(path)
				noError(t, err)
				list += fmt.Sprintln(path, info.Size(), info.ModTime())
			}
		}
		return list
	}
	full.Store(true)
	c.await("the log to be suspended", func() bool { return c.running[0].Problem() == fullProblem })
	before := files()
	for _, i := range []int{1, 0} { // a healthy server restarts, and so does the one with the full disk
		c.stop(i)
		c.start(i)
		c.await("the servers to connect", func() bool { return len(c.running[i].systemRoutes()) == replicas-1 })
		if got := c.open(i).Durability(); got != jetstream.Unverified {
			t.Errorf("server %d: durability is %v, want %v", i, got, jetstream.Unverified)
		}
	}
	c.appendLarge(1)
	if after := files(); after != before || c.running[0].Problem() != fullProblem {
		t.Errorf("the suspended log has problem %q, and its files changed from\n%s\nto\n%s", c.running[0].Problem(), before, after)
	}
	full.Store(false)
	c.awaitCurrent()
}

// startWithoutRoomToCompact starts a cluster in which server 0 can save a snapshot of the stream's Raft group. The
// compaction that follows the snapshot would fail in the middle of a write.
func startWithoutRoomToCompact(t *testing.T, hasRoom func(bool) bool) (c *damageCluster, setFull func(bool)) {
	elsewhere := t.TempDir()
	c = &damageCluster{servers: startServers(t, func(i int, o *Options) {
		if i == 0 {
			setFull = mountDisk(t, filepath.Join(o.Dir, groupsDir))
			o.HasRoom = hasRoom
		}
	})}
	const tombstoneBytes = 30 // what a compaction writes for each entry that it removes
	c.append(1)
	l, dir := c.open(2), filepath.Join(c.options[0].Dir, groupsDir, c.group(0))
	node := c.running[0].raftNode(c.group(0))
	node.SetObserver(true) // a new leader would compact its log
	for range pageSize/tombstoneBytes + 20 {
		c.appendRecord(l, 1)
	}
	c.awaitCurrent()
	c.await("the server to be a follower", func() bool {
		_ = node.StepDown() // fails if it is not the leader
		return node.PauseApply() == nil
	})
	// Leave an entry unapplied. Otherwise, NATS replaces the whole Raft log.
	c.await("a page to end within a tombstone", func() bool {
		c.appendRecord(l, int(c.last))
		c.await("the entry to arrive", func() bool {
			index := func(i int) uint64 { return c.running[i].groups()[c.group(i)].PIndex }
			return index(0) == max(index(1), index(2))
		})
		blocks, _ := filepath.Glob(filepath.Join(dir, "msgs", "*.blk"))
		info, err := os.Stat(blocks[len(blocks)-1])
		noError(t, err)
		return (pageSize-info.Size()%pageSize)%pageSize%tombstoneBytes != 0
	})
	snapshots := filepath.Join(dir, "snapshots")
	noError(t, os.CopyFS(elsewhere, os.DirFS(snapshots)))
	noError(t, syscall.Mount(elsewhere, snapshots, "", syscall.MS_BIND, "")) // unmounted along with the disk
	setFull(true)
	return c, setFull
}

func TestSuspensionNeedsNoRoomToCompact(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	var full atomic.Bool
	c, setFull := startWithoutRoomToCompact(t, func(bool) bool { return !full.Load() })
	full.Store(true)
	c.await("the log to be suspended", func() bool { return c.running[0].Problem() == fullProblem })
	setFull(false)
	full.Store(false)
	c.append(1)
}

// The test runs itself in a child process. If it fails after an upgrade of NATS because the compaction returns, remove
// watchForDeadlock and stopRaft.
func TestDeadlockedCompactionEndsTheProcess(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	const child = "LEASEMQ_DEADLOCK_CHILD"
	if os.Getenv(child) != "" {
		c, _ := startWithoutRoomToCompact(t, nil)
		t.Fatalf("the compaction returned %v", c.running[0].raftNode(c.group(0)).InstallSnapshot([]byte("state"), true))
	}
	mountDisk(t, t.TempDir()) // skips the test if the child would not be able to mount
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=3m")
	cmd.Env = append(os.Environ(), child+"=1", "TMPDIR="+t.TempDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS} // its mounts end with it
	if output, err := cmd.CombinedOutput(); !strings.Contains(string(output), "panic: the log server cannot continue") {
		t.Errorf("the child process ended with %v:\n%s", err, output)
	}
}
