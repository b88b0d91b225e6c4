package natsserver

import (
	"context"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/cluster/internal/natstest"
)

func TestNATSVersionIsTheTestedOne(t *testing.T) {
	mod, err := os.ReadFile("../../../go.mod")
	noError(t, err)
	const module = "github.com/nats-io/nats-server/v2"
	lines := regexp.MustCompile(regexp.QuoteMeta(module)+".*").FindAllString(string(mod), -1) // includes replace directives
	if !slices.Equal(lines, []string{module + " v" + testedVersion}) || server.VERSION != testedVersion {
		t.Errorf(`go.mod has %q, which is NATS %s, but this package was tested with %s. Compare the two releases:
  - linkname.go: the signature and locking of each function, and the layout of routesOption. Remove a function if NATS
    now has a public alternative; BenchmarkElection and BenchmarkReload measure the difference.
  - check.go, offline.go and restoreTerm: the file formats in filestore.go, raft.go and jetstream_cluster.go.
  - fence.go: the subject of vote requests, the RAFTZ response, and how route permissions apply to subscriptions.
  - accept.go: startRouteAcceptLoop, acceptConnections and acceptError.
  - buffers.go: the types of the fields that it uses, ipQueue.push, switchToCandidate, and any new queue of entries.
  - server.go: the log messages that serverLog filters.
  - dirsync.go: the types of the fields that it reads, and when the file store calls its update handler.
  - overlap.go: the types of the fields "wal", "commit" and "apply", and that all of these still hold:
      applyCommit keeps the node's lock from raising the commit index until it has pushed the entry, and every reader takes it.
      Only push measures the elements of the apply queue. A stream's group has no PersistCommit.
      A response counts only with the leader's term. sendAppendEntryLocked does not reuse the buffer that it stores.
      Raftz calls FastState under the node's lock. RaftNode.State and Stop take no lock.
  - space.go: every path from a failed write to RaftNode.Delete, and the locks held where the listed messages are logged.
Then update testedVersion and docs/advanced/embedding.md, and run this package's tests with the race detector and LEASEMQ_SOAK=1,
followed by "make soak PARTS='damage kills-cluster power-loss upgrade'".`, lines, server.VERSION, testedVersion)
	}
}

// withAndWithoutLinknames runs a benchmark twice: as the broker works, and with the public API of NATS.
func withAndWithoutLinknames(b *testing.B, run func(b *testing.B, public bool)) {
	b.Run("linkname", func(b *testing.B) { run(b, false) })
	b.Run("public", func(b *testing.B) { run(b, true) })
}

// BenchmarkElection measures how long the log has no leader after its leader crashes. Run it with -benchtime 10x.
func BenchmarkElection(b *testing.B) {
	low, high, heartbeat := &natstest.MinElectionTimeout, &natstest.MaxElectionTimeout, &natstest.HeartbeatInterval
	defer func(a, b, c time.Duration) { *low, *high, *heartbeat = a, b, c }(*low, *high, *heartbeat)
	*low, *high, *heartbeat = 4*time.Second, 9*time.Second, time.Second // the defaults of NATS
	withAndWithoutLinknames(b, func(b *testing.B, public bool) {
		var gaps []time.Duration
		for b.Loop() {
			gaps = append(gaps, measureElection(startServers(b, nil), public))
		}
		slices.Sort(gaps)
		b.ReportMetric(0, "ns/op") // would include the time to start the servers
		b.ReportMetric(float64(gaps[len(gaps)/2].Milliseconds()), "median-ms")
		b.ReportMetric(float64(gaps[len(gaps)-1].Milliseconds()), "max-ms")
	})
}

// measureElection crashes the log's leader, and returns the time until another server leads. It stops the servers.
func measureElection(s *servers, public bool) time.Duration {
	for i := range replicas {
		defer s.stop(i)
		if log := s.open(i); public {
			_ = log.Close() // ends Elect
		} else {
			defer log.Close()
		}
		s.await("the replica to vote", func() bool { return s.group(i) != "" && s.running[i].Problem() == "" })
	}
	group, leader := s.group(0), -1
	elected := func() bool {
		leader = slices.IndexFunc(s.running[:], func(one *Server) bool { return one != nil && one.groups()[group].State == server.Leader.String() })
		return leader >= 0
	}
	time.Sleep(peersInterval) // let Elect observe the leader
	s.await("a leader", elected)
	crashed := time.Now()
	for _, name := range []string{group, metaGroup} {
		lookupRaftNode(s.running[leader].nats(), name).Stop() // otherwise the shutdown would transfer the leadership
	}
	s.stop(leader)
	s.await("a new leader", elected)
	return time.Since(crashed)
}

// BenchmarkReload counts the JetStream API requests that fail while a server's routes are reloaded. Run it with
// -benchtime 200x. Each iteration reloads three servers, and then pauses for 10 ms.
func BenchmarkReload(b *testing.B) {
	withAndWithoutLinknames(b, func(b *testing.B, public bool) {
		s := startServers(b, nil)
		log := s.open(0)
		var sent, failed atomic.Int64
		var clients sync.WaitGroup
		running, stop := context.WithCancel(b.Context())
		for range 8 {
			clients.Go(func() {
				for running.Err() == nil {
					ctx, cancel := context.WithTimeout(b.Context(), 2*time.Second)
					if _, err := log.Info(ctx); err != nil {
						failed.Add(1)
					}
					sent.Add(1)
					cancel()
				}
			})
		}
		for b.Loop() {
			for _, one := range s.running {
				if !public {
					one.SetRoutes(s.options[0].Routes)
					continue
				}
				one.mu.Lock()
				err := one.nats().ReloadOptions(one.options.Clone())
				one.mu.Unlock()
				noError(b, err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		stop()
		clients.Wait()
		b.ReportMetric(float64(sent.Load()), "requests")
		b.ReportMetric(float64(failed.Load()), "failed-requests")
	})
}
