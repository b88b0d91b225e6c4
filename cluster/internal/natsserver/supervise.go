package natsserver

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

const (
	stuckWait    = 30 * time.Second // an unhealthy replica is restarted after this long without progress
	stuckChecks  = 15               // number of health checks within stuckWait
	restartRetry = 5 * time.Second
	// maxRebuilds limits how often one process moves a damaged log aside and rebuilds it from the peers. Each rebuild
	// leaves the damaged log in quarantine, so unlimited rebuilds could fill the disk.
	maxRebuilds = 3
)

// supervisor manages the embedded NATS server:
//   - It checks the log's files before each start.
//   - It keeps the progress file up to date.
//   - It lets a fenced server vote again once that is safe.
//   - It restarts a server that stops replicating.
//   - It limits the server's buffers.
//   - It suspends the log while the disk is full.
//
// Only one goroutine uses the supervisor.
type supervisor struct {
	s        *Server
	system   *nats.Conn
	progress progress
	unsaved  bool // record failed to write progress, and must try again
	fence    *fence

	inboxes map[server.RaftNode]*inbox // see limitBuffers
	traffic routeTraffic

	routes   int    // number of connections to other servers when onlyPeer was last updated
	onlyPeer string // see progress.OnlyPeer
	rebuilds int    // how many times this process has moved its log aside to rebuild it

	liftedAt     time.Time           // when this server was last allowed back into elections
	liftedRoutes []*server.RouteInfo // the peer connections that existed at liftedAt

	suspendedAt time.Time   // when the log was last suspended
	polled      atomic.Bool // run has begun an iteration since watchForDeadlock last looked

	checkedAt time.Time // time of the last health check
	// activity is the sum of the replica's stored bytes and applied Raft indexes at a recent health check. If the sum
	// changes, the replica is making progress.
	activity uint64
	failures int // health checks that failed in a row while the replica made no progress
	restarts int // restarts since the replica was last healthy
}

// startLog starts the server with its log. To force a rebuild of the log even if its files look intact, pass a
// description of known damage.
func (v *supervisor) startLog(damage string) (err error) {
	if err := v.prepare(damage); err != nil {
		return fmt.Errorf("check the log in %s: %w", v.s.o.Dir, err)
	}
	v.fence = newFence()
	v.failures = 0
	v.liftedAt = time.Time{}
	v.fence.onlyPeer = v.progress.OnlyPeer
	v.s.problem.Store("")
	if v.progress.Fence != "" {
		v.s.problem.Store("this node's log " + v.progress.Fence + ", so it does not vote until it has caught up; " +
			"start the other nodes with their data")
		v.s.o.Logger.Info("log replica cannot vote", "reason", v.s.Problem())
	}
	if err = v.s.start(v.progress.Fence != ""); err == nil {
		v.system, err = nats.Connect("", v.s.SystemClient(),
			nats.MaxReconnects(-1), nats.ReconnectWait(pollInterval), nats.ReconnectBufSize(-1),
			nats.RetryOnFailedConnect(true), // the handshake times out if the process stalls
			nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
				v.s.o.Logger.Debug("log supervisor connection error", "error", err)
			}))
	}
	return err
}

func (v *supervisor) stop() {
	v.system.Close()
	v.s.shutDown()
}

