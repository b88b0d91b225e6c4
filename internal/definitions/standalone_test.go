package definitions

import (
	"log/slog"
	"testing"
)

// startStandalone opens a store whose files have the given content.
func startStandalone(t *testing.T, storage Storage, c content) *Store {
	s := New(Options{Logger: slog.New(slog.DiscardHandler)})
	s.SetFiles(c.files("/etc/file"))
	must(t, s.Open(t.Context(), storage))
	s.Attach(storage)
	return s
}

func TestPoliciesAndQuotasStayUntilTheirRemovalIsApplied(t *testing.T) {
	for _, kind := range []Kind{KindPolicy, KindQuota} {
		storage := memoryStorage{}
		expect := func(when string, s *Store, want int) {
			t.Helper()
			if got := s.Count(kind); got != want {
				t.Errorf("%s: %d entries of the kind %s, want %d", when, got, kind, want)
			}
		}
		startStandalone(t, storage, content{{kind, "p"}: "1"})
		expect("first start without the file", startStandalone(t, storage, nil), 1)
		s := startStandalone(t, storage, nil)
		s.SetFiles(Files{})
		must(t, s.Sync(t.Context()))
		expect("second start and a reload without the file", s, 1)

		must(t, s.ApplyPending(t.Context(), Files{}, s.Pending(Files{})))
		expect("after the removal", s, 0)
		expect("at the next start", startStandalone(t, storage, nil), 0)
	}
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
