package admin_test

import (
	"context"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestSchedulesNeedAnOperatorAndWorkThroughAnyNode(t *testing.T) {
	log := &auditLog{t: t}
	primary := start(t, secured, log.attach)
	relay := listen(t, primary.server.ServeRelay).base
	standby := serve(t, nil, secured, log.attach, follows(relay))
	otherShard := start(t, secured, log.attach, func(o *admin.Options) {
		o.DialHome = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, strings.TrimPrefix(relay, "http://"))
		}
	})
	primary.expect(201, `POST /api/v1/queues {"name":"q"}`, bearer("operator"))
	const put = `PUT /api/v1/schedules/s {"cron":"0 0 1 1 *","queue":"q","message":{"body":"private"}}`
	for _, n := range []*node{primary, standby, otherShard} {
		n.expect(403, put, bearer("monitor"))
		n.expect(403, "DELETE /api/v1/schedules/s", bearer("monitor"))
		n.expect(200, "GET /api/v1/node", bearer("operator"))
		log.take()
		n.expect(204, put, bearer("operator"))
		for role, wantContent := range map[string]bool{"monitor": false, "operator": true} {
			_, body := n.expect(200, "GET /api/v1/schedules", bearer(role))
			if !strings.Contains(body, `-01-01T00:00:00Z"`) || strings.Contains(body, "private") != wantContent {
				t.Errorf("the %s sees %s", role, body)
			}
		}
		n.expect(204, "DELETE /api/v1/schedules/s", bearer("operator"))
		n.expect(404, "DELETE /api/v1/schedules/s", bearer("operator"))
		log.want("changed user=token:operator action=schedule.put resource=s",
			"read user=token:operator action=schedule.list resource=/api/v1/schedules",
			"changed user=token:operator action=schedule.delete resource=s")
	}
}

func TestSchedulesAreListedInPages(t *testing.T) {
	n := start(t)
	for _, name := range []string{"b", "a.1", "a", "b"} {
		n.expect(204, "PUT /api/v1/schedules/"+name+` {"cron":"0 0 1 1 *","topic":"t"}`)
	}
	var names []string
	for after := ""; ; {
		var page adminapi.ScheduleList
		n.want(200, "GET", "/api/v1/schedules?limit=2"+after, "", &page)
		for _, s := range page.Schedules {
			names = append(names, s.Name)
		}
		if page.Next == "" {
			break
		}
		after = "&after=" + url.QueryEscape(page.Next)
	}
	if diff := cmp.Diff([]string{"a", "a.1", "b"}, names); diff != "" {
		t.Error(diff)
	}
}

func TestLargeMessagesShortenAPageOfSchedules(t *testing.T) {
	n := start(t)
	operator := n.engine.Client(core.Principal{Broker: true, Operator: true})
	for _, name := range []string{"a", "b"} {
		s := core.Schedule{Name: name, Cron: "0 0 1 1 *", Topic: "t"}
		if _, err := operator.PutSchedule(t.Context(), s, core.Message{Body: make([]byte, 9<<20)}); err != nil {
			t.Fatal(err)
		}
	}
	var page adminapi.ScheduleList
	n.want(200, "GET", "/api/v1/schedules", "", &page)
	if len(page.Schedules) != 1 || page.Next == "" {
		t.Errorf("got %d schedules and the cursor %q, want 1 and a cursor", len(page.Schedules), page.Next)
	}
}