// prepare checks the log before NATS starts, and moves a damaged log aside.
//
// A replica that may have lost records must be fenced (kept out of elections), even across a restart. prepare saves the
// fence in the progress file, because NATS removes the signs of damage when it starts.
//
// A crash between moving the log and saving the fence is safe. The next start finds an empty log, and a replica with an
// empty log is fenced too.
func (v *supervisor) prepare(damage string) error {
	o := &v.s.o
	p, err := readProgress(o.Dir)
	in := inspect(o.Dir, p)
	switch damage = cmp.Or(in.damage, damage); {
	case err != nil || in.err != nil:
		return fmt.Errorf("%w; check the disk, or move the directory aside to rebuild the log from the other nodes",
			errors.Join(err, in.err))
	case damage != "" && o.Quarantine == nil:
		return fmt.Errorf("%s; move the directory aside to rebuild the log from the other nodes", damage)
	case damage != "" && v.rebuilds == maxRebuilds:
		return fmt.Errorf("%s; the log was already rebuilt %d times: replace the disk and restart the node",
			damage, maxRebuilds)
	case damage != "":
		path, err := o.Quarantine()
		if err != nil {
			return fmt.Errorf("%s; the damaged log could not be moved to the quarantine directory: %w", damage, err)
		}
		o.Logger.Error("log is damaged; moving it aside", "damage", damage, "path", path)
		v.rebuilds++
		p.Fence = "was damaged and is being rebuilt"
		for name, g := range p.Groups {
			p.Groups[name] = groupProgress{Term: g.Term}
		}
	case in.suspect:
		o.Logger.Warn("log ends in an incomplete write; confirming it with the other nodes")
		p.Fence = cmp.Or(p.Fence, fenceIncompleteTail)
	case in.empty:
		p.Fence = cmp.Or(p.Fence, "started empty")
	}
	if damage != "" || in.shortened || in.empty {
		p.OnlyPeer = ""
	}
	if err := errors.Join(fsync.MkdirAll(o.Dir), p.write(o.Dir, true)); err != nil {
		return err
	}
	v.progress = p
	for _, path := range in.reindex {
		err = errors.Join(err, os.RemoveAll(path))
	}
	for name, g := range p.Groups {
		err = errors.Join(err, restoreTerm(filepath.Join(o.Dir, groupsDir, name), g.Term))
	}
	return errors.Join(err, syncTree(o.Dir, o.syncDir))
}

// restoreTerm raises the Raft term stored in dir to at least the given value. A rebuilt replica has forgotten its term.
// Without the restored term, it could accept entries from a leader that has already been deposed.
func restoreTerm(dir string, term uint64) error {
	b, err := readOptional(dir, termFile)
	upToDate := len(b) >= 8 && binary.LittleEndian.Uint64(b) >= term
	if err != nil || term == 0 || upToDate {
		return err
	}
	if err := fsync.MkdirAll(dir); err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(dir, termFile), os.O_WRONLY|os.O_CREATE|os.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(binary.Write(f, binary.LittleEndian, term), f.Close(), fsync.Dir(dir))
}

// run supervises the server until ctx is canceled, and then stops it.
func (v *supervisor) run(ctx context.Context) {
	logger := loglimit.New(v.s.o.Logger)
	elections := startupElections{}
	for wait.Sleep(ctx, v.s.untilPoll()) == nil {
		v.polled.Store(true)
		if !v.followSpace(ctx) {
			continue
		}

		// Call trackPeers before reading the Raft positions. When trackPeers finds a single peer, the progress file
		// states that only this peer can have entries newer than the saved positions (see progress.OnlyPeer). In the
		// opposite order, that could be false: a second peer could receive newer entries and then disconnect between
		// the two calls.
		v.trackPeers()
		groups := v.s.groups()
		v.limitBuffers(groups)
		v.traffic.countAsPongs(v.s, time.Now())
		for name := range groups {
			if _, listed := v.progress.Groups[name]; !listed {
				v.s.dirs.watchGroup(name) // the progress file must list nothing that could still vanish
			}
		}
		if err := v.s.dirs.err(); err != nil {
			v.restartAfterFailedWrite(ctx, err)
			continue
		}

		damage, err := v.record(groups)
		if err == nil && damage == "" {
			err = v.updateFence(groups)
		}
		if err != nil {
			logger.Warn("supervising the log server failed", "error", err)
		}
		if v.progress.Fence == "" {
			v.s.problem.Store(copyProblem(groups))
			elections.run(v.s, groups)
		}
		if damage != "" || v.stuck(groups) {
			v.restart(ctx, damage)
		}
	}

	if v.s.suspended {
		v.stop()
		return
	}
	// Save the Raft positions one last time. Both results of record can be ignored: any damage that it reports is found
	// again at the next start, and a failed write of the progress file is repeated below.
	_, _ = v.record(v.s.groups())
	v.stop()

	// Record the exact end of each Raft log, so that any later truncation is detected.
	in := &inspection{dir: v.s.o.Dir}
	for _, name := range in.list(groupsDir) {
		g := v.progress.Groups[name]
		log := in.checkGroup(name, g)
		intact := in.damage == "" && in.err == nil
		if intact && !log.before(g.position) {
			g.position = log.position
			v.progress.Groups[name] = g
		}
	}
	if err := v.progress.write(v.s.o.Dir, true); err != nil {
		logger.Warn("saving the log's progress failed", "error", err)
	}
}

