package crossprotocol

import (
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestCommandsAdvanceTheTimeAndManageFaults(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, "--dev", "--memory")
	want := func(pattern, command string) {
		t.Helper()
		if out := harness.CLI(t, n, strings.Fields(command)...); !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("broker %s printed %q, want a match of %q", command, out, pattern)
		}
	}
	harness.CLI(t, n, "clock", "advance", "2d")
	harness.CLI(t, n, "fault", "add", "refuse", "--topic", "sns/events", "--share", "0.2", "--seed", "7", "--count", "3")
	want(`48h0m0s`, "clock status")
	want(`refuse +- +sns/events +3 +0.2 +7 +0 +0`, "fault ls")
	want(`(?s)health +ok.*faults are being injected.*advanced by 2d`, "status")
	harness.CLI(t, n, "fault", "clear")
	want(`^\[\]\s*$`, "fault ls -o json")
}
