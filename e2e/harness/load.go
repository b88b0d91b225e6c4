package harness

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

const DefaultKills = 10

const UnsyncedKills = 3

const MinCrashRun = 30 * time.Millisecond

const MaxCrashRun = 500 * time.Millisecond

const CrashDrainPolls = 3 // empty ones in a row end the last drain

const MaxViolations = 20 // shown

// LeaseSlack is how much earlier than promised a lease may end: the clock of a
// new process need not go on to the millisecond where that of the last one
// stopped.
const LeaseSlack = 200 * time.Millisecond

// IsDisconnect tells whether err is the end of a connection, and no more.
func IsDisconnect(err error) bool {
	var op *net.OpError
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, &op) && !errors.Is(err, os.ErrDeadlineExceeded)
}

// Spin waits as exactly as a timer cannot.
func Spin(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
	}
}

const mqttDialers = 50

func SoakOr(short, long int) int {
	if os.Getenv("LEASEMQ_SOAK") != "" {
		return long
	}
	return short
}

// Concurrently calls f with 0 to n-1, some at a time.
func Concurrently(n int, f func(i int)) {
	next := make(chan int)
	var workers sync.WaitGroup
	for range mqttDialers {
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
