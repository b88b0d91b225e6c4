package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// The schedules and the replay that start before a fault take about workSeconds, so that the fault interrupts them.
const (
	workSeconds       = 4
	schedulesPerFault = 5
	runPeriod         = 50 * time.Millisecond
	runsPerSchedule   = int(workSeconds * time.Second / runPeriod)
)

// TestHistoryAndSchedulesSurviveRandomFaults is like TestClusterSurvivesRandomFaults, with histories. A replay and several
// schedules are active during each fault, and jobs are being removed. LEASEMQ_KILLS sets the number of faults.
func TestHistoryAndSchedulesSurviveRandomFaults(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	faults := faultCount(t, 2)
	r := harness.NewRand(t)
	tc := startCluster(t)
	primary, _ := tc.awaitStable()
	sources := []string{loadStandard, loadFIFO}
	for i, queue := range sources {
		harness.CLI(t, primary.process, "policy", "set", fmt.Sprint("history", i), "--match", queue, "--history", "1d")
	}
	harness.CLI(t, primary.process, "queue", "create", "minutes")
	harness.CLI(t, primary.process, "schedule", "add", "minutely", "--cron", "* * * * *", "--queue", "minutes", "tick")
	harness.CLI(t, primary.process, "queue", "create", "jobs")
	harness.CLI(t, primary.process, "topic", "bind", "jobs", "jobs")
	firstMinute := listSchedules(t, primary.process)[0].Next
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	l.awaitProgress(loadStep)
	until := time.Now().Format(time.RFC3339Nano) // every replay takes the entries before this time
	l.awaitProgress(loadStep)
	replayed := map[string][]string{}
	for _, source := range sources {
		replayed[source] = sortedBodies(exportQueue(t, primary.process, source, "--history", "--until", until))
	}

	interrupted, copies := 0, 0
	var jobs []*sentJob
	for i := range faults {
		source := sources[i%len(sources)]
		target := fmt.Sprint("copy", i, "-", source)
		primary, _ = tc.awaitPrimary("")
		harness.CLI(t, primary.process, "queue", "create", target)
		harness.CLI(t, primary.process, "queue", "replay", source, "--until", until, "--to", target, "--yes", "--wait=false",
			"--rate", strconv.Itoa(1+len(replayed[source])/workSeconds))
		sender := harness.DialSTOMP(t, primary.process.STOMP)
		for j := range schedulesPerFault {
			must(t, sendRepeated(sender, "runs", fmt.Sprint(i, "-", j), runsPerSchedule-1, runPeriod))
		}
		// A third of the jobs is removed around the fault, another after it, and the last stays.
		const third = jobsPerFault / 3
		sent := sendJobs(t, primary.process, i)
		jobs = append(jobs, sent...)
		awaitRemovals := startRemovals(t, primary.process, sent[:third], removalInterval)

		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
		m := tc.members()[r.IntN(3)]
		if i%3 != 2 { // only the primary runs replays and schedules
			m = primary
		}
		if m == primary && primary.checkTask(source, "running") == nil {
			interrupted++
		}
		tc.injectFault(m, r)
		l.awaitProgress(loadStep)
		tc.awaitStandby()

		primary, _ = tc.awaitPrimary("")
		awaitRemovals()
		startRemovals(t, primary.process, sent[third:2*third], 0)()
		retry(t, "wait for the replay", func() error { return primary.checkTask(source, "completed") })
		requireSameLines(t, "in "+target, sortedBodies(exportQueue(t, primary.process, target)), replayed[source])
		copies += len(replayed[source])
	}
	t.Logf("%d replays made %d copies; a fault hit the primary during %d of them", faults, copies, interrupted)

	l.finish()
	primary, _ = tc.awaitPrimary("")
	for _, source := range sources {
		checkEntries(t, source, exportQueue(t, primary.process, source, "--history"), tc.recorder.All())
	}
	checkJobs(t, primary.process, jobs)
	checkRuns(t, primary.process, faults*schedulesPerFault)
	checkMinutes(t, primary.process, firstMinute)
	tc.verifyReplicas(tc.a)
}

func sortedBodies(messages []exported) (bodies []string) {
	for _, m := range messages {
		bodies = append(bodies, m.Body)
	}
	slices.Sort(bodies)
	return bodies
}

// checkTask returns an error unless the queue's latest task is in the given state.
func (m *member) checkTask(queue, state string) error {
	var list adminapi.TaskList
	err := m.adminRequest(http.MethodGet, "/api/v1/queues/"+queue+"/tasks?limit=1", statusTimeout, &list)
	if err == nil && (len(list.Tasks) == 0 || list.Tasks[0].State != state) {
		err = fmt.Errorf("the tasks are %+v, want one that is %s", list.Tasks, state)
	}
	return err
}

// checkEntries compares a history with the clients' deletions. A confirmed one needs exactly one entry, and one without a
// response may have one.
func checkEntries(t *testing.T, queue string, entries []exported, ops []history.Op) {
	attempted, confirmed := map[string]bool{}, map[string]bool{}
	for _, o := range ops {
		if o.Kind == history.Delete && o.Queue == queue && o.Outcome != history.Failed {
			attempted[o.ID] = true
			if o.Outcome == history.OK {
				confirmed[o.ID] = true
			}
		}
	}
	found := map[string]bool{}
	for _, e := range entries {
		var id string
		_, _ = fmt.Sscan(e.Body, &id) // no client has deleted an empty ID
		if found[id] || !attempted[id] || e.Finished.Outcome != "acknowledged" {
			t.Fatalf("%s: unexpected entry %+v (second entry: %t, deleted: %t)", queue, e, found[id], attempted[id])
		}
		found[id] = true
	}
	for id := range confirmed {
		if !found[id] {
			t.Fatalf("%s: the deletion of %s was confirmed, but it has no entry", queue, id)
		}
	}
	t.Logf("%s: %d confirmed deletions, %d without a response, %d entries", queue, len(confirmed), len(attempted)-len(confirmed), len(entries))
}

// checkRuns waits for the repeats to end, and counts their messages.
func checkRuns(t *testing.T, n *harness.Node, schedules int) {
	retry(t, "wait for the last runs", func() error {
		if left := listSchedules(t, n); len(left) > 1 {
			return fmt.Errorf("the schedules are %+v, want only the named one", left)
		}
		return nil
	})
	runs := map[string]int{}
	for _, m := range exportQueue(t, n, "runs") {
		runs[m.Body]++
	}
	for name, count := range runs {
		if count != runsPerSchedule {
			t.Errorf("schedule %s ran %d times, want %d", name, count, runsPerSchedule)
		}
	}
	if len(runs) != schedules {
		t.Errorf("%d schedules ran, want %d", len(runs), schedules)
	}
	t.Logf("counted the runs of %d schedules with %d runs each", len(runs), runsPerSchedule)
}

// checkMinutes checks that the named schedule ran once in each minute. No outage is long enough to combine two runs.
func checkMinutes(t *testing.T, n *harness.Node, first time.Time) {
	next := listSchedules(t, n)[0].Next
	if time.Since(next) > time.Minute {
		t.Errorf("the run of %v is overdue", next)
	}
	runs := map[int64]int{}
	for _, m := range exportQueue(t, n, "minutes") {
		runs[m.EnqueuedAt.Truncate(time.Minute).Unix()]++
	}
	for at := first; at.Before(next); at = at.Add(time.Minute) {
		if count := runs[at.Unix()]; count != 1 {
			t.Errorf("the named schedule ran %d times in the minute from %v", count, at)
		}
	}
	t.Logf("checked the named schedule in %.0f minutes", next.Sub(first).Minutes())
}
