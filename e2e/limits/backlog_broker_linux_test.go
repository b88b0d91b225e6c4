package limits

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	backlogQueue    = "a-q"
	deadLetterQueue = "a-dlq"

	// backgroundTimeout guards against hangs while the test waits for a sweep or for dead letters.
	backgroundTimeout = 5 * time.Minute
	// scanTime is how long a broker is observed after a sweep, because no client can see when its scans end.
	scanTime = 10 * time.Second

	memoryConfig = `
acl_file: %[1]q
users: [{name: %[2]s, password: %[4]s}, {name: %[3]s, password: %[4]s}]
sqs: {access_keys: [{id: %[2]s, secret: %[4]s}]}
idle_timeout: 0s # the AMQP client sends no keep-alives
queues:
  %[5]s: {}
`
)

// A memoryRun is a standalone broker or a cluster that runs one memoryCase. The test fails if a process exceeds the memory
// limit, or if a second user's queue stops working at any time other than between a kill and the recovery from it.
type memoryRun struct {
	memoryCase
	t     *testing.T
	args  []string
	node  *harness.Node  // the standalone broker or the primary
	shard *harness.Shard // nil for a standalone broker
	busy  chan struct{}  // has an element for each run that is not waiting for a sweep
	seen  map[int]bool   // indexes of the received messages

	watched        []watchedNode
	killed         *harness.Node // by the latest crash
	phaseStart     time.Time
	phases         int
	stopSecondUser context.CancelFunc
	goroutines     sync.WaitGroup
}

type watchedNode struct {
	*harness.Node
	name string
}

func runMemoryCase(t *testing.T, c memoryCase, cluster bool, busy chan struct{}) {
	busy <- struct{}{}
	t.Cleanup(func() { <-busy })
	dir := t.TempDir()
	acl, config := filepath.Join(dir, "acl"), filepath.Join(dir, "broker.yaml")
	text := fmt.Appendf(nil, memoryConfig, acl, writer, victim, abusePassword, deadLetterQueue)
	if c.settings != "" {
		text = fmt.Appendf(text, "  %s: %s\n", backlogQueue, c.settings)
	}
	must(t, os.WriteFile(acl, []byte(abuseACL), 0o600))
	must(t, os.WriteFile(config, text, 0o600))
	r := &memoryRun{
		memoryCase: c, t: t, busy: busy, seen: map[int]bool{}, phaseStart: time.Now(),
		args: []string{"--config", config, "--memory-limit", fmt.Sprint(c.limit, "MiB")},
	}
	t.Cleanup(func() { // runs after the cleanups that kill the processes
		r.goroutines.Wait()
		problem := regexp.MustCompile(`.*level=(WARN|ERROR).*|(?ms:^(panic|fatal error):.*)`)
		for _, n := range r.watched {
			if lines := problem.FindAllString(n.Log.String(), 20); t.Failed() && len(lines) > 0 {
				t.Logf("log of %s:\n%s", n.name, strings.Join(lines, "\n"))
			}
		}
	})
	if cluster {
		r.shard = harness.StartShards(t, 1, append(r.args, "--cluster-log-size", "1GiB")...).Shards[0]
		for _, m := range r.shard.Members {
			r.watch(watchedNode{m.Node, m.Name})
		}
	} else {
		r.args = harness.WithAllProtocols(append(r.args, "--data", filepath.Join(dir, "data"))...)
	}
	r.serve()
	r.sendBacklog()
	c.run(r)
	r.awaitMessages(backlogQueue, 0)
	r.awaitMessages(deadLetterQueue, 0)
	r.endPhase("drain")
}

// serve starts the standalone broker or waits for a primary, and then starts the second user's traffic.
func (r *memoryRun) serve() {
	if r.shard != nil {
		r.node = r.shard.Primary().Node
	} else {
		r.node = harness.StartNode(r.t, r.args...)
		r.watch(watchedNode{r.node, "broker"})
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	r.stopSecondUser = cancel
	roundTrip := r.secondUser("b-q")
	r.goroutines.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			if err := roundTrip(); err != nil && ctx.Err() == nil {
				r.t.Error(err)
				return
			}
		}
	})
}

