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