// copyProblem returns a warning while the replica is still copying log records after receiving a Raft snapshot. Such a
// replica cannot become the leader yet, even though the leader reports it as up to date.
func copyProblem(groups map[string]server.RaftzGroup) string {
	for name, g := range groups {
		if name != metaGroup && (g.Paused || g.Applied+1 < g.WAL.FirstSeq) {
			return "this node is still copying log records; keep the other nodes running"
		}
	}
	return ""
}

// trackPeers updates onlyPeer according to the number of connected peers:
//   - With one peer, it stores that peer's name.
//   - With several, it clears the name.
//   - With none, it keeps the previous value.
func (v *supervisor) trackPeers() {
	if n := v.s.nats().NumRoutes(); n != v.routes {
		v.routes = n
		if routes := v.s.systemRoutes(); len(routes) == 1 {
			v.onlyPeer = routes[0].RemoteName
		} else if len(routes) > 1 {
			v.onlyPeer = ""
		}
	}
}

// groups returns the state of the server's running Raft groups.
func (s *Server) groups() map[string]server.RaftzGroup {
	groups := map[string]server.RaftzGroup{}
	for _, account := range []string{server.DEFAULT_SYSTEM_ACCOUNT, server.DEFAULT_GLOBAL_ACCOUNT} {
		maps.Copy(groups, (*s.nats().Raftz(&server.RaftzOptions{AccountFilter: account}))[account])
	}
	return groups
}

// record saves the position of each Raft group in the progress file. It fsyncs the file only after a change to a Raft
// term, to the set of groups, or to progress.OnlyPeer (the peer's name, while exactly one peer is connected).
// After a failed write, the next call writes and fsyncs the file even if nothing has changed.
//
// The saved positions also reveal data loss. When NATS cannot read a Raft entry, it truncates the Raft log and may
// discard committed entries. If a committed entry is missing, record saves nothing and returns a description of the
// damage.
func (v *supervisor) record(groups map[string]server.RaftzGroup) (damage string, err error) {
	if v.s.ranOut.Load() || v.s.dirs.err() != nil {
		return "", nil // after a failed write, the positions in memory can be ahead of the files
	}

	next := v.progress
	next.Groups = maps.Clone(next.Groups)
	if next.Fence == "" {
		next.OnlyPeer = ""
		// OnlyPeer is valid only if all saved positions are current. The position of a Raft group that is not running
		// may be outdated, so set OnlyPeer only if every group is running.
		if len(groups) >= len(next.Groups) {
			next.OnlyPeer = v.onlyPeer
		}
	}
	sync := v.unsaved || next.OnlyPeer != v.progress.OnlyPeer

	for name, g := range groups {
		old := next.Groups[name]
		if g.PIndex < old.Committed {
			return fmt.Sprintf("Raft group %s has discarded committed entries", name), nil
		}
		stillInstalling := old.Installing && g.Applied+1 < g.WAL.FirstSeq
		next.Groups[name] = groupProgress{
			position:   position{g.PTerm, g.PIndex},
			Term:       g.Term,
			Committed:  max(old.Committed, min(g.Committed, g.PIndex)),
			Installing: name != metaGroup && (g.Paused || g.CatchingUp || stillInstalling),
		}
		sync = sync || g.Term != old.Term
	}
	for name, g := range next.Groups {
		if _, running := groups[name]; running || name == metaGroup {
			continue
		}
		replaced := len(groups) > 1 // another group runs beside the metadata group
		if v.deleted(name, g, replaced) {
			delete(next.Groups, name)
			sync = true
		}
	}

	if sync || !maps.Equal(next.Groups, v.progress.Groups) {
		err = next.write(v.s.o.Dir, sync)
		v.unsaved = err != nil
		v.progress = next
	}
	return "", err
}

