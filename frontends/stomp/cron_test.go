package stomp

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
)

func TestCronHeaderFollowsActiveMQInTheConfiguredZone(t *testing.T) {
	for _, test := range []struct {
		zone, cron string
		due        time.Duration // after midnight in UTC
	}{
		{"", "0 9-11/2 * * *", 10 * time.Hour},
		{"Europe/Berlin", "0 9-11/2 * * *", 9 * time.Hour},
		{"Europe/Berlin", "CRON_TZ=Asia/Tokyo 0 9-11/2 * * *", time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			want := fmt.Sprint("scheduledDueTime:", time.Now().Add(test.due).UnixMilli())
			w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
			defer w.stop()
			w.run(t, &datadriven.TestData{Cmd: "server", CmdArgs: []datadriven.CmdArg{{Key: "schedule-zone", Vals: []string{test.zone}}}})
			input := "CONNECT\n\n^@SUBSCRIBE\ndestination:q\n\n^@SEND\ndestination:q\nAMQ_SCHEDULED_CRON:" + test.cron
			w.run(t, &datadriven.TestData{Cmd: "a", Input: input})
			got := w.run(t, &datadriven.TestData{Cmd: "advance", CmdArgs: []datadriven.CmdArg{{Key: "12h"}}})
			if !strings.Contains(got, want) || strings.Count(got, "MESSAGE") != 1 {
				t.Errorf("%+v: got %q, want one message with %s", test, got, want)
			}
		})
	}
}
