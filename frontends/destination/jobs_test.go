package destination_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

const managementTopic = "ActiveMQ.Scheduler.Management"

// jobKinds has the headers of a delayed, a repeating and a cron job, none of which runs during a test.
var jobKinds = [][]string{
	{"AMQ_SCHEDULED_DELAY:3600000"},
	{"AMQ_SCHEDULED_DELAY:7200000", "AMQ_SCHEDULED_PERIOD:0", "AMQ_SCHEDULED_REPEAT:2"},
	{fmt.Sprintf("AMQ_SCHEDULED_CRON:0 0 15 %d *", time.Now().AddDate(0, 6, 0).Month())},
}

func (c *jms) manage(action string, headers ...string) error {
	headers = append(headers, "AMQ_SCHEDULER_ACTION:"+action)
	return c.Request(c.message(openwiretest.Topic(managementTopic), "", headers...))
}

// browse checks the bodies of the replies to BROWSE, and returns their properties.
func (c *jms) browse(replyTo wire.Destination, want string, headers ...string) (jobs []map[string]any) {
	c.t.Helper()
	m := c.message(openwiretest.Topic(managementTopic), "", append(headers, "AMQ_SCHEDULER_ACTION:BROWSE")...)
	m.ReplyTo = replyTo
	must(c.t, c.Request(m))
	must(c.t, c.Send(replyTo, "end"))
	for body := range strings.FieldsSeq(want) {
		d := c.expect(body)
		must(c.t, c.Ack(d))
		properties, err := wire.DecodeMap(d.Message.Properties)
		must(c.t, err)
		job := map[string]any{}
		for _, p := range properties {
			job[p.Name] = p.Value
		}
		jobs = append(jobs, job)
	}
	must(c.t, c.Ack(c.expect("end")))
	return jobs
}

func (c *jms) replyQueue() wire.Destination {
	replies := c.temporary(wire.TempQueue, "replies")
	c.consume(replies, "")
	return replies
}

func TestJMSClientRemovesJobsByTheirMessageIDs(t *testing.T) {
	s := newShards(t, 1)
	c := s.jms(0, wire.ConnectionInfo{FaultTolerant: true})
	replies := c.replyQueue()
	for _, to := range []wire.Destination{openwiretest.Queue("q"), openwiretest.Topic("t")} {
		var ids []string
		for i, headers := range jobKinds {
			m := c.message(to, fmt.Sprint(i), headers...)
			must(t, c.Request(m))
			must(t, c.Request(m)) // as after a reconnect
			ids = append(ids, m.MessageID.String())
		}
		jobs := c.browse(replies, "0 1 2")
		if jobs[0]["AMQ_SCHEDULED_DELAY"] != int64(3600000) || jobs[1]["AMQ_SCHEDULED_REPEAT"] != int32(2) {
			t.Errorf("the jobs have the properties %v, want those of their schedules", jobs)
		}
		for i, left := range []string{"1 2", "2", ""} {
			if got := jobs[i]["scheduledJobId"]; got != ids[i] {
				t.Errorf("the job ID is %v, want the message ID %s", got, ids[i])
			}
			must(t, c.manage("REMOVE", "scheduledJobId:"+ids[i]))
			c.browse(replies, left)
		}
	}
	s.wantSchedules(0)
	if stats, err := s.Client(0).Stats(t.Context(), "q"); stats.Messages != 0 || err != nil {
		t.Errorf("the queue holds %d messages (%v), want none", stats.Messages, err)
	}
}

func TestManagementQueueTakesRequests(t *testing.T) {
	c := newShards(t, 1).jms(0, wire.ConnectionInfo{})
	replies := c.replyQueue()
	for _, to := range []wire.Destination{openwiretest.Queue("q"), openwiretest.Topic("a.b")} {
		must(t, c.Request(c.message(to, "m", jobKinds[0]...)))
		request := c.message(openwiretest.Queue(managementTopic), "", "AMQ_SCHEDULER_ACTION:BROWSE")
		request.ReplyTo = replies
		must(t, c.Request(request))
		if got := c.expect("m").Message.OriginalDestination; got != to {
			t.Errorf("the reply has the original destination %v, want %v", got, to)
		}
		must(t, c.Request(c.message(openwiretest.Queue(managementTopic), "", "AMQ_SCHEDULER_ACTION:REMOVEALL")))
	}
	c.browse(replies, "")
}

