package lifecycle

import (
	"log/slog"
	"runtime/pprof"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestEveryRunsAPassPerIntervalUntilTheEngineCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(slog.Default(), nil)
		passes := 0
		s.Every("count", time.Second, func() { passes++ })
		time.Sleep(3500 * time.Millisecond)
		s.Close()
		s.Wait()
		if passes != 3 {
			t.Errorf("got %d passes, want 3", passes)
		}
	})
}

func TestOnDemandRunsOneNamedPassAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(slog.Default(), nil)
		passes := 0
		start := s.OnDemand("scan slowly", func() {
			passes++
			time.Sleep(time.Minute)
		})
		start()
		start()
		synctest.Wait()
		var profile strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(profile.String(), `"job":"scan slowly"`) {
			t.Errorf("the profile does not name the job:\n%s", profile.String())
		}
		s.Wait()
		start()
		s.Wait()
		if passes != 2 {
			t.Errorf("got %d passes, want 2", passes)
		}
	})
}
