package trigger

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/plugins"
)

const (
	// failuresBeforePause is how many requests in a row must get no response before the trigger pauses. One lost
	// connection must not slow down a busy worker.
	failuresBeforePause = 5

	// The pause grows slowly, because a few messages that crash the worker look like an outage.
	minPause    = 50 * time.Millisecond
	maxPause    = 3 * time.Second
	pauseGrowth = 1.3

	// acceptTime is how long a probe must run before the worker counts as having taken it.
	acceptTime = 2 * time.Second

	recentFailure = time.Minute      // how long an explanation mentions a failure although later requests have succeeded
	longWait      = 10 * time.Second // a wait for a running request that is worth explaining
)

// health follows the results of a trigger's requests. During an outage, it spaces out the following ones, which are
// called probes. It is safe for concurrent use.
type health struct {
	mu           sync.Mutex
	failures     int           // requests in a row that have found the worker unavailable, or got no response
	failing      bool          // the latest request has failed
	pause        time.Duration // before each probe; 0 while the worker is healthy
	retryAt      time.Time     // no request may start earlier, because of a Retry-After header
	last         outcome       // of the latest request that had an error
	lastAt       time.Time
	waitingSince time.Time // when the trigger began to wait for a running request; zero if it is not waiting
}

// currentPause returns how long to wait before a probe, or 0 if the next request is not one.
func (h *health) currentPause() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pause
}

// untilRetry returns what is left of the worker's Retry-After, or 0.
func (h *health) untilRetry() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(time.Until(h.retryAt), 0)
}

// observe records the outcome of a request.
func (h *health) observe(o outcome, probe bool) {
	if o.result == interrupted {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failing = o.result == failure
	if o.problem != "" {
		h.last = outcome{result: o.result, problem: o.problem, words: o.words}
		h.lastAt = time.Now()
	}
	if o.result != unavailable && !o.noResponse {
		h.failures = 0
		h.pause = 0
		return
	}
	h.failures++
	if o.retryAfter > max(time.Until(h.retryAt), 0) {
		h.retryAt = time.Now().Add(o.retryAfter)
	}
	if probe {
		h.pause = min(time.Duration(float64(h.pause)*pauseGrowth), maxPause)
	}
	if o.result == unavailable || h.failures >= failuresBeforePause {
		h.pause = max(h.pause, minPause)
	}
}

// awaitsProbe reports whether the next request must still wait for a probe whose request has been with the worker for the
// given time. A worker refuses a request promptly, so a long job does not hold up the others after a single 429.
// Neither does a message that makes the worker hang.
func (h *health) awaitsProbe(running time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last.result == unavailable && running >= acceptTime {
		h.failures = 0
		h.pause = 0
	}
	return h.pause > 0 && running < acceptTime
}

// setWaiting records whether the trigger is waiting for a running request to end.
func (h *health) setWaiting(waiting bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !waiting {
		h.waitingSince = time.Time{}
	} else if h.waitingSince.IsZero() {
		h.waitingSince = time.Now()
	}
}

// lastError returns the latest error with its time, or "" if there has been none.
func (h *health) lastError() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lastErrorLocked()
}

func (h *health) lastErrorLocked() string {
	if h.last.problem == "" {
		return ""
	}
	return fmt.Sprintf("%s (%v ago)", h.last.problem, time.Since(h.lastAt).Round(time.Second))
}

// explain returns what keeps the named worker from taking messages.
func (h *health) explain(worker string) (findings []plugins.Finding) {
	h.mu.Lock()
	defer h.mu.Unlock()
	add := func(code, advice, format string, args ...any) {
		text := "The trigger's worker at " + worker + " " + fmt.Sprintf(format, args...)
		findings = append(findings, plugins.Finding{Code: code, Text: text, Advice: advice, Consumer: true})
	}
	const retries = "Check the worker's log. The queue's redelivery and dead_letter settings decide what happens to a failed message."
	switch {
	case h.failures > 0 && h.last.result == unavailable, time.Now().Before(h.retryAt):
		add("trigger_unreachable", "Start the worker, or correct the trigger's url. The messages wait, and use up no attempts.",
			"is unreachable or overloaded. The last error was: %s.", h.lastErrorLocked())
	case h.failures >= failuresBeforePause:
		add("trigger_failing", retries, "has not responded to %d requests in a row, so the trigger pauses between requests. "+
			"The last error was: %s.", h.failures, h.lastErrorLocked())
	case h.last.result != unavailable && time.Since(h.lastAt) < recentFailure, h.failing:
		add("trigger_failing", retries, "has failed for some messages. The last error was: %s.", h.lastErrorLocked())
	}
	if len(findings) > 0 && h.last.words != "" {
		findings[0].Content = "The worker said: " + h.last.words
	}
	if waited := time.Since(h.waitingSince); !h.waitingSince.IsZero() && waited >= longWait {
		add("trigger_busy", "If the worker hangs, restart it, or close the trigger's connection. "+
			"If it can do more, raise the trigger's concurrency or node.memory_limit.",
			"has as many requests as its concurrency and the memory allow, and has got no other for %v.", waited.Round(time.Second))
	}
	return findings
}
