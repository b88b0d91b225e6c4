package plugins

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
)

// slowChecker is an authenticator that checks one login at a time. It accepts the password "right" for any user. The
// password "token" logs the client in as the user eve.
type slowChecker struct {
	queue   *FairQueue
	cost    time.Duration
	checked atomic.Int64
	guard   *guard
}

func (s *slowChecker) Authenticate(ctx context.Context, c Credentials) (core.Principal, error) {
	release, err := s.queue.Acquire(ctx, c)
	if err != nil {
		return core.Principal{}, err
	}
	defer release()
	s.checked.Add(1)
	time.Sleep(s.cost)
	switch c.Password {
	case "right":
		return core.Principal{Name: c.User}, nil
	case "token":
		return core.Principal{Name: "eve"}, nil
	}
	return core.Principal{}, ErrUnauthenticated
}

func (s *slowChecker) login(ctx context.Context, ip, user, password string) error {
	_, err := s.guard.Authenticate(ctx, Credentials{User: user, Password: password, Remote: &net.TCPAddr{IP: net.ParseIP(ip)}})
	return err
}

func withGuard(t *testing.T, cost time.Duration, test func(*testing.T, *slowChecker)) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowChecker{queue: NewFairQueue(1), cost: cost}
		s.guard = Guard(s).(*guard)
		s.guard.slots = minSlotsPerAddress
		test(t, s)
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(s.guard.addresses) != 0 || len(s.queue.lanes) != 0 || s.queue.free != 1 {
			t.Errorf("after all logins ended: %d tracked addresses, %d lanes, %d free slots; want 0, 0 and 1", len(s.guard.addresses), len(s.queue.lanes), s.queue.free)
		}
	})
}

func TestGuessingDoesNotLockOutValidUsers(t *testing.T) {
	withGuard(t, 50*time.Millisecond, func(t *testing.T, s *slowChecker) {
		expect := func(ip, user string, within time.Duration) {
			start := time.Now()
			if err := s.login(t.Context(), ip, user, "right"); err != nil || time.Since(start) > within {
				t.Errorf("%s from %s: error %v after %v, want success within %v", user, ip, err, time.Since(start), within)
			}
		}
		for range 800 {
			go func() { _ = s.login(t.Context(), "192.0.2.1", "bob", "guess") }()
		}
		synctest.Wait()
		expect("192.0.2.2", "bob", 3*s.cost)
		expect("192.0.2.1", "ann", 2*time.Second)
		expect("192.0.2.1", "ann", 2*s.cost) // ann has now logged in from this address, so she skips the queue
	})
}

func TestGuessesAreThrottledPerIPv6Network(t *testing.T) {
	withGuard(t, 0, func(t *testing.T, s *slowChecker) {
		var all sync.WaitGroup
		var busy atomic.Int64
		for i := range 800 {
			all.Go(func() {
				if errors.Is(s.login(t.Context(), fmt.Sprint("2001:db8::", i), fmt.Sprint(i), "guess"), ErrBusy) {
					busy.Add(1)
				}
			})
		}
		all.Wait()
		if n := s.checked.Load(); n > 21*minSlotsPerAddress || n+busy.Load() != 800 {
			t.Errorf("in 10 seconds, %d guesses were checked and %d got ErrBusy; want at most 21 checks for each of the address's login slots, and ErrBusy for all other guesses", n, busy.Load())
		}
	})
}

func TestDevicesBehindOneAddressLogInAtHashingSpeed(t *testing.T) {
	withGuard(t, 30*time.Millisecond, func(t *testing.T, s *slowChecker) {
		var all sync.WaitGroup
		start := time.Now()
		for i := range 2000 {
			all.Go(func() {
				for s.login(t.Context(), "192.0.2.1", fmt.Sprint(i), "right") != nil {
					time.Sleep(time.Second)
				}
			})
		}
		all.Wait()
		if took, hashing := time.Since(start), 2000*s.cost; took > hashing*11/10 {
			t.Errorf("the logins took %v, want at most 10%% more than the total hashing time of %v", took, hashing)
		}
	})
}

func TestAbandonedLoginsAreNotChecked(t *testing.T) {
	withGuard(t, time.Second, func(t *testing.T, s *slowChecker) {
		ctx, cancel := context.WithCancel(t.Context())
		for range 200 {
			go func() { _ = s.login(ctx, "192.0.2.1", "nobody", "guess") }()
		}
		synctest.Wait()
		cancel()
		if err := s.login(t.Context(), "192.0.2.1", "ann", "right"); err != nil || s.checked.Load() != 2 {
			t.Errorf("the login returned error %v, and %d passwords were checked in total; want no error and 2 checks", err, s.checked.Load())
		}
	})
}

func TestTokenLoginsEarnNoFreeGuesses(t *testing.T) {
	withGuard(t, 0, func(t *testing.T, s *slowChecker) {
		start := time.Now()
		for range 3 * minSlotsPerAddress {
			_ = s.login(t.Context(), "192.0.2.1", "bob", "token")
			_ = s.login(t.Context(), "192.0.2.1", "bob", "guess")
		}
		if took := time.Since(start); took < 2*failurePenalty {
			t.Errorf("the wrong passwords were not throttled: three guesses per login slot took %v, want at least 2*failurePenalty", took)
		}
	})
}
