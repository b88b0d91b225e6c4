package cluster

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/history"
)

// outage sleeps for a random time, which is sometimes shorter and sometimes longer than the primary's lease.
func (s *soak) outage() { time.Sleep(time.Duration(s.r.Int64N(int64(2 * clusterLease)))) }

func (s *soak) sometimes() bool { return s.r.IntN(2) == 0 }

// victim returns a random node. It prefers the primary.
func (s *soak) victim(sh *soakShard) *member {
	primary, _ := sh.awaitPrimary("")
	return oneOf(s.r, append(sh.members(), primary))
}

func (sh *soakShard) others(m *member) []*member {
	return slices.DeleteFunc(sh.members(), func(other *member) bool { return other == m })
}

func (sh *soakShard) kill() {
	for _, m := range sh.members() {
		m.kill()
	}
}

// cut drops all packets between two groups of machines.
func (s *soak) cut(left, right []*member) (heal func()) {
	var cuts []func()
	for _, l := range left {
		for _, r := range right {
			i, j := s.hosts[l].index, s.hosts[r].index
			cuts = append(cuts, s.lan.Cut(i, s.lan.Address(j)), s.lan.Cut(j, s.lan.Address(i)))
		}
	}
	return func() {
		for _, undo := range cuts {
			undo()
		}
	}
}

// isolate cuts a machine off from all others, but not from the clients.
func (s *soak) isolate(m *member) (heal func()) {
	var others []*member
	for other := range s.hosts {
		if other != m {
			others = append(others, other)
		}
	}
	return s.cut([]*member{m}, others)
}

func (s *soak) copyDir(from, to string) {
	must(s.t, os.RemoveAll(to))
	if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
		s.t.Fatalf("copy %s: %v: %s", from, err, out)
	}
}

func (s *soak) interruptNode(sh *soakShard) string {
	sh.injectFault(s.victim(sh), s.r)
	return "kill, stop or pause a node"
}

func (s *soak) killShard(sh *soakShard) string {
	sh.logEvent("killing all nodes of " + sh.a.name + "'s shard")
	sh.kill()
	sh.start()
	return "kill all nodes"
}

func (s *soak) partition(sh *soakShard) string {
	m := s.victim(sh)
	if other := oneOf(s.r, sh.members()); other != m && s.sometimes() {
		sh.logEvent("separating " + m.name + " from " + other.name)
		defer s.cut([]*member{m}, []*member{other})()
	} else {
		sh.logEvent("isolating " + m.name)
		defer s.isolate(m)()
	}
	s.outage()
	return "partition"
}

// fillDisk fills a node's disk. The others must keep serving, and the node must recover without a restart.
func (s *soak) fillDisk(sh *soakShard) string {
	m := s.victim(sh)
	sh.logEvent("filling the disk of " + m.name)
	dir := filepath.Join(m.dir, "filler")
	must(s.t, os.Mkdir(dir, 0o700))
	var fs unix.Statfs_t
	must(s.t, unix.Statfs(dir, &fs))
	// Allocating most of the space is much faster than writing it. A failure only leaves more to write.
	_ = exec.Command("fallocate", "-l", fmt.Sprint(int64(fs.Bavail)*fs.Bsize), filepath.Join(dir, "most")).Run()
	fillDisk(s.t, filepath.Join(dir, "rest"))
	time.Sleep(clusterLease)
	s.outage()
	sh.load.awaitProgress(soakStep)
	must(s.t, os.RemoveAll(dir))
	return "fill a disk"
}

// replace starts an empty node under the name of old on the spare machine, and makes old's machine the spare.
func (s *soak) replace(sh *soakShard, old *member) *member {
	m := sh.spare
	m.name, sh.spare, *sh.places()[sh.index(old)] = old.name, old, m
	sh.logEvent(fmt.Sprintf("replacing %s at %s with an empty node at %s", m.name, old.admin, m.admin))
	must(s.t, os.RemoveAll(m.dataDir()))
	s.configure()
	m.start()
	return m
}

// keepReplaced kills a replaced node and keeps its data for startReplacedNode.
func (s *soak) keepReplaced(sh *soakShard, old *member) {
	old.kill()
	sh.replacedName = old.name
	if sh.replacedDir == "" {
		sh.replacedDir = filepath.Join(s.t.TempDir(), "replaced")
	}
	s.copyDir(old.dataDir(), sh.replacedDir)
}

