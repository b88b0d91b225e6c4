package replica

import (
	"errors"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/peers"
	"github.com/leasemq/broker/core/change"
)

// historyOf builds a history from one character per step. An uppercase letter is an epoch record, a lowercase
// letter a batch, "." a heartbeat and "/" a reseed. "|" discards the transitions so far, as if an older version
// had applied them.
func historyOf(steps string) (h change.History) {
	for _, step := range steps {
		at := h.At
		at.Generation, at.Seq, at.Hash = max(at.Generation, 1), at.Seq+1, cluster.HashOf(append(at.Hash[:], byte(step)))
		switch {
		case step == '|':
			at, h.Transitions = h.At, nil
		case step == '.':
			at.Hash = h.At.Hash
		case step == '/':
			at.Generation, at.Seq = at.Generation+1, 0
		case step <= 'Z':
			at.Epoch++
		}
		if at.Epoch != h.At.Epoch || at.Generation != h.At.Generation {
			h.Transitions = append(h.Transitions, change.Transition{From: h.At, To: at})
		}
		h.At = at
	}
	return h
}

func TestStoreIsDeletedOnlyIfItIsAPrefix(t *testing.T) {
	for _, c := range []struct{ name, local, source, want string }{
		{"empty store", "", "Aab|", "delete"},
		{"behind in the same epoch", "Aa", "Aabc", "delete"},
		{"behind by several epochs", "Aa", "AabBcCd", "delete"},
		{"ahead only by heartbeats", "Aa....", "AaBb", "delete"},
		{"behind by two generations", "Aa", "Aab/Bc/Cd", "delete"},
		{"interrupted reseed", "Aa/", "AaBb", "delete"},
		{"upgraded at the end of an epoch", "Aa|", "Aa|Bb", "delete"},
		{"an older state took over", "Aabc", "AaBxyzxyz", "diverged"},
		{"an older state took over after an upgrade", "Aabc|", "Aa|Bxyzxyz", "diverged"},
		{"repeated epoch number", "AaBb", "AaXxyzYz", "diverged"},
		{"higher epoch than the cluster", "AaBbCc", "AaXxyzxyz|", "diverged"},
		{"unrelated cluster", "Aa", "Xxyz", "diverged"},
		{"interrupted reseed with extra writes", "Aab/", "AaBx", "diverged"},
		{"rival reseeds", "Aab/Bc", "Aa/Bcde", "diverged"},
		{"overridden by a reseed", "AaBb", "Aab/Xx", "quarantine"},
		{"source has no history", "Aa", "AabBc|", "quarantine"},
		{"store has no history", "Aa|", "AabBc", "quarantine"},
		{"standby is behind", "Aabc", "Aa", "retry"},
		{"standby has forked", "Aabc", "AaBx", "diverged"},
	} {
		source := peers.Status{Node: "b", Role: peers.RolePrimary}
		if strings.HasPrefix(c.name, "standby") {
			source.Role = peers.RoleStandby
		}
		got := "delete"
		switch keep, err := decideReplace(historyOf(c.local), historyOf(c.source), source); {
		case errors.Is(err, cluster.ErrDiverged):
			got = "diverged"
		case err != nil:
			got = "retry"
		case keep != "":
			got = "quarantine"
		}
		if got != c.want {
			t.Errorf("%s: decision = %s, want %s", c.name, got, c.want)
		}
	}
}
