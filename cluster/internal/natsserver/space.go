package natsserver

import (
	"context"
	"regexp"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

const (
	// resumeDelay is the shortest time for which the log stays suspended. It limits how often the log restarts on a
	// disk that has room only briefly.
	resumeDelay = 2 * time.Second
	// deadlockInterval is the time between checks for a deadlock in NATS.
	deadlockInterval = 5 * time.Second
	fullProblem      = "this node's disk is full, so its log replica is stopped; it resumes when you free some space"
)

// isNoSpace reports whether v is an error that means a full disk or an exceeded quota. It compares text, because NATS
// does not wrap errors.
func isNoSpace(v any) bool {
	err, ok := v.(error)
	codes := []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT}
	if runtime.GOOS == "windows" {
		codes = append(codes, 39, 112, 1295) // ERROR_HANDLE_DISK_FULL, ERROR_DISK_FULL, ERROR_DISK_QUOTA_EXCEEDED
	}
	return ok && slices.ContainsFunc(codes, func(code syscall.Errno) bool {
		return strings.Contains(err.Error(), code.Error())
	})
}

// outOfSpace reports whether the log must not run, because it has run out of space or the disk has no room. See
// Options.HasRoom for the argument.
func (s *Server) outOfSpace(resuming bool) bool {
	if s.ranOut.Load() {
		return true
	}
	return s.o.HasRoom != nil && !s.o.HasRoom(resuming)
}

// guardSpace keeps NATS from deleting its Raft log after a write has failed for lack of space. NATS calls it through
// the logger, on the goroutine that met the error and before that goroutine acts on it.
//
// Each of the messages below is followed by a harmful step, so guardSpace ends the goroutine. None is logged with a
// lock held, and the goroutines clean up in deferred calls. The supervisor then shuts the server down.
func (s *Server) guardSpace(format string, args []any) {
	if slices.ContainsFunc(args, isNoSpace) {
		s.ranOut.Store(true)
	}
	for _, prefix := range []string{
		"Error applying stream entries", // NATS would apply the next entry, find a gap, and delete the Raft log
		"Stream create failed",          // NATS would delete the Raft log, even that of an existing stream
		"JetStream out of",              // NATS would start a second shutdown, which the supervisor cannot wait for
	} {
		if strings.HasPrefix(format, prefix) && s.outOfSpace(true) {
			s.ranOut.Store(true)
			runtime.Goexit()
		}
	}
}

// compactionDeadlock matches the stack of a goroutine that will never continue. If a write fails partway while NATS
// compacts a Raft log or a stream, the file store locks a mutex that it already holds, and logs nothing.
var compactionDeadlock = regexp.MustCompile(`\.rebuildState\+.*\n.*\.flushPendingMsgs\+.*\n` +
	`.*\(\*fileStore\)\.(compactLocked|purgeLocked|PurgeEx)\+`)

// stopRaft stops the Raft groups. It keeps a subsequent shutdown from compacting their logs, which is unsafe on a full
// disk; see compactionDeadlock.
func (s *Server) stopRaft() {
	for name := range s.groups() {
		if node := s.raftNode(name); node != nil {
			_ = node.StepDown() // fails if it is not the leader
			node.Stop()
		}
	}
}

// watchForDeadlock ends the process if the disk has filled up during a compaction; see compactionDeadlock. NATS can
// then neither continue nor shut down, whereas the log recovers from a crash. It returns when done is closed.
//
// Reading all stacks is expensive, so that happens only while the supervisor is blocked.
func (v *supervisor) watchForDeadlock(done <-chan struct{}) {
	for wait.For(done, deadlockInterval) {
		if v.polled.Swap(false) {
			continue
		}
		var stacks strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // writing to memory cannot fail
		if compactionDeadlock.MatchString(stacks.String()) {
			panic("the log server cannot continue after a failed write to " + v.s.o.Dir +
				"; free some space and restart the node")
		}
	}
}

// start starts the server; see startLog. If the disk is full, it suspends the log instead: the server then runs without
// JetStream and writes nothing. It still carries messages, so that the node can report its state and use the other
// two replicas.
func (v *supervisor) start(damage string) error {
	wasSuspended := v.s.suspended
	if !v.s.outOfSpace(wasSuspended) {
		v.s.suspended = false
		err := v.startLog(damage)
		diskFull := err != nil && (isNoSpace(err) || v.s.outOfSpace(true))
		if !diskFull {
			v.s.suspended = wasSuspended && err != nil
			return err
		}
		v.s.ranOut.Store(true)
		v.stop()
	}
	v.s.o.Logger.Error("disk is full; the log replica is stopped until there is room", "dir", v.s.o.Dir)
	v.s.problem.Store(fullProblem)
	v.s.suspended = true
	v.suspendedAt = time.Now()
	v.restarts = 0
	return v.s.start(false)
}

// followSpace suspends the log when the disk is full, and resumes it when there is room. It reports whether the log is
// running and was left alone.
func (v *supervisor) followSpace(ctx context.Context) (running bool) {
	switch {
	case !v.s.suspended && !v.s.outOfSpace(false):
		return true
	case !v.s.suspended:
		v.s.ranOut.Store(true) // suspend the log even if its shutdown frees some space
		v.relaunch(ctx, "")
	case time.Since(v.suspendedAt) >= resumeDelay:
		v.s.ranOut.Store(false)
		if !v.s.outOfSpace(true) {
			v.s.o.Logger.Info("disk has room again; starting the log replica")
			v.relaunch(ctx, "")
		}
	}
	return false
}
