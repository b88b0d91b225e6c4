// Package ledger checks that the broker discards an acknowledged message only if someone chose that.
//
// Clients of every protocol use real nodes for a month of fake time. The first half runs on a standalone node. Its backup is
// then restored into a cluster. Only the sockets, the wall clocks and the transport of the replication log are simulated.
package ledger

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const day = 24 * time.Hour

// The calendar. Clients are active on even days.
const (
	longJobDay      = 4
	backupDay       = 10
	largeFanOutDay  = 14
	restoreDay      = 16 // the backup is older than SQS's retention period
	lastScheduleDay = 22
	lastDay         = 30
)

func TestLedger(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	for name, configure := range map[string]func(*testing.T, string) credentials{"defaults": writeDefaults, "init": runInit} {
		t.Run(name, func(t *testing.T) {
			random, dir, cli := harness.NewRand(t), t.TempDir(), newCLIProxy(t)
			logins := configure(t, dir)
			config, today := loadConfig(t, dir), time.Now()
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(today)) // makes the certificate valid
				s := newSite(t, config, logins, cli)
				m := &month{site: s, apps: newApplications(s, random), random: random}
				m.run()
			})
		})
	}
}

// month is the sequence of events in one run.
type month struct {
	site   *site
	apps   *applications
	random *rand.Rand
	steps  []time.Duration // the clock steps that remain in this half of the month
}

func (m *month) run() {
	s, a, began := m.site, m.apps, time.Now()
	var backup []byte
	var backedUp []entry
	for a.day = 0; a.day <= lastDay; a.day += 2 {
		if a.day == restoreDay {
			a.consume(true)
			a.ledger.rollBack(backedUp)
			s.restoreAsCluster(backup)
			time.Sleep(m.upTo(clock.DefaultGracePeriod / 2))
			a.consume(true)
		}
		if step := m.stepClocks(); step > day || a.day%overAWeek == 0 {
			time.Sleep(clock.DefaultGracePeriod + 2*time.Minute)
		}
		a.consume(false)
		a.produce()
		s.resetClock() // does nothing if the broker time is correct
		switch a.day {
		case largeFanOutDay:
			a.fanOutLargeEnvelope()
		case longJobDay:
			a.runLongJobs()
		case backupDay:
			backup, backedUp = s.backUp(), a.ledger.snapshot()
		}
		m.idleUntil(began.Add(time.Duration(a.day+2) * day))
	}
	a.consume(true)
	a.ledger.close()
}

// idleUntil passes the time between two active days. An idle node's timers make fake time expensive, so the nodes keep running
// only in a soak test.
func (m *month) idleUntil(morning time.Time) {
	if harness.SoakOr(0, 1) == 0 {
		m.site.stop()
		defer m.site.start()
	}
	time.Sleep(time.Until(morning))
}

// stepClocks makes the clocks wrong while the broker restarts or fails over, and corrects them within the grace period. It
// returns the size of the step.
func (m *month) stepClocks() time.Duration {
	if len(m.steps) == 0 {
		for _, d := range []time.Duration{time.Minute, time.Hour, 5 * day, 365 * day} {
			m.steps = append(m.steps, d, -d)
		}
		m.random.Shuffle(len(m.steps), func(i, j int) { m.steps[i], m.steps[j] = m.steps[j], m.steps[i] })
	}
	s, a, step := m.site, m.apps, m.steps[0]
	m.steps = m.steps[1:]
	crash, restartAgain, resetAtOnce := m.random.IntN(2) == 0, m.random.IntN(2) == 0, m.random.IntN(2) == 0
	s.t.Logf("day %d: clock step %v, crash %t, restart after the correction %t, reset at once %t", a.day, step, crash, restartAgain, resetAtOnce)
	if len(s.machines) > 1 {
		s.skews[m.random.IntN(len(s.machines))].Store(step.Milliseconds())
		s.interrupt(!crash)
	}
	s.setClocks(step)
	time.Sleep(m.upTo(2 * time.Minute))
	a.produce()
	s.interrupt(crash)
	a.produce()
	a.ledger.startedAhead(max(step, 0))
	time.Sleep(time.Minute + m.upTo(time.Duration(harness.SoakOr(10, 50))*time.Minute))
	s.setClocks(0)
	time.Sleep(2 * time.Second)
	if restartAgain {
		s.interrupt(crash)
	}
	a.produce()
	if resetAtOnce {
		s.resetClock()
	}
	return step
}

func (m *month) upTo(d time.Duration) time.Duration { return time.Duration(m.random.Int64N(int64(d))) }
