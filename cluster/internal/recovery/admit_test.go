package recovery

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestReplacementNeedsProofOfAnotherCopy(t *testing.T) {
	const onlyCopy, twoLost = "may have the only current data", "more than one log member has lost its data"
	sees := func(primary string) Report { return Report{Checked: true, Primary: primary} }
	broker, witness := LogMember{Node: "a"}, LogMember{Node: "a", Witness: true}
	for _, c := range []struct {
		name    string
		old     LogMember
		members []Report
		want    string // part of the reason to wait, or empty if the node may join
	}{
		{"another primary", broker, []Report{sees("b"), sees("b")}, ""},
		{"witness without a primary", witness, []Report{sees(""), sees("")}, ""},
		{"no primary", broker, []Report{sees(""), sees("")}, onlyCopy},
		{"the old node is still named", broker, []Report{sees("a"), sees("a")}, onlyCopy},
		{"a paused node names itself", broker, []Report{sees("b"), sees("")}, onlyCopy},
		{"a paused node missed a failover", broker, []Report{sees("b"), sees("a")}, onlyCopy},
		{"unchecked log", broker, []Report{sees("b"), {Primary: "b"}}, "check their logs"},
		{"rebuilding log", witness, []Report{sees("b"), {Checked: true, Rebuilding: true}}, twoLost},
		{"one member", broker, []Report{sees("b")}, twoLost},
	} {
		if got := possibleLoss(c.old, c.members); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: possibleLoss = %q, want %q", c.name, got, c.want)
		}
	}
}

func TestReplacementWaitsForAStoppedReplica(t *testing.T) {
	list := []LogMember{{Node: "a", ID: "1"}, {Node: "b", ID: "2"}, {Node: "w", ID: "3", Witness: true}}
	names := []LogMember{{Node: "a"}, {Node: "b"}, {Node: "w"}}
	self := Report{Self: LogMember{Node: "b", ID: "new"}}
	for _, primary := range []string{"", "a"} {
		reports := []Report{
			{Self: list[0], ClusterID: "1", Log: list, Checked: true, Primary: primary},
			{Self: list[2], ClusterID: "1", Log: list, Checked: true, Primary: primary, Stopped: true},
		}
		got := Admit(self, change.LogPosition{}, NewView(self.Self, "", names, reports)).Obstacle
		if !strings.Contains(got, "free some space on w") || strings.Contains(got, "cluster replace") {
			t.Errorf("with the primary %q, the obstacle is %q, want the advice to free space", primary, got)
		}
	}
}