// watch enforces the memory limit until the process exits.
func (r *memoryRun) watch(n watchedNode) {
	r.watched = append(r.watched, n)
	r.goroutines.Go(func() {
		for r.enforceLimit(n) > 0 {
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// enforceLimit kills a process whose peak RSS exceeds the limit, as a container runtime would. It returns that peak in MiB,
// or 0 if the process has exited.
func (r *memoryRun) enforceLimit(n watchedNode) int64 {
	usage, err := harness.ProcessMemory(n.PID())
	if err != nil || usage.Peak == 0 {
		select {
		case <-n.Exited:
		case <-time.After(harness.StopTimeout):
			r.t.Errorf("cannot read the memory use of %s: %v", n.name, err)
		}
	}
	select {
	case <-n.Exited:
		return 0
	default:
	}
	if usage.Peak > r.limit<<20 {
		r.t.Errorf("killing %s: its peak RSS of %.1f MiB exceeds the limit of %d MiB", n.name, float64(usage.Peak)/(1<<20), r.limit)
		n.Kill()
	}
	return usage.Peak >> 20
}

// logPeaks checks, logs and resets the peak RSS of each running process. It ends a test that has failed.
func (r *memoryRun) logPeaks(phase string) {
	peaks := ""
	for _, n := range r.watched {
		if peak := r.enforceLimit(n); peak > 0 {
			peaks += fmt.Sprintf(" %s=%d", n.name, peak)
			// This resets VmHWM; see proc(5). If it fails, later peaks include this phase.
			_ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.PID()), []byte("5"), 0)
		}
	}
	r.t.Logf("%-11s %5.1f s, peak RSS (limit %d MiB):%s", phase, time.Since(r.phaseStart).Seconds(), r.limit, peaks)
	r.phaseStart = time.Now()
	if r.t.Failed() {
		r.t.FailNow()
	}
}

// endPhase checks that the second user can log in and use a new queue, and logs the peak RSS of the phase.
func (r *memoryRun) endPhase(phase string) {
	r.t.Helper()
	r.phases++
	if err := r.secondUser(fmt.Sprint("b-phase-", r.phases))(); err != nil {
		r.t.Error(err)
	}
	r.logPeaks(phase)
}

// awaitStandby starts a cluster's killed node, if there is one, and waits until the cluster can fail over.
func (r *memoryRun) awaitStandby() {
	if r.shard == nil {
		return
	}
	for _, m := range r.shard.Members {
		if m.Node == r.killed {
			m.Start()
			r.watch(watchedNode{m.Node, m.Name})
		}
	}
	r.shard.AwaitHealthy()
}

// crash kills the serving process at once. It then restarts a standalone broker, or waits for a cluster to fail over.
func (r *memoryRun) crash() {
	r.logPeaks("until kill")
	r.stopSecondUser()
	r.node.Kill()
	r.killed = r.node
	r.serve()
	r.endPhase("recovery")
}

// restart is like crash, but first lets a cluster become healthy.
func (r *memoryRun) restart() {
	r.awaitStandby()
	r.crash()
}

// awaitSweep waits for the next expiry sweep, which must leave exactly the backlog. It detects the sweep by an expired
// message in a queue without consumers.
func (r *memoryRun) awaitSweep() {
	<-r.busy
	defer func() {
		r.busy <- struct{}{}
		r.phaseStart = time.Now()
	}()
	r.sendExpiring(victim, "b-unread")
	r.awaitMessages("b-unread", 0)
	time.Sleep(scanTime)
	r.awaitMessages(backlogQueue, r.backlog.count)
	r.endPhase("sweep")
}

func (r *memoryRun) awaitMessages(queue string, want int) {
	r.t.Helper()
	r.await("messages in "+queue, want, func() int {
		var q struct{ Stats struct{ Messages int } }
		r.get("/api/v1/queues/"+queue, &q)
		return q.Stats.Messages
	})
}

// await polls until count returns want. It fails if count gets no closer for backgroundTimeout.
func (r *memoryRun) await(what string, want int, count func() int) {
	r.t.Helper()
	var deadline time.Time
	closest := math.MaxInt
	for got := count(); got != want; got = count() {
		if distance := max(got-want, want-got); distance < closest {
			closest, deadline = distance, time.Now().Add(backgroundTimeout)
		}
		if r.t.Failed() || time.Now().After(deadline) {
			r.t.Fatalf("found %d %s while waiting for %d", got, what, want)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// get decodes a response of the admin API.
func (r *memoryRun) get(path string, out any) {
	r.t.Helper()
	status, body, err := harness.Get(r.t, "http://"+r.node.Admin+path)
	if err != nil || status != http.StatusOK {
		r.t.Fatalf("GET %s: status %d, body %q, error %v", path, status, body, err)
	}
	must(r.t, json.Unmarshal(body, out))
}
