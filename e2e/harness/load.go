package harness

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// Parameters shared by the crash tests.
const (
	DefaultKills    = 10                     // number of times each test kills the broker, unless LEASEMQ_KILLS is set
	UnsyncedKills   = 3                      // number of kills in tests that disable fsync and expect data loss
	MinCrashRun     = 30 * time.Millisecond  // shortest time under load before a kill
	MaxCrashRun     = 500 * time.Millisecond // longest time under load before a kill
	CrashDrainPolls = 3                      // a queue counts as drained after this many empty receives in a row
	MaxViolations   = 20                     // violations printed per test

	// LeaseSlack is how much too early a visibility timeout may expire before a test reports a violation. Tests need
	// this tolerance because the broker's clock can jump slightly across a restart.
	LeaseSlack = 200 * time.Millisecond
)

// IsDisconnect reports whether err indicates a closed or broken connection. Timeouts do not count.
func IsDisconnect(err error) bool {
	var op *net.OpError
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return true
	}
	return errors.As(err, &op) && !errors.Is(err, os.ErrDeadlineExceeded)
}

// Spin busy-waits for the given duration. Busy-waiting is more precise than a timer.
func Spin(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
	}
}

// SoakOr chooses a test size. It returns the long value if LEASEMQ_SOAK is set, and the short value otherwise.
func SoakOr(short, long int) int {
	if os.Getenv("LEASEMQ_SOAK") != "" {
		return long
	}
	return short
}

// Concurrently calls f with 0 to n-1 on a bounded number of goroutines and waits for all calls.
func Concurrently(n int, f func(i int)) {
	const concurrency = 50
	next := make(chan int)
	var workers sync.WaitGroup
	for range concurrency {
		workers.Go(func() {
			for i := range next {
				f(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	workers.Wait()
}

// TimeLimit returns the time limit for an operation. The argument is the longest that the operation may take on an idle
// machine. Normally, the limit is ten times that long, because many tests share the machine. If LEASEMQ_SOAK is set,
// the limit is the argument itself.
func TimeLimit(idle time.Duration) time.Duration { return idle * time.Duration(SoakOr(10, 1)) }