// deleted reports whether a Raft group is gone permanently, because a reseed removed its stream. Call it only for a
// group that is listed in the progress file but is not running. Set replaced to true if the Raft group of a different
// stream is running, which suggests that a new log generation has taken this group's place.
func (v *supervisor) deleted(name string, g groupProgress, replaced bool) bool {
	_, err := os.Stat(filepath.Join(v.s.o.Dir, groupsDir, name))
	// Ignore the error: NATS removes the streams directory once it is empty, so a missing directory means no streams.
	streams, _ := os.ReadDir(filepath.Join(v.s.o.Dir, streamsDir))
	if replaced && g.PIndex == 0 {
		return true
	}
	return errors.Is(err, fs.ErrNotExist) && (replaced || len(streams) == 0)
}

// updateFence lifts the fence once the replica has caught up. Until then, the replica cannot run for leader, and it
// votes only in the Raft groups that fence.decide allows.
func (v *supervisor) updateFence(groups map[string]server.RaftzGroup) error {
	if v.progress.Fence == "" {
		v.reopenSkippedRoutes()
		return nil
	}

	own := map[string]groupState{}
	for name, g := range groups {
		own[name] = groupState{position: position{g.PTerm, g.PIndex}, Term: g.Term}
		if node := v.s.raftNode(name); node != nil && !v.s.o.skipObserver {
			// Use NATS's observer mode to stop the fenced replica from running for leader. The replica would lose every
			// election, but each attempt would raise its Raft term. The higher term would later force the real leader
			// to step down.
			node.SetObserver(true)
		}
	}
	peers := v.s.queryPeers(v.system)
	caughtUp, vote := v.fence.decide(time.Now(), own, peers)
	if !caughtUp {
		return v.fence.admitVotes(v.system, vote...)
	}

	admitErr := v.fence.admitVotes(v.system, "*")
	v.openRoutes()
	saveErr := progress{Groups: v.progress.Groups}.write(v.s.o.Dir, true)
	if err := errors.Join(admitErr, saveErr); err != nil {
		return err
	}
	for name := range groups {
		if node := v.s.raftNode(name); node != nil {
			node.SetObserver(false)
			if node.Leaderless() && !hasLeader(peers, name) {
				_ = node.Campaign() // fails only if the node is already the leader
			}
		}
	}
	v.progress.Fence = ""
	v.s.o.Logger.Info("log replica has caught up")
	return nil
}

// reopenSkippedRoutes unblocks the peer connections that may still block votes after the fence has been lifted.
//
// A fence works through permissions on each peer connection. When openRoutes clears the permissions, NATS skips any
// connection that is still in its handshake. If one may have been skipped, they are set and cleared once more.
func (v *supervisor) reopenSkippedRoutes() {
	skipped := func(r *server.RouteInfo) bool {
		sameRoute := func(l *server.RouteInfo) bool { return l.Rid == r.Rid }
		return r.Start.Before(v.liftedAt) && !slices.ContainsFunc(v.liftedRoutes, sameRoute)
	}
	if time.Since(v.liftedAt) < 2*startWait && slices.ContainsFunc(v.s.systemRoutes(), skipped) {
		v.s.reload(func(o *server.Options) { o.Cluster.Permissions = denyVotes() })
		v.openRoutes()
	}
}

func (v *supervisor) openRoutes() {
	v.liftedRoutes = v.s.systemRoutes()
	// Replace the denyVotes permissions with empty ones, not with nil. With nil, NATS would keep withholding vote
	// requests from wildcard subscriptions.
	v.s.reload(func(o *server.Options) { o.Cluster.Permissions = &server.RoutePermissions{} })
	v.liftedAt = time.Now()
}

func hasLeader(peers []peerState, group string) bool {
	return slices.ContainsFunc(peers, func(p peerState) bool { return p.groups[group].leads() })
}

