package mqtt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

const (
	// willGrace is the time that clients get to reconnect after a restart or failover, before the broker publishes
	// their will messages.
	willGrace = 30 * time.Second
	// retryInterval is the pause after a failed attempt to publish a will or to delete an expired session.
	retryInterval = 10 * time.Second
)

// sessionStore publishes the wills of offline sessions and deletes expired sessions while this node is the primary.
// Before modifying a session's records, lock its client ID in the registry.
type sessionStore struct {
	config    *Config
	broker    plugins.Broker
	client    *core.Client // acts as the broker itself
	log       *slog.Logger
	startedAt int64 // Unix milliseconds
	registry  registry
	timers    *timers
	groups    *groups
	usage     sessionUsage
	recovered *recoveredWills
}

func newSessionStore(b plugins.Broker, config *Config, log *slog.Logger) *sessionStore {
	client := b.Client(core.Principal{Broker: true})
	timers := newTimers()
	s := &sessionStore{
		config:    config,
		broker:    b,
		client:    client,
		log:       log,
		startedAt: b.Now(),
		timers:    timers,
		groups:    newGroups(client, b.Now, timers),
		usage: sessionUsage{
			loaded:   make(chan struct{}),
			charges:  make(map[string]sessionCharge),
			sessions: make(map[quota.Account]int),
		},
	}
	s.recovered = newRecoveredWills(s)
	return s
}

func (s *sessionStore) now() int64 { return s.broker.Now() }

// transact begins a transaction, calls the build function to add operations to it, and commits it.
func transact(ctx context.Context, client *core.Client, build func(*core.Tx) error) error {
	tx := client.Begin()
	err := build(tx)
	if err == nil {
		_, err = tx.Commit(ctx)
	}
	return err
}

// load returns a session's record, or nil if there is none.
func (s *sessionStore) load(ctx context.Context, key string) (*state.Session, error) {
	b, err := s.client.Record(ctx, state.Name(key))
	if err != nil || b == nil {
		return nil, err
	}
	rec, err := s.decode(b)
	if err != nil {
		return nil, fmt.Errorf("session %q: %w", key, err)
	}
	return rec, nil
}

// decode decodes a session's record. A session that went offline before the clock was set back counts as having done so when
// this node became the primary.
func (s *sessionStore) decode(b []byte) (*state.Session, error) {
	rec, err := state.Decode(b)
	if err == nil && s.offlineSince(rec) > s.now() {
		ahead := s.offlineSince(rec) - s.startedAt
		rec.Deadline = rec.Deadline - ahead
		rec.WillAt = max(rec.WillAt-ahead, 0)
	}
	return rec, err
}

// offlineSince returns the start of an offline session's expiry interval.
//
// A session has no stored expiry time if its client was still connected when the previous primary stopped. For such a
// session, the expiry interval starts at the time when this node became the primary.
func (s *sessionStore) offlineSince(rec *state.Session) int64 {
	if rec.Connected {
		return s.startedAt
	}
	return rec.Deadline - int64(rec.Expiry)*1000
}

// expiry returns a session's expiry interval in seconds. A maximum that was configured after the client went offline applies
// only to a session that would otherwise never expire.
func (s *sessionStore) expiry(rec *state.Session) uint32 {
	if rec.Expiry == neverExpires {
		return s.config.capExpiry(rec.Expiry)
	}
	return rec.Expiry
}

// deadline returns the time at which an offline session expires.
func (s *sessionStore) deadline(rec *state.Session) int64 {
	since := s.offlineSince(rec)
	return s.client.Deadline(since, since+int64(s.expiry(rec))*1000)
}

func (s *sessionStore) expired(rec *state.Session) bool { return s.deadline(rec) <= s.now() }

// dueAt returns the time of an offline session's next event: the publication of its will, or the session's expiry.
func (s *sessionStore) dueAt(rec *state.Session) int64 {
	if rec.Will == nil {
		return s.deadline(rec)
	}
	will := rec.WillAt
	if rec.Connected {
		will = s.startedAt + max(int64(min(rec.Will.Delay, rec.Expiry))*1000, willGrace.Milliseconds())
		if rec.Expiry == 0 {
			return will
		}
	}
	return min(s.deadline(rec), will)
}