func TestSTOMPClientBrowsesAndRemovesJobs(t *testing.T) {
	s := newShards(t, 1)
	conn := s.stomp(0, "")
	send := func(to, body string, headers ...string) {
		t.Helper()
		must(t, conn.Send(to, "", []byte(body), append(stompHeaders(headers), gostomp.SendOpt.Receipt)...))
	}
	replies := s.subscribe(conn, "/queue/replies")
	send("/queue/q", "not a job", "x-delay:3600000")
	for _, to := range []string{"/queue/q", "/topic/t"} {
		for i, headers := range jobKinds {
			send(to, fmt.Sprint(i), headers...)
		}
		send("/topic/"+managementTopic, "", "AMQ_SCHEDULER_ACTION:BROWSE", "reply-to:/queue/replies")
		for i := range jobKinds {
			m := s.receive(replies)
			if string(m.Body) != fmt.Sprint(i) || m.Header.Get("original-destination") != to {
				t.Fatalf("reply %d is %q with the headers %v", i, m.Body, m.Header)
			}
			send("/topic/"+managementTopic, "", "AMQ_SCHEDULER_ACTION:REMOVE", "scheduledJobId:"+m.Header.Get("scheduledJobId"))
		}
	}
	s.wantSchedules(0)
	send("/topic/"+managementTopic, "", "AMQ_SCHEDULER_ACTION:REMOVEALL")
	if stats, err := s.Client(0).Stats(t.Context(), "q"); stats.Messages != 1 || err != nil {
		t.Errorf("the queue holds %d messages (%v), want the one that is no job", stats.Messages, err)
	}
}

func TestActionsAreLimitedToTheirTimes(t *testing.T) {
	c := newShards(t, 1).jms(0, wire.ConnectionInfo{})
	replies := c.replyQueue()
	for i, headers := range jobKinds {
		must(t, c.Request(c.message(openwiretest.Queue("q"), fmt.Sprint(i), headers...)))
	}
	start := fmt.Sprint("ACTION_START_TIME:", time.Now().Add(90*time.Minute).UnixMilli())
	end := fmt.Sprint("ACTION_END_TIME:", time.Now().Add(3*time.Hour).UnixMilli())
	c.browse(replies, "1", start, end)
	wantText(t, c.manage("REMOVEALL", start), "set both")
	wantText(t, c.manage("REMOVEALL", start, "ACTION_END_TIME:soon"), `got "soon"`)
	must(t, c.manage("REMOVEALL", start, end))
	c.browse(replies, "0 2")
}

// The connection acknowledges no reply until its request has ended.
func TestBrowseExceedsThePrefetchOfItsConnection(t *testing.T) {
	const total = 600
	c := newShards(t, 1).jms(0, wire.ConnectionInfo{})
	for range total {
		must(t, c.Write(c.message(openwiretest.Queue("q"), "m", jobKinds[0]...)))
	}
	c.browse(c.replyQueue(), strings.Repeat("m ", total))
}

func TestBrowseFailsIfItsRepliesDoNotFit(t *testing.T) {
	c := newShards(t, 1).jms(0, wire.ConnectionInfo{})
	for range 70 { // a temporary queue holds 64 MiB
		must(t, c.Request(c.message(openwiretest.Queue("q"), strings.Repeat("x", 1_000_000), jobKinds[0]...)))
	}
	request := c.message(openwiretest.Topic(managementTopic), "", "AMQ_SCHEDULER_ACTION:BROWSE")
	request.ReplyTo = c.temporary(wire.TempQueue, "replies")
	wantText(t, c.Request(request), "incomplete")
}

func TestStoredSTOMPMessageShowsWhetherItIsAJob(t *testing.T) {
	s := newShards(t, 1)
	conn := s.stomp(0, "")
	for _, header := range []string{"AMQ_SCHEDULED_DELAY:3600000", "x-delay:3600000"} {
		must(t, conn.Send("/queue/q", "", []byte(header), append(stompHeaders([]string{header}), gostomp.SendOpt.Receipt)...))
	}
	page, err := s.Client(0).Search(t.Context(), "q", core.SearchOptions{Browse: true, Limit: 2})
	if len(page.Messages) != 2 || err != nil {
		t.Fatalf("found %d messages, %v", len(page.Messages), err)
	}
	for _, m := range page.Messages {
		want := strings.HasPrefix(string(m.Body), "AMQ")
		if got := m.SentAsJob(int64(m.Place.N), 0); got != want {
			t.Errorf("an import takes the message with %s for a job: %t, want %t", m.Body, got, want)
		}
	}
}

func TestActionsAreRefusedIfAnotherShardMayHaveTheJob(t *testing.T) {
	s := newShards(t, 2)
	s.declare("remote", 1)
	c := s.jms(0, wire.ConnectionInfo{})
	must(t, c.manage("REMOVE", "scheduledJobId:ID:unknown"))
	wantText(t, s.jms(1, wire.ConnectionInfo{}).manage("REMOVEALL"), "shard 0")

	local := c.message(openwiretest.Queue("local"), "m", jobKinds[0]...)
	remote := c.message(openwiretest.Queue("remote"), "m", jobKinds[0]...)
	must(t, c.Request(local))
	must(t, c.Request(remote))
	must(t, c.manage("REMOVE", "scheduledJobId:"+local.MessageID.String()))
	wantText(t, c.manage("REMOVE", "scheduledJobId:"+remote.MessageID.String()), "other shards")
	wantText(t, c.manage("REMOVEALL"), "other shards")
	wantText(t, c.manage("BROWSE", "reply-to:/queue/replies"), "other shards")
}
