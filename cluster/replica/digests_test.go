package replica

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/internal/status"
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
		"silent standby":    {"standby", full, nil, ""},
		"silent primary":    {"standby", nil, full, ""},
		"partial witness":   {"witness", full, digests{"users": "2"}, ""},
		"stale witness":     {"witness", full, digests{"users": "3"}, "users"},
	} {
		st := status.Cluster{Primary: "a", Nodes: []status.Node{
			{Node: "a", Role: "primary", Digests: c.primary}, {Node: "b", Role: c.role, Digests: c.other},
		}}
		got := strings.Join(digestMismatches(&st), "; ")
		if strings.TrimPrefix(got, "configuration mismatch: b differs from primary a in ") != c.want {
			t.Errorf("%s: got %q, want a mismatch in %q", name, got, c.want)
		}
	}
}

func TestOnlySkippedRotationStepsAreProblems(t *testing.T) {
	st := status.Cluster{Primary: "a", Nodes: []status.Node{
		{Node: "a", Secrets: []string{"old", "new"}, Digests: map[string]string{"acl": "1"}},
		{Node: "b", Secrets: []string{"new", "old"}, Digests: map[string]string{"acl": "2"}},
		{Node: "c", Secrets: []string{"old"}, Digests: map[string]string{"acl": "3"}},
		{Node: "unreachable"},
	}}
	got := strings.Join(append(secretMismatches(&st), digestMismatches(&st)...), "; ")
	want := "c does not accept cluster secret new, which b uses; configuration mismatch: c differs from primary a in acl"
	if got != want {
		t.Errorf("got problems %q, want %q", got, want)
	}
}