func (s *sessionStore) schedule(rec *state.Session) {
	s.timers.add(timer{at: s.dueAt(rec), name: rec.Key()})
}

// recheck sets a timer for the session. After the delay, the broker checks whether it is time to publish the session's
// will message or to expire the session.
func (s *sessionStore) recheck(key string, delay time.Duration) {
	s.timers.add(timer{at: s.now() + delay.Milliseconds(), name: key})
}

// resumeOrErase decides at login whether the client's stored session can be resumed, and erases the session if not. It
// also publishes the session's will message if the will is overdue.
func (s *sessionStore) resumeOrErase(ctx context.Context, rec *state.Session, clean bool) (resume bool, err error) {
	resume = !clean && !s.expired(rec)
	if resume && rec.HasQueue {
		// Check that the session's queue still exists. If the queue was deleted, the subscriptions bound to it are gone
		// too. The session must then end, so that CONNACK tells the client to subscribe again.
		_, err := s.client.Touch(ctx, state.Queue(rec.Key()))
		if ignore(err, core.ErrNoQueue) != nil {
			return false, err
		}
		resume = err == nil
	}
	if resume {
		if resume, err = s.keepsQueues(ctx, rec); err != nil {
			return false, err
		}
	}
	willDue := !rec.Connected && rec.WillAt <= s.now()
	if !resume || willDue {
		if err := s.publishWill(ctx, rec); reasonOf(err) == packets.ErrQuotaExceeded {
			// There is no space to store the overdue will message. Drop the will and let the login proceed. Refusing
			// the login would keep the client from consuming its backlog.
			s.reportLostWill(rec, err)
			rec.Will = nil
		} else if err != nil {
			return false, err
		}
	}
	if !resume {
		err = s.erase(ctx, rec)
	}
	return resume, err
}

// keepsQueues reports false if a session must end because the queue of one of its $queue subscriptions was deleted. A
// client that resumed the session would never subscribe again. A session that holds messages is kept until it is empty,
// because ending it would discard them.
func (s *sessionStore) keepsQueues(ctx context.Context, rec *state.Session) (bool, error) {
	for _, sub := range rec.Subs {
		if q, shared := parseShared(sub.Filter); shared && !q.isGroup() {
			if _, err := s.client.Queue(ctx, q.name); errors.Is(err, core.ErrNoQueue) {
				stats, err := s.client.Stats(ctx, state.Queue(rec.Key()))
				return stats.Messages > 0, ignore(err, core.ErrNoQueue)
			}
		}
	}
	return true, nil
}

// saveOffline stores a disconnected session, or deletes its record if the expiry interval is 0. If the client's will is
// due, the same transaction publishes it.
func (s *sessionStore) saveOffline(ctx context.Context, rec *state.Session) error {
	next := *rec
	name := state.Name(rec.Key())
	err := transact(ctx, s.client, func(tx *core.Tx) error {
		if rec.Will != nil && rec.WillAt <= s.now() {
			next.Will = nil
			if err := s.addWill(tx, rec, willPublish(rec)); err != nil {
				return err
			}
		}
		if rec.Expiry == 0 {
			return tx.DropRecord(name)
		}
		return tx.PutRecord(name, next.Append(nil))
	})
	if err == nil && rec.Expiry > 0 {
		s.schedule(&next)
	}
	return err
}

// addWill publishes the session's will as part of tx. It discards the will if the user may no longer publish to the
// will's topic, or if an interceptor rejects the message or panics.
func (s *sessionStore) addWill(tx *core.Tx, rec *state.Session, will core.TopicPublish) error {
	user := s.broker.Client(core.Principal{
		Name:     rec.Principal,
		ClientID: rec.ClientID,
		Protocol: "mqtt",
		Groups:   rec.Groups,
		Listed:   rec.Listed,
	})
	will.SkipFull = true
	will.Messages[0].ID = s.recovered.messageID(rec)
	err := tx.PublishTopicAs(user, will)
	if !errmatch.Any(err, core.ErrForbidden, core.ErrRejected, core.ErrInterceptorPanic) {
		return err
	}
	s.reportLostWill(rec, err)
	return nil
}