func (s *soak) replaceNode(sh *soakShard) string {
	old := s.victim(sh)
	s.keepReplaced(sh, old)
	if m := s.replace(sh, old); s.sometimes() {
		s.outage()
		sh.logEvent("killing the new " + m.name)
		m.kill()
		m.start()
	}
	return "replace a node"
}

// replaceIsolatedNode replaces a node that is cut off but still running, and then lets it reach one of its former peers.
func (s *soak) replaceIsolatedNode(sh *soakShard) string {
	old := s.victim(sh)
	heal := s.isolate(old)
	m := s.replace(sh, old)
	s.awaitHealthy()
	peers := sh.others(m)
	s.r.Shuffle(2, func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	heal()
	s.splitAround(sh, m, peers, func() {})
	s.keepReplaced(sh, old)
	return "replace an isolated node"
}

// replaceDuringOutage replaces a node while a second one is down. The replacement must wait until the second node returns
// with its data, or until the operator has confirmed the loss of both. Even then nothing may be lost, because the survivor
// was part of every majority since the second node went down.
func (s *soak) replaceDuringOutage(sh *soakShard) string {
	survivor := oneOf(s.r, []*member{sh.a, sh.b})
	others, i := sh.others(survivor), s.r.IntN(2)
	down, old := others[i], others[1-i]
	sh.logEvent("killing " + down.name)
	down.kill()
	sh.load.awaitProgress(soakStep)
	s.keepReplaced(sh, old)
	m := s.replace(sh, old)
	time.Sleep(clusterLease)
	if m.ready() {
		s.t.Errorf("the empty node %s joined without a confirmation while %s was down", m.name, down.name)
	}
	if s.sometimes() {
		down.start()
		return "replace a node while another is down"
	}
	sh.logEvent("emptying " + down.name)
	must(s.t, os.RemoveAll(down.dataDir()))
	down.start()
	time.Sleep(clusterLease)
	if m.ready() || down.ready() {
		s.t.Errorf("the empty nodes %s and %s joined without a confirmation", m.name, down.name)
	}
	for _, empty := range []*member{m, down} {
		retry(s.t, "confirm the replacement of "+empty.name, func() error {
			if _, err := runBroker(s.t, "cluster", "replace", empty.name, "--yes", "--admin", survivor.admin); err != nil && !empty.ready() {
				return err
			}
			return nil
		})
	}
	return "replace two nodes with a confirmation"
}

func (m *member) ready() bool {
	return m.adminRequest(http.MethodGet, "/readyz", statusTimeout, nil) == nil
}

func (s *soak) startReplacedNode(sh *soakShard) string {
	if sh.replacedDir == "" {
		s.replaceNode(sh)
		s.awaitHealthy()
	}
	s.copyDir(sh.replacedDir, sh.spare.dataDir())
	all := sh.members()
	s.startImpostor(sh, all[slices.IndexFunc(all, func(m *member) bool { return m.name == sh.replacedName })])
	return "start a replaced node"
}

func (s *soak) startCopy(sh *soakShard) string {
	m := s.victim(sh)
	m.freeze() // makes the copy consistent, like a snapshot of the disk
	s.awaitFrozen(m)
	s.copyDir(m.dataDir(), sh.spare.dataDir())
	m.thaw()
	s.awaitHealthy()
	s.startImpostor(sh, m)
	return "start a copy of a running node"
}

// awaitFrozen waits until all threads of the node have left the system calls that were in progress.
func (s *soak) awaitFrozen(m *member) {
	var info unix.Siginfo
	for unix.Waitid(unix.P_PID, m.process.PID(), &info, unix.WSTOPPED|unix.WNOWAIT, nil) == unix.EINTR {
	}
}

// startImpostor starts the data on the spare machine under the name of a running node, either before or during a partition
// between the two.
func (s *soak) startImpostor(sh *soakShard, m *member) {
	impostor, peers := sh.spare, sh.others(m)
	s.r.Shuffle(2, func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	impostor.name = m.name
	s.configure()
	launch := func() {
		sh.logEvent("starting a second " + m.name + " at " + impostor.admin)
		impostor.launch()
	}
	if s.sometimes() {
		launch()
		launch = func() {}
		time.Sleep(clusterLease)
	}
	s.splitAround(sh, m, peers, launch)
}

// splitAround gives one peer to node m and the other to its namesake on the spare machine, and calls during. Each side
// would have a majority if both could vote. The namesake must never become ready, and is dead when splitAround returns.
func (s *soak) splitAround(sh *soakShard, m *member, peers []*member, during func()) {
	impostor := sh.spare
	sh.logEvent(fmt.Sprintf("separating %s and the second %s from %s and %s", peers[0].name, m.name, peers[1].name, m.name))
	defer s.cut([]*member{impostor, peers[0]}, []*member{m, peers[1]})()
	defer func() { impostor.kill() }()
	during()
	wasReady := false
	for deadline := time.Now().Add(degradedWindow); !impostor.exited() && time.Now().Before(deadline); time.Sleep(slowPollInterval) {
		wasReady = wasReady || impostor.ready()
	}
	if wasReady || impostor.exited() && impostor.process.Err == nil {
		s.t.Errorf("the second %s became ready, or exited without an error:\n%s", m.name, impostor.outputTail())
	}
	sh.logEvent(fmt.Sprintf("the second %s has exited: %t", m.name, impostor.exited()))
	sh.load.awaitProgress(soakStep)
}

// restoreShard restores a backup, sometimes twice. Any scheme that derives new identifiers from the backup alone then
// issues them twice. Before consumers see the new messages, they use all their handles of the lost history again.
func (s *soak) restoreShard(sh *soakShard) string {
	primary, _ := sh.awaitPrimary("")
	archive := filepath.Join(s.t.TempDir(), "backup.tar")
	l := loss{from: sh.recorder.Now()}
	primary.command("backup", "download", archive)
	l.saved = sh.recorder.Now()
	if s.sometimes() {
		primary.command("cluster", "handover")
	}
	for range 1 + s.r.IntN(2) {
		sh.load.awaitProgress(2 * soakStep)
		s.loseHistory(sh, l, func() {
			m := oneOf(s.r, []*member{sh.a, sh.b})
			sh.logEvent("restoring a backup on " + m.name)
			_, err := runBroker(s.t, "restore", archive, "--data", m.dataDir(), "--node", m.name)
			must(s.t, err)
		})
	}
	return "restore a shard"
}

// emptyShard starts shard 1 without its data.
func (s *soak) emptyShard(*soakShard) string {
	sh := s.shards[1]
	now := sh.settle()
	s.loseHistory(sh, loss{from: now, saved: now, empty: true}, func() { sh.logEvent("emptying shard 1") })
	return "empty a shard"
}

// loseHistory kills and erases the shard's nodes, calls prepare, starts them and confirms the loss.
func (s *soak) loseHistory(sh *soakShard, l loss, prepare func()) {
	sh.load.holding.Store(true)
	sh.kill()
	l.stopped = sh.recorder.Now()
	for _, m := range sh.members() {
		must(s.t, os.RemoveAll(m.dataDir()))
	}
	prepare()
	sh.mu.Lock()
	sh.epoch = 0
	sh.mu.Unlock()
	for _, waiting := range sh.load.backlog {
		waiting.Store(0)
	}
	sh.start()
	l.resumed = sh.recorder.Now()
	sh.losses = append(sh.losses, l)
	sh.awaitPrimary("")
	// An empty shard learns of its loss from another shard. Until then, a confirmation succeeds but has no effect.
	retry(s.t, "wait for the suspension", func() error {
		out, err := runBroker(s.t, "shard", "resume", strconv.Itoa(sh.number), "--admin", sh.a.admin)
		if !strings.Contains(out, "are lost") {
			return fmt.Errorf("the shard reports no loss: %v: %s", err, out)
		}
		return nil
	})
	time.Sleep(time.Second) // lets the producers try
	old := sh.recorder.All()
	if i := slices.IndexFunc(old, func(o history.Op) bool {
		return o.Kind == history.Send && o.Outcome == history.OK && o.Call > l.stopped
	}); i >= 0 && sh.number > 0 {
		s.t.Errorf("shard %d took a send before the operator confirmed the loss: %v", sh.number, &old[i])
	}
	sh.a.command("shard", "resume", strconv.Itoa(sh.number), "--yes")
	sh.losses[len(sh.losses)-1].resumed = sh.recorder.Now()

	sends := sh.recorder.Count(history.Send) + 2*soakStep
	retry(s.t, "wait for new messages", func() error {
		if n := sh.recorder.Count(history.Send); n < sends {
			return fmt.Errorf("%d sends are missing", sends-n)
		}
		return nil
	})
	sh.reuseHandles(old, l)
	sh.load.holding.Store(false)
	sh.settle()
}

// reuseHandles deletes once more with every receipt handle of the messages that were lost.
func (sh *soakShard) reuseHandles(ops []history.Op, l loss) {
	lost, handles := map[string]bool{}, make(chan history.Op)
	for _, o := range ops {
		if o.Kind == history.Send && o.Call > l.saved && o.Return < l.stopped {
			lost[o.ID] = true
		}
	}
	var clients sync.WaitGroup
	for range loadGroups {
		clients.Go(func() {
			c := sh.load.newClient(callTimeout, 0)
			defer c.Close()
			for o := range handles {
				sh.load.delete(c, o)
			}
		})
	}
	for _, o := range ops {
		if o.Kind == history.Receive && lost[o.ID] {
			handles <- o
		}
	}
	close(handles)
	clients.Wait()
}

// settle waits until the consumers have deleted every message that was acknowledged before the returned time. A later
// loss then cannot hide an earlier one.
func (sh *soakShard) settle() int64 {
	now := sh.recorder.Now()
	for left, progressed := 0, time.Now(); ; time.Sleep(time.Second) {
		switch missing := sh.history().missing(now); {
		case len(missing) == 0:
			return now
		case len(missing) != left:
			left, progressed = len(missing), time.Now()
		case time.Since(progressed) > clusterTimeout:
			sh.report(missing)
			sh.t.FailNow()
		}
	}
}

func (s *soak) cutOffDatabase(sh *soakShard) string {
	m := s.victim(sh)
	sh.logEvent("cutting " + m.name + " off from the database")
	fault := oneOf(s.r, []func(*clustertest.Proxy){(*clustertest.Proxy).Cut, (*clustertest.Proxy).Freeze, (*clustertest.Proxy).DropResponses})
	for _, link := range s.hosts[m].links {
		fault(link)
		defer link.Heal()
	}
	s.outage()
	return "cut a broker off from the database"
}

func (s *soak) restartDatabase(sh *soakShard) string {
	sh.logEvent("crashing a database server")
	server := oneOf(s.r, []*postgrestest.Server{s.db.primary, s.db.replica})
	server.Crash()
	s.outage()
	server.Start()
	return "restart a database server"
}

// promoteReplica fails over to the replica. The old primary has either crashed, or keeps running but is unreachable. It
// becomes the new replica once the brokers serve again.
func (s *soak) promoteReplica(sh *soakShard) string {
	old := s.db.primary
	links := func(fault func(*clustertest.Proxy)) {
		for _, h := range s.hosts {
			fault(h.links[old])
		}
	}
	s.db.replication.Cut()
	if s.sometimes() {
		sh.logEvent("the database's primary stops responding")
		links((*clustertest.Proxy).Freeze)
	} else {
		old.Crash()
	}
	s.db.replica.Promote()
	sh.logEvent("promoted the database replica")
	sh.load.awaitProgress(soakStep)
	sh.logEvent("the brokers serve from the promoted replica")
	links((*clustertest.Proxy).Cut) // PostgreSQL does not exit while it waits for a client's first message
	old.Crash()
	links((*clustertest.Proxy).Heal)
	s.db.primary, s.db.replica = s.db.replica, old
	s.db.replication = old.Follow(s.db.primary)
	return "promote the database replica"
}

// promoteAfterIsolation first lets the database's primary accumulate rows that the replica lacks. The brokers' timeouts
// make them visible, and so does each of the optional interruptions.
func (s *soak) promoteAfterIsolation(sh *soakShard) string {
	s.db.replication.Freeze()
	s.db.primary.Await("count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	how := oneOf(s.r, []string{"timeout", "restart", "pg_cancel_backend", "pg_terminate_backend"})
	sh.logEvent("isolated the database's primary; interruption: " + how)
	if how == "restart" {
		s.db.primary.Crash()
		s.db.primary.Start()
	} else if strings.HasPrefix(how, "pg_") {
		s.db.primary.Exec("SELECT " + how + "(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	}
	time.Sleep(clusterLease)
	s.outage()
	s.promoteReplica(sh)
	return "promote the database replica after isolating the primary"
}
