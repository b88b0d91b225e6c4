package core_test

import (
	"runtime"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	if raceEnabled {
		// The timers of a synctest bubble share one context in the race detector, which crashes if two threads fire them
		// at once; see https://go.dev/issue/78156. Races are detected without parallelism too.
		runtime.GOMAXPROCS(1)
	}
	goleak.VerifyTestMain(m)
}