func (s *sessionStore) reportLostWill(rec *state.Session, err error) {
	s.log.Warn("will discarded", "client", rec.ClientID, "reason", activity.WithoutRejection(err.Error()))
	s.client.Discards().Add(discard.Refused, string(rec.Will.Topic), 1)
}

// publishWill atomically publishes the will, if any, and removes it from the record. A superseded will is discarded.
func (s *sessionStore) publishWill(ctx context.Context, rec *state.Session) error {
	if rec.Will == nil {
		return nil
	}
	will := willPublish(rec)
	err := s.commitWill(ctx, rec, will)
	if !errors.Is(err, core.ErrSuperseded) {
		return err
	}
	s.client.Discards().Add(discard.Refused, will.Topic, 1)
	return s.removeWill(ctx, s.client.Begin(), rec)
}

// commitWill is like publishWill, but leaves a superseded will in the record and returns core.ErrSuperseded.
func (s *sessionStore) commitWill(ctx context.Context, rec *state.Session, will core.TopicPublish) error {
	if s.recovered.covers(rec) {
		stop, err := s.client.Retained().Watch(&will)
		if err != nil {
			return err
		}
		defer stop()
		if newer, err := s.recovered.superseded(ctx, rec); newer || err != nil {
			return cmp.Or(err, core.ErrSuperseded)
		}
	}
	tx := s.client.Begin()
	if err := s.addWill(tx, rec, will); err != nil {
		return err
	}
	return s.removeWill(ctx, tx, rec)
}

// removeWill stores the session as offline and without a will, and commits tx.
func (s *sessionStore) removeWill(ctx context.Context, tx *core.Tx, rec *state.Session) error {
	next := *rec
	next.Will = nil
	next.WillAt = 0
	next.Connected = false
	next.Deadline = s.offlineSince(rec) + int64(rec.Expiry)*1000
	if err := tx.PutRecord(state.Name(rec.Key()), next.Append(nil)); err != nil {
		return err
	}
	if _, err := tx.Commit(ctx); err != nil {
		return err
	}
	*rec = next
	s.recovered.remove(rec.Key())
	return nil
}

// erase ends a session. It publishes the will, then deletes the queue and all records.
//
// The main session record is deleted last, so that the broker can still find a partly erased session after a crash and
// finish the job.
func (s *sessionStore) erase(ctx context.Context, rec *state.Session) error {
	key := rec.Key()
	if err := s.publishWill(ctx, rec); err != nil {
		return err
	}
	if err := ignore(s.client.Delete(ctx, state.Queue(key)), core.ErrNoQueue); err != nil {
		return err
	}
	for _, sub := range rec.Subs {
		if q, ok := parseShared(sub.Filter); ok {
			s.groups.leave(q, key)
		}
	}
	var names []string
	for _, prefix := range []string{state.Replays(key), state.Out(key), state.In(key)} {
		err := s.client.Records(ctx, prefix, "", func(name string, _ []byte) bool {
			names = append(names, name)
			return true
		})
		if err != nil {
			return err
		}
	}
	if err := dropRecords(ctx, s.client, append(names, state.Name(key))...); err != nil {
		return err
	}
	s.usage.set(key, sessionCharge{})
	s.timers.cancel(key)
	s.recovered.remove(key)
	return nil
}

// maxDropBatch limits the records that one commit deletes, because a large commit delays other clients.
const maxDropBatch = 10_000

// dropRecords deletes records in order, in as many transactions as needed.
func dropRecords(ctx context.Context, client *core.Client, names ...string) error {
	for chunk := range slices.Chunk(names, maxDropBatch) {
		tx := client.Begin()
		for _, name := range chunk {
			if err := tx.DropRecord(name); err != nil {
				return err
			}
		}
		if _, err := tx.Commit(ctx); err != nil {
			return err
		}
	}
	return nil
}

