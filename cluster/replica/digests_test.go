package replica

import (
	"strings"
	"testing"
)

func TestAccessDigestsAreComparedWithThePrimary(t *testing.T) {
	type digests = map[string]string
	full := digests{"acl": "1", "users": "2"}
	for name, c := range map[string]struct {
		role           string
		primary, other digests
		want           string
	}{
		"equal":             {"standby", full, full, ""},
		"changed":           {"standby", full, digests{"acl": "1", "users": "3"}, "users"},
		"missing and extra": {"standby", full, digests{"keys": "1", "users": "2"}, "acl, keys"},
		"old standby":       {"standby", full, nil, ""},
		"old primary":       {"standby", nil, full, ""},
		"partial witness":   {"witness", full, digests{"users": "2"}, ""},
		"stale witness":     {"witness", full, digests{"users": "3"}, "users"},
	} {
		st := Status{Primary: "a", Nodes: []NodeStatus{
			{Node: "a", Role: "primary", Digests: c.primary}, {Node: "b", Role: c.role, Digests: c.other},
		}}
		got := strings.Join(st.digestMismatches(), "; ")
		if strings.TrimPrefix(got, "configuration mismatch: b differs from primary a in ") != c.want {
			t.Errorf("%s: got %q, want a mismatch in %q", name, got, c.want)
		}
	}
}

func TestOnlySkippedRotationStepsAreProblems(t *testing.T) {
	st := Status{Primary: "a", Nodes: []NodeStatus{
		{Node: "a", Secrets: []string{"old", "new"}, Digests: map[string]string{"acl": "1"}},
		{Node: "b", Secrets: []string{"new", "old"}, Digests: map[string]string{"acl": "2"}},
		{Node: "c", Secrets: []string{"old"}, Digests: map[string]string{"acl": "3"}},
		{Node: "unreachable"},
	}}
	got := strings.Join(append(st.secretMismatches(), st.digestMismatches()...), "; ")
	want := "c does not accept cluster secret new, which b uses; configuration mismatch: c differs from primary a in acl"
	if got != want {
		t.Errorf("got problems %q, want %q", got, want)
	}
}