func TestInvalidScheduleIsRefusedAndChangesNothing(t *testing.T) {
	n := startBroker(t)
	n.create("q", `"max_message_size":1024`)
	n.create("q.fifo", "")
	before := n.do(200, "GET definitions")
	if strings.Contains(before, "schedules") {
		t.Errorf("an export without schedules mentions them: %s", before)
	}
	const daily = `"cron":"0 0 * * *",`
	for _, c := range []struct {
		status       int
		fields, want string
	}{
		{400, `"queue":"q"`, "cron is required"},
		{400, `"cron":"0 0 30 2 *","queue":"q"`, "0 0 30 2 *"},
		{400, daily + `"zone":"Mars/Olympus","queue":"q"`, "Mars/Olympus"},
		{400, daily + `"queue":"q","topic":"t"`, "either a queue or a topic"},
		{400, daily + `"topic":"a/#"`, "a/#"},
		{400, daily + `"queue":"$scheduled/topics"`, "internal queue"},
		{404, daily + `"queue":"absent"`, "absent"},
		{400, daily + `"queue":"q.fifo"`, "group"},
		{400, daily + `"queue":"q","message":{"delay":"1s"}`, "delay"},
		{400, daily + `"queue":"q","message":{"ttl":"-1s"}`, "negative, got -1s"},
		{400, daily + `"queue":"q.fifo","message":{"group":"g","dedup_id":"d"}`, "dedup_id"},
		{413, daily + `"queue":"q","message":{"body":"` + strings.Repeat("x", 1025) + `"}`, ""},
	} {
		n.do(c.status, "PUT schedules/s {"+c.fields+"}", c.want)
		n.do(400, `POST definitions {"version":1,"queues":[{"name":"new"}],"schedules":[`+"\n"+`{"name":"s",`+c.fields+"}]}",
			`"line 2: `, c.want)
	}
	const valid = `{"name":"s",` + daily + `"topic":"t"}`
	n.do(400, `POST definitions {"version":1,"schedules":[`+valid+","+valid+"]}", "listed twice")
	if after := n.do(200, "GET definitions"); after != before {
		t.Errorf("the definitions changed to %s", after)
	}
}

func TestExportAndImportReproduceNamedSchedules(t *testing.T) {
	from := startBroker(t)
	from.create("q.fifo", "")
	const yearly = `{"cron":"0 0 1 1 *",`
	from.do(204, "PUT schedules/full "+yearly+`"zone":"Europe/Berlin","queue":"q.fifo","message":{"body_base64":"/w==",`+
		`"group":"g","content_type":"a/b","priority":0,"ttl":"1h","attributes":[{"name":"n","type":"Number","value":"1"}]}}`)
	from.do(204, "PUT schedules/encoded "+yearly+`"topic":"t","message":{"body":"aGk=",`+
		`"attributes":[{"name":"LeaseMQ.BodyEncoding","value":"base64"}]}}`)
	const plain = `"topic":"t","message":{"body":"old","priority":4,"attributes":[{"name":"a","value":"b"}]}}`
	from.do(204, "PUT schedules/plain "+yearly+plain)
	file := from.do(200, "GET definitions", `"body_base64":"/w=="`, `"priority":0`, `"ttl":"1h0m0s"`, `"body":"aGk="`, "Europe/Berlin")
	from.do(200, "POST definitions "+file, `"changes":[]`)
	from.do(200, `POST definitions {"version":1,"schedules":[{"name":"plain",`+yearly[1:]+plain+"]}", `"changes":[]`)

	to := startBroker(t)
	to.do(200, "POST definitions?dry_run=true "+file, "create schedule full")
	to.do(200, "GET schedules", `"schedules":[]`)
	to.do(200, "POST definitions "+file, "create schedule full")
	if diff := cmp.Diff(file, to.do(200, "GET definitions")); diff != "" {
		t.Errorf("the export differs after the import:\n%s", diff)
	}
	to.do(204, "PUT schedules/other "+yearly+`"topic":"t"}`)
	to.do(200, "POST definitions "+strings.Replace(file, `"old"`, `"new"`, 1), `"changes":["update schedule plain"]`)
	to.do(200, "GET schedules", `"body":"new"`, `"name":"other"`)
}

func TestClientSchedulesAreListedAndRemoved(t *testing.T) {
	n := start(t)
	tx := n.engine.Client(core.Principal{Name: "ann"}).Begin()
	job := core.Schedule{Name: "ID:1", Topic: "t", Period: time.Hour, Repeats: -1}
	if err := tx.AddSchedule(job, core.Message{Delay: time.Hour}); err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	var list adminapi.ScheduleList
	n.want(200, "GET", "/api/v1/schedules", "", &list)
	if len(list.Schedules) != 1 {
		t.Fatalf("got %+v, want one schedule", list)
	}
	want := adminapi.Schedule{Name: "ID:1", Topic: "t", Period: adminapi.Duration(time.Hour), User: "ann", Next: list.Schedules[0].Next}
	want.Version = list.Schedules[0].Version
	if diff := cmp.Diff(want, list.Schedules[0]); diff != "" {
		t.Error(diff)
	}
	n.expect(204, "DELETE /api/v1/schedules/ID:1")
}
