package admin_test

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func (n *fullNode) wantDialect(want string) {
	n.t.Helper()
	var list adminapi.ScheduleList
	n.want(200, "GET", "/api/v1/schedules", "", &list)
	if len(list.Schedules) != 1 || list.Schedules[0].Dialect != want {
		n.t.Errorf("got %+v, want the dialect %q", list.Schedules, want)
	}
	if file := n.do(200, "GET definitions"); strings.Contains(file, `"dialect"`) != (want != "") {
		n.t.Errorf("got the export %s, want the dialect %q", file, want)
	}
}

func TestScheduleWithoutADialectKeepsItUntilItsExpressionChanges(t *testing.T) {
	n := startBroker(t)
	const old = `"cron":"0 9 ? * 2","topic":"t"`
	n.do(400, "PUT schedules/s {"+old+"}", "by name")
	n.do(200, `POST definitions {"version":1,"schedules":[{"name":"s",`+old+"}]}", "create schedule s")
	n.wantDialect("")
	n.do(200, "POST definitions "+n.do(200, "GET definitions"), `"changes":[]`)
	n.do(204, "PUT schedules/s {"+old+`,"zone":"Asia/Tokyo","message":{"body":"edited"}}`)
	n.wantDialect("")
	n.do(400, "PUT schedules/s {"+old+`,"dialect":"crontab"}`, "by name")

	const firstSunday = `"cron":"0 9 1-7 * */7","topic":"t"`
	n.do(204, "PUT schedules/s {"+firstSunday+"}")
	n.wantDialect("crontab")
	file := n.do(200, "GET definitions")
	n.do(200, `POST definitions {"version":1,"schedules":[{"name":"s",`+firstSunday+"}]}", "update schedule s")
	n.wantDialect("")
	n.do(200, "POST definitions "+file, "update schedule s")
	n.wantDialect("crontab")
}

func TestImportReadsWhatOnlyACrontabAccepts(t *testing.T) {
	n := startBroker(t)
	const file = `POST definitions {"version":1,"schedules":[{"name":"s","cron":"@daily","topic":"t"}]}`
	n.do(200, file, "create schedule s")
	n.do(200, file, `"changes":[]`)
	n.wantDialect("crontab")
}

func TestSavedScheduleIsDescribed(t *testing.T) {
	n := startBroker(t)
	for _, replaced := range []bool{false, true} {
		var saved adminapi.SavedSchedule
		const request = `{"cron":"0 9 1-7 * */7","zone":"Asia/Tokyo","topic":"t"}`
		n.want(200, "PUT", "/api/v1/schedules/s?describe=true", request, &saved)
		if saved.Replaced != replaced || len(saved.Runs) != 3 {
			t.Fatalf("got %+v", saved)
		}
		for _, at := range saved.Runs {
			if at.Weekday() != time.Sunday || at.Day() > 7 || at.Format("15:04Z07") != "09:00+09" {
				t.Errorf("a run is at %v, want the first Sunday of a month", at)
			}
		}
	}
}

func TestScheduleNeedsItsSNSTopic(t *testing.T) {
	n := startBroker(t)
	const put = `PUT schedules/s {"cron":"@daily","topic":"sns/reports"}`
	n.do(400, put, `SNS topic \"reports\" does not exist`)
	n.aws("Action=CreateTopic&Name=reports&Version=2010-03-31")
	n.do(204, put)

	other := startBroker(t)
	other.do(200, `POST definitions?dry_run=true {"version":1,"schedules":[{"name":"s","cron":"@daily","topic":"sns/reports"}]}`,
		`SNS topic \"reports\" does not exist`)
	if response := other.do(200, "POST definitions "+n.do(200, "GET definitions")); strings.Contains(response, "not exist") {
		t.Errorf("the file has the topic, but the response is %s", response)
	}
}