// run handles timers until ctx is canceled. It publishes the wills that are due, and deletes the sessions and $share
// groups that have expired.
func (s *sessionStore) run(ctx context.Context) {
	stop := s.client.OnAdvance(func(advance context.Context, now int64) int64 {
		advance, cancel := context.WithCancel(advance)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)() // no timer fires after that
		return s.timers.awaitDue(advance, now)
	})
	defer stop()
	logError(s.log, "loading sessions failed", s.scan(ctx))
	s.recovered.finishLoading()
	s.usage.finishLoading()
	s.timers.run(ctx, s.now, func(t timer) {
		check := s.check
		if t.group {
			check = s.groups.sweep
		}
		if err := check(ctx, t.name); err != nil {
			logError(s.log, "session expiry failed", ignore(err, core.ErrDiskFull)) // a full disk is logged elsewhere
			t.at = s.now() + retryInterval.Milliseconds()
			s.timers.add(t)
		}
	})
}

// scan reads the stored sessions to rebuild their timers, wills, $share group memberships and quota usage.
func (s *sessionStore) scan(ctx context.Context) error {
	// After startup, publishers are blocked until the core has loaded its topic bindings. Reading the sessions during
	// that time would slow the loading down. BindingCounts waits until the bindings are loaded, so call it before
	// reading the sessions.
	bindings, err := s.client.BindingCounts(state.Queue(""))
	if err != nil {
		return err
	}

	termEnds := map[int64]int64{}
	var spared, sparedUntil int64 // sessions that only the grace period keeps
	err = s.client.Records(ctx, state.Prefix, "", func(name string, value []byte) bool {
		rec, err := s.decode(value)
		if err != nil {
			s.log.Error("skipping unreadable session", "record", name, "error", err)
			return true
		}

		for _, sub := range rec.Subs {
			if q, _ := parseShared(sub.Filter); q.isGroup() {
				s.groups.addMember(q.name, rec.Key(), 0)
			}
		}
		if key := rec.Key(); rec.Expiry > 0 {
			account := s.broker.Client(core.Principal{Name: rec.Principal}).Account()
			s.usage.restore(key, sessionCharge{account, max(1, len(rec.Subs)+bindings[state.Queue(key)])})
		}

		deadline := s.deadline(rec)
		if !rec.Connected && s.expiry(rec) != neverExpires {
			usualDeadline := max(s.offlineSince(rec)+int64(s.expiry(rec))*1000, s.startedAt)
			if deadline > usualDeadline {
				spared++
				sparedUntil = clock.Earliest(sparedUntil, deadline)
			}
		}

		if s.recovered.covers(rec) {
			s.recovered.add(rec)
			if rec.Connected && rec.WillAt != s.startedAt {
				termEnds[rec.WillAt] = s.recovered.lostAt(rec)
			}
		}
		s.schedule(rec)
		return ctx.Err() == nil
	})
	if err != nil {
		return err
	}

	if spared > 0 {
		s.log.Warn("session expiry postponed after a restore or a gap in time", "sessions", spared,
			"until", time.UnixMilli(sparedUntil).UTC().Format(time.RFC3339),
			"remedy", "check the system clock; a client keeps its session by reconnecting")
	}
	saveErr := s.recovered.saveTermEnds(ctx, termEnds)
	scanErr := s.groups.scan(ctx)
	return cmp.Or(saveErr, scanErr)
}

// check publishes an offline session's will if the will is due, and deletes the session if it has expired.
func (s *sessionStore) check(ctx context.Context, key string) error {
	rec, err := s.load(ctx, key)
	if err == nil && (!s.recovered.covers(rec) || s.registry.holder(key) != nil) {
		s.recovered.remove(key) // the client has returned
	}
	if rec == nil {
		return err
	}
	claim := s.registry.tryClaim(key)
	if claim == nil {
		return nil // the client is back online; its will and expiry are scheduled again when it disconnects
	}
	defer s.registry.release(claim)
	// A connection may have changed the record between the first load and tryClaim, so load it again.
	if rec, err = s.load(ctx, key); rec == nil {
		return err
	}
	if s.dueAt(rec) <= s.now() {
		if s.expired(rec) {
			return s.erase(ctx, rec)
		}
		if err := s.publishWill(ctx, rec); err != nil {
			return err
		}
	}
	s.schedule(rec)
	return nil
}
