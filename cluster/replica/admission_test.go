package replica

import (
	"strings"
	"testing"
)

func TestReplacementNeedsProofOfAnotherCopy(t *testing.T) {
	const onlyCopy, twoLost = "may have the only current data", "more than one log member has lost its data"
	sees := func(primary string) admissionReport { return admissionReport{Checked: true, Primary: primary} }
	broker, witness := logMember{Node: "a"}, logMember{Node: "a", Witness: true}
	for _, c := range []struct {
		name    string
		old     logMember
		members []admissionReport
		want    string // part of the reason to wait, or empty if the node may join
	}{
		{"another primary", broker, []admissionReport{sees("b"), sees("b")}, ""},
		{"witness without a primary", witness, []admissionReport{sees(""), sees("")}, ""},
		{"no primary", broker, []admissionReport{sees(""), sees("")}, onlyCopy},
		{"the old node is still named", broker, []admissionReport{sees("a"), sees("a")}, onlyCopy},
		{"a paused node names itself", broker, []admissionReport{sees("b"), sees("")}, onlyCopy},
		{"a paused node missed a failover", broker, []admissionReport{sees("b"), sees("a")}, onlyCopy},
		{"unchecked log", broker, []admissionReport{sees("b"), {Primary: "b"}}, "check their logs"},
		{"rebuilding log", witness, []admissionReport{sees("b"), {Checked: true, Rebuilding: true}}, twoLost},
		{"one member", broker, []admissionReport{sees("b")}, twoLost},
	} {
		if got := possibleLoss(c.old, c.members); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: possibleLoss = %q, want %q", c.name, got, c.want)
		}
	}
}