// stuck reports whether the replica needs a restart, because it has been unhealthy and made no progress for too long
// (see stuckWait). A replica that is only waiting for a quorum is not stuck.
func (v *supervisor) stuck(groups map[string]server.RaftzGroup) bool {
	if time.Since(v.checkedAt) < v.s.o.stuckWait/stuckChecks {
		return false
	}
	v.checkedAt = time.Now()
	// If fewer Raft groups are running than the progress file lists, one of them has stopped. Draw that conclusion only
	// while a peer is connected, because NATS does not start the stream's group until a peer connects.
	stopped := len(groups) < len(v.progress.Groups) && v.progress.Fence == "" && v.s.nats().NumRoutes() > 0
	if !stopped && v.s.nats().Healthz(nil).Error == "" {
		v.failures = 0
		v.restarts = 0
		return false
	}
	var activity uint64
	if info, err := v.s.nats().Jsz(nil); err == nil {
		activity = info.Store
	}
	for _, g := range groups {
		activity += g.Applied
	}
	v.failures++
	stalled := activity == v.activity && (stopped || v.peersHaveLog(1))
	if !stalled {
		v.activity = activity
		v.failures = 0
	}
	// If restarts have not helped, the disk may just be slow. From the second restart on, double the wait each time, up
	// to 16 times stuckWait.
	return v.failures >= stuckChecks<<min(max(v.restarts-1, 0), 4)
}

// peersHaveLog reports whether at least n peers, including the stream's leader, have a recent copy of the log. A peer
// counts if it is not fenced and its last entry is from the leader's Raft term.
func (v *supervisor) peersHaveLog(n int) bool {
	peers := v.s.queryPeers(v.system)
	for _, leader := range peers {
		for name, g := range leader.groups {
			if name != metaGroup && g.leads() {
				lacksLog := func(p peerState) bool { return p.fenced || p.groups[name].PTerm != g.Term }
				return len(slices.DeleteFunc(peers, lacksLog)) >= n
			}
		}
	}
	return false
}

// restart stops the server, checks its files and starts it again.
//
// The second restart in a row also rebuilds the local log, if two conditions hold:
//   - Both peers have a copy of the log.
//   - JetStream is still enabled. NATS disables JetStream if it may not write, and a rebuild would not help then.
func (v *supervisor) restart(ctx context.Context, damage string) {
	v.restarts++
	if v.restarts == 2 && v.s.nats().JetStreamEnabled() && v.peersHaveLog(replicas-1) {
		damage = cmp.Or(damage, "the replica did not catch up after a restart")
	}
	v.s.problem.Store("this node's log server has stopped replicating and is being restarted")
	v.s.o.Logger.Error("log server has stopped replicating; restarting it",
		"reason", cmp.Or(damage, v.s.nats().Healthz(nil).Error))
	v.relaunch(ctx, damage)
}

// restartAfterFailedWrite restarts a server that has failed to sync a directory or to write a leader's entry.
func (v *supervisor) restartAfterFailedWrite(ctx context.Context, cause error) {
	v.s.problem.Store("this node's log server is being restarted; check its disk: " + cause.Error())
	v.s.o.Logger.Error("failed to write the log; restarting the log server", "error", cause)
	v.s.stopRaft() // a shutdown would compact the logs
	v.stop()
	_ = wait.Sleep(ctx, resumeDelay) // relaunch checks ctx
	v.relaunch(ctx, "")
}

// relaunch stops the server and starts it again. It retries until that succeeds or ctx is canceled.
func (v *supervisor) relaunch(ctx context.Context, damage string) {
	for ; ctx.Err() == nil; damage = "" {
		v.stop()
		err := v.start(damage)
		if err == nil {
			return
		}
		v.s.problem.Store("this node's log server cannot restart; check its disk: " + err.Error())
		v.s.o.Logger.Error("restarting the log server failed; retrying", "error", err)
		_ = wait.Sleep(ctx, restartRetry) // if ctx ends during the wait, the loop condition stops the retries
	}
}
