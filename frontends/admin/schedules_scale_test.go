package admin_test

import (
	"encoding/json/v2"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// scheduleFile returns a file of definitions with the schedules s00000, s00001 and so on.
func scheduleFile(first, count int, body string) string {
	entries := make([]string, count)
	for i := range entries {
		entries[i] = fmt.Sprintf(`{"name":"s%05d","cron":"0 0 1 1 *","topic":"t","message":{"body":%q}}`, first+i, body)
	}
	return `{"version":1,"schedules":[` + strings.Join(entries, ",") + "]}"
}

func TestImportOfTooManySchedulesChangesNothing(t *testing.T) {
	n := startBroker(t)
	n.do(200, "POST definitions "+scheduleFile(0, 2, "old"))
	before := n.do(200, "GET definitions")
	n.do(200, "POST definitions?dry_run=true "+scheduleFile(0, 10_000, "new"), "update schedule s00001")
	for _, request := range []string{"POST definitions?dry_run=true ", "POST definitions "} {
		n.do(400, request+scheduleFile(1, 10_000, "new"), "10001 named schedules, and the limit is 10000")
	}
	if after := n.do(200, "GET definitions"); after != before {
		t.Errorf("the definitions changed to %.500s", after)
	}
}

func TestLargeSchedulesAreExportedAndListedWhole(t *testing.T) {
	n := startBroker(t)
	const count = 25
	body := strings.Repeat("x", 900_000)
	n.do(200, "POST definitions "+scheduleFile(0, count, body))
	check := func(i int, name string, m *adminapi.NewMessage) {
		t.Helper()
		if name != fmt.Sprintf("s%05d", i) || m.Body != body {
			t.Errorf("schedule %d is %s, with a body of %d bytes", i, name, len(m.Body))
		}
	}

	var file adminapi.DefinitionsFile
	if err := json.Unmarshal([]byte(n.do(200, "GET definitions")), &file); err != nil || len(file.Schedules) != count {
		t.Fatalf("the export has %d schedules, %v", len(file.Schedules), err)
	}
	for i, s := range file.Schedules {
		check(i, s.Name, &s.Message)
	}

	listed := 0
	for after, more := "", true; more; more = after != "" {
		var page adminapi.ScheduleList
		if err := json.Unmarshal([]byte(n.do(200, "GET schedules?after="+url.QueryEscape(after))), &page); err != nil {
			t.Fatal(err)
		}
		for _, s := range page.Schedules {
			check(listed, s.Name, s.Message)
			listed++
		}
		after = page.Next
	}
	if listed != count {
		t.Errorf("listed %d schedules, want %d", listed, count)
	}
}
