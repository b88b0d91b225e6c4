package definitions

import (
	"log/slog"
	"strings"
	"testing"
)

func TestStartWarnsAboutPoliciesAndQuotasThatAreNoLongerConfigured(t *testing.T) {
	var log strings.Builder
	storage := memoryStorage{}
	for _, c := range []content{{{KindPolicy, "p"}: "1", {KindQuota, "ann"}: "1"}, nil} {
		s := New(Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		s.SetFiles(c.files("/etc/file"))
		must(t, s.Open(t.Context(), storage))
	}
	for _, kind := range []Kind{KindPolicy, KindQuota} {
		if !strings.Contains(log.String(), "kind="+string(kind)+" file=/etc/file") {
			t.Errorf("the log has no warning for the kind %s: %s", kind, &log)
		}
	}
}

// startStandalone opens a store whose files have the given content.
func startStandalone(t *testing.T, storage Storage, c content) *Store {
	s := New(Options{Logger: slog.New(slog.DiscardHandler)})
	s.SetFiles(c.files("/etc/file"))
	must(t, s.Open(t.Context(), storage))
	s.Attach(storage)
	return s
}

func TestStartWithoutTheFileKeepsItsPolicies(t *testing.T) {
	storage := memoryStorage{}
	file := content{{KindPolicy, "p"}: "1"}
	expect := func(when string, s *Store, want int) {
		t.Helper()
		if got := s.Count(KindPolicy); got != want {
			t.Errorf("%s: %d policies, want %d", when, got, want)
		}
	}
	startStandalone(t, storage, file)
	expect("first start without the file", startStandalone(t, storage, nil), 1)
	expect("second start without the file", startStandalone(t, storage, nil), 1)

	s := startStandalone(t, storage, file)
	expect("with the file again", s, 1)
	s.SetFiles(Files{})
	must(t, s.Sync(t.Context()))
	expect("after a reload has removed the policy", s, 0)
	expect("at the next start", startStandalone(t, storage, nil), 0)
}

func TestStartWithoutTheFileKeepsItsChecksOn(t *testing.T) {
	for _, kind := range []Kind{KindUser, KindAccessKey, KindPermission} {
		storage := memoryStorage{}
		startStandalone(t, storage, content{{kind, "ann"}: "1"})
		for range 2 {
			if s := startStandalone(t, storage, nil); !s.Enforced(kind) || s.Count(kind) != 0 {
				t.Errorf("%s: enforced is %v with %d entries, want true with none", kind, s.Enforced(kind), s.Count(kind))
			}
		}
		disable, err := PlanDisableCheck(storage, kind)
		if err != nil || disable == nil {
			t.Fatalf("%s: the check cannot be turned off: %v", kind, err)
		}
		must(t, disable())
		if startStandalone(t, storage, nil).Enforced(kind) {
			t.Errorf("%s: the check is on after it was turned off", kind)
		}
	}
}

// An ACL file without rules denies everything.
func TestStartWithoutAnEmptyFileKeepsItsCheckOn(t *testing.T) {
	storage := memoryStorage{}
	s := New(Options{})
	s.SetFiles(Files{KindPermission: {}})
	must(t, s.Open(t.Context(), storage))
	if !startStandalone(t, storage, nil).Enforced(KindPermission) {
		t.Error("the check is off")
	}
}
