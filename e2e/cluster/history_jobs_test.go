package cluster

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	managementTopic = "/topic/ActiveMQ.Scheduler.Management"
	jobsPerFault    = 36
	jobDelay        = 20 * time.Second // usually outlasts a fault and the recovery from it
	removalInterval = 100 * time.Millisecond
)

// sentJob is a delayed or repeating message to the queue "jobs", or to the topic that is bound to it.
type sentJob struct {
	id, body string
	runs     int
	due      time.Time // no later than its first run
	// tried is set if the job's removal was requested, and removed if that was confirmed before the job was due.
	tried, removed bool
}

// sendJobs sends jobs of each kind, and learns their IDs with BROWSE.
func sendJobs(t *testing.T, n *harness.Node, round int) []*sentJob {
	c := harness.DialSTOMP(t, n.STOMP)
	defer c.Conn.Close()
	jobs := make([]*sentJob, jobsPerFault)
	byBody := map[string]*sentJob{}
	for i := range jobs {
		j := &sentJob{body: fmt.Sprint("job-", round, "-", i), runs: 1 + i/2%2, due: time.Now().Add(jobDelay)}
		c.Must(t, "SEND", j.body, "destination", []string{"/queue/jobs", "/topic/jobs"}[i%2],
			"AMQ_SCHEDULED_DELAY", fmt.Sprint(jobDelay.Milliseconds()),
			"AMQ_SCHEDULED_PERIOD", "100", "AMQ_SCHEDULED_REPEAT", strconv.Itoa(j.runs-1))
		jobs[i] = j
		byBody[j.body] = j
	}
	c.Must(t, "SEND", "", "destination", managementTopic, "AMQ_SCHEDULER_ACTION", "BROWSE", "reply-to", "/temp-queue/jobs")
	for len(byBody) > 0 {
		m := c.Next(t)
		if j := byBody[m.Body]; j != nil {
			j.id = m.Headers["scheduledJobId"]
			delete(byBody, m.Body)
		}
	}
	return jobs
}

// startRemovals removes one job after another in the background, until a request fails. It returns a function that waits
// for that.
func startRemovals(t *testing.T, n *harness.Node, jobs []*sentJob, interval time.Duration) (wait func()) {
	c := harness.DialSTOMP(t, n.STOMP)
	var removing sync.WaitGroup
	removing.Go(func() {
		defer c.Conn.Close()
		for _, j := range jobs {
			j.tried = true
			err := c.Do("SEND", "", "destination", managementTopic, "AMQ_SCHEDULER_ACTION", "REMOVE", "scheduledJobId", j.id)
			if err != nil {
				return
			}
			j.removed = time.Now().Before(j.due)
			time.Sleep(interval)
		}
	})
	return removing.Wait
}

// checkJobs waits until all jobs have run. One that was removed in time must not have arrived, and one that nobody tried to
// remove must have arrived once for each run.
func checkJobs(t *testing.T, n *harness.Node, jobs []*sentJob) {
	last := jobs[len(jobs)-1]
	time.Sleep(time.Until(last.due))
	arrived := map[string]int{}
	retry(t, "wait for the jobs", func() error {
		clear(arrived)
		for _, m := range exportQueue(t, n, "jobs") {
			arrived[m.Body]++
		}
		var missing []string
		for _, j := range jobs {
			if !j.tried && arrived[j.body] < j.runs {
				missing = append(missing, j.body)
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("the jobs %s have not arrived", strings.Join(missing, ", "))
		}
		return nil
	})
	tried, removed := 0, 0
	for _, j := range jobs {
		most := j.runs
		if j.tried {
			tried++
		}
		if j.removed {
			removed++
			most = 0
		}
		if arrived[j.body] > most {
			t.Errorf("job %+v arrived %d times, want at most %d", *j, arrived[j.body], most)
		}
	}
	if removed == 0 {
		t.Error("no removal was confirmed before its job was due")
	}
	t.Logf("%d jobs, %d removals requested, %d confirmed in time", len(jobs), tried, removed)
}
