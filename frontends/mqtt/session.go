package mqtt

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// load returns the record of a session, nil if there is none.
func (s *Server) load(ctx context.Context, key string) (*state.Session, error) {
	b, err := s.client.Record(ctx, state.Name(key))
	if err != nil || b == nil {
		return nil, err
	}
	rec, err := state.Decode(b)
	if err != nil {
		return nil, fmt.Errorf("session %q: %w", key, err)
	}
	return rec, nil
}

// openSession makes the session of a client that logs in. It returns the record of
// the one that goes on, nil for a new one. That another client comes meanwhile does not
// break it off: what is half done would look like a session that a crash has left.
func (c *conn) openSession(in *wire.Connect) (*state.Session, error) {
	s, ctx := c.server, context.WithoutCancel(c.ctx)
	c.since = s.now()
	rec, err := s.load(ctx, c.key)
	if err != nil {
		return nil, err
	}
	if rec != nil && (rec.ClientID != c.id || rec.Principal != c.principal && !s.over(rec)) {
		return nil, wire.Errorf(wire.NotAuthorized, "the client identifier is another user's")
	}
	had, ends := rec != nil, rec != nil && (in.Clean || s.over(rec))
	if had && rec.HasQueue && !ends {
		// Who has deleted it has ended the session: the client is to subscribe anew.
		if _, err := s.client.Queue(ctx, state.Queue(c.key)); errors.Is(err, core.ErrNoQueue) {
			ends = true
		} else if err != nil {
			return nil, err
		}
	}
	if had && rec.Will != nil && (ends || !rec.Connected && rec.WillAt <= s.now()) {
		// It is due, and was before the client came back. That a full disk keeps it from being
		// published does not keep the client from what waits for it.
		switch err := s.fireWill(ctx, c.key, rec); {
		case reasonOf(err) == wire.QuotaExceeded:
			s.options.Logger.Warn("a will is not published", "frontend", "mqtt", "client", rec.ClientID, "reason", err)
			rec.Will = nil
		case err != nil:
			return nil, err
		}
	}
	if ends {
		if err := s.erase(ctx, c.key, rec); err != nil {
			return nil, err
		}
		rec = nil
	}
	c.record = state.Session{ClientID: c.id, Principal: c.principal, Expiry: s.expiryOf(in), Connected: true, Will: willOf(in.Will)}
	c.stored = c.record.Expiry > 0
	if rec != nil {
		c.record.Subs, c.record.HasQueue = rec.Subs, rec.HasQueue
		if err := c.resumeSent(ctx, rec); err != nil {
			return nil, err
		}
		if !c.stored {
			// It goes on, and ends with this connection: its queue is stored all the same.
			c.stored = true
		}
	}
	c.flights = make(map[uint16]flight)
	c.received = make(map[uint16]bool)
	if !c.stored && c.record.Will == nil && !had {
		return nil, nil
	}
	return rec, c.putRecord()
}

// over tells whether a session has ended already.
func (s *Server) over(rec *state.Session) bool {
	if rec.Connected { // when the node went down
		return s.openedAt+int64(rec.Expiry)*1000 <= s.now()
	}
	return rec.Deadline <= s.now()
}

// hasRecord tells whether something is stored of the session.
func (c *conn) hasRecord() bool { return c.stored || c.record.Will != nil }

// putRecord stores the record of the session, or drops it if there is nothing to
// store.
func (c *conn) putRecord() error {
	tx := c.client.Begin()
	var err error
	if c.hasRecord() {
		err = tx.PutRecord(state.Name(c.key), c.record.Append(nil))
	} else {
		err = tx.DropRecord(state.Name(c.key))
	}
	if err == nil {
		_, err = tx.Commit(context.WithoutCancel(c.ctx))
	}
	return err
}

// resume takes up a session where it was left.
func (c *conn) resume(rec *state.Session) error {
	if err := c.resumeIDs(); err != nil {
		return err
	}
	queue := state.Queue(c.key)
	bindings, err := c.client.Bindings(c.ctx, queue, "", core.MaxQueueBindings)
	stored := err == nil
	if err != nil && !errors.Is(err, core.ErrNoQueue) {
		return err
	}
	var subs []state.Sub
	for i := range bindings {
		sub, err := state.DecodeSub(bindings[i].Filter, bindings[i].Options.Data)
		if err != nil {
			continue // bound by somebody else
		}
		subs = append(subs, sub)
	}
	subs, err = c.keepAllowed(queue, append(subs, rec.Subs...))
	if err != nil {
		return err
	}
	for _, sub := range subs {
		if d, ok := shared(sub.Filter); ok {
			err := c.join(d, sub, true)
			if err != nil && !errors.Is(err, core.ErrNoQueue) {
				return err
			}
			stored = stored || err == nil && sub.QoS == 2 // it has the queue made
			continue
		}
		if err := c.bindLoose(sub); err != nil {
			return err
		}
		c.subs.put(sub)
	}
	if !stored {
		return nil
	}
	if err := c.boundAgain(queue); err != nil {
		return err
	}
	c.startFirm(queue)
	return c.resumeReplays()
}

// keepAllowed ends those of the subscriptions of a session that its user may not have
// any more.
func (c *conn) keepAllowed(queue string, subs []state.Sub) ([]state.Sub, error) {
	kept := subs[:0]
	for _, sub := range subs {
		d, isShared := shared(sub.Filter)
		if !isShared {
			d.filter = sub.Filter
		}
		if c.mayJoin(d) == nil {
			kept = append(kept, sub)
			continue
		}
		c.server.options.Logger.Warn("a subscription is not allowed any more", "frontend", "mqtt", "client", c.id, "filter", sub.Filter)
		if isShared {
			c.server.quit(d, c.key)
		} else if err := c.client.Unbind(c.ctx, sub.Filter, queue); err != nil && !errors.Is(err, core.ErrNoBinding) && !errors.Is(err, core.ErrNoQueue) {
			return nil, err
		}
		c.dropKept(sub.Filter)
	}
	if len(kept) == len(subs) {
		return kept, nil
	}
	return kept, c.putRecord()
}

// resumeIDs reads the packet identifiers of QoS 2 that are half done, and says
// PUBREL again, in order.
func (c *conn) resumeIDs() error {
	err := c.client.Records(c.ctx, state.In(c.key), "", func(name string, _ []byte) bool {
		if id, ok := state.ID(name); ok {
			c.received[id] = false
		}
		return true
	})
	if err != nil {
		return err
	}
	type waiting struct {
		id    uint16
		order uint64
	}
	var out []waiting
	err = c.client.Records(c.ctx, state.Out(c.key), "", func(name string, value []byte) bool {
		if id, ok := state.ID(name); ok && len(value) == 8 {
			out = append(out, waiting{id, binary.BigEndian.Uint64(value)})
		}
		return true
	})
	if err != nil {
		return err
	}
	slices.SortFunc(out, func(a, b waiting) int { return cmp.Compare(a.order, b.order) })
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.beginLocked()
	for _, w := range out {
		c.flights[w.id] = flight{state: flightReleased, qos: 2, stored: true}
		b = wire.AppendAck(b, c.version, wire.PUBREL, w.id, wire.Success)
	}
	c.putLocked(b)
	return nil
}

// resumeSent finds out what has become of messages that were sent with QoS 2 and not
// answered. Those that are there come again with QoS 2. Of those that have gone,
// PUBREL is said: the client may have them, and would take the next message of their
// identifier for a repetition.
func (c *conn) resumeSent(ctx context.Context, rec *state.Session) error {
	if len(rec.Sent) == 0 {
		return nil
	}
	gone := make(map[core.Seq]bool, len(rec.Sent))
	for _, seq := range rec.Sent {
		gone[core.Seq(seq)] = true
	}
	last := core.Seq(slices.Max(rec.Sent))
	var at core.PeekPos
	for over := false; !over; {
		page, next, err := c.client.Peek(ctx, state.Queue(c.key), at, 256)
		if err != nil && !errors.Is(err, core.ErrNoQueue) {
			return err
		}
		over = next == at
		for i := range page {
			gone[page[i].Seq] = false
			over = over || page[i].Seq >= last
		}
		at = next
	}
	c.sent = make(map[core.Seq]struct{})
	tx := c.client.Begin()
	for _, seq := range rec.Sent {
		if seq := core.Seq(seq); !gone[seq] {
			c.sent[seq] = struct{}{}
		} else if !rec.Connected { // else it may have been answered before the node went down
			if err := tx.PutRecord(state.WithID(c.outName, packetID(seq)), sentOrder(seq)); err != nil {
				return err
			}
		}
	}
	c.record.Sent = c.listSent()
	_, err := tx.Commit(ctx)
	return err
}

// maxSentKept bounds what is kept of these, for receive maxima far above the default.
const maxSentKept = 8192

// listSent returns the sequences of what was sent with QoS 2 and not answered, by
// this connection or one before.
func (c *conn) listSent() []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	var list []uint64
	for seq := range c.sent {
		list = append(list, uint64(seq))
	}
	for _, f := range c.flights {
		if f.qos == 2 && f.state <= flightReceived && f.source == c.firm {
			list = append(list, uint64(f.receipt.Ref.Seq))
		}
	}
	slices.Sort(list)
	return list[:min(len(list), maxSentKept)]
}

// keepSent stores what was sent with QoS 2 and not answered, before a subscription
// that it may have come by gets less: it has to come again as it was.
func (c *conn) keepSent() error {
	if !c.stored {
		return nil
	}
	list := c.listSent()
	if len(list) == 0 {
		return nil
	}
	c.record.Sent = list
	return c.putRecord()
}

// leave gives back what the session holds, at its old places, and stores what is
// to come of it.
func (c *conn) leave() {
	c.keepFromOthers()
	if c.owner != nil {
		if err := c.client.ReleaseOwner(c.owner, nil); err != nil {
			c.server.complain("release a session", err)
		}
	}
	if c.entry == nil {
		return
	}
	c.leaveGroups()
	if err := c.closeSession(); err != nil {
		c.server.complain("close a session", err)
	}
	c.server.registry.release(c.entry)
}

// closeSession stores when the session ends and its will is due, and does what is
// due now.
func (c *conn) closeSession() error {
	s, rec := c.server, &c.record
	if !c.hasRecord() {
		return nil
	}
	rec.HasQueue = rec.HasQueue || c.firm != nil
	if c.ended == endDrained {
		return nil // after the next start the session counts as lost
	}
	if d := c.final; d != nil && d.HasExpiry {
		rec.Expiry = min(d.SessionExpiry, uint32(s.options.SessionExpiryMax.Seconds()))
	}
	if c.noWill {
		rec.Will = nil
	}
	now := s.now()
	rec.Connected, rec.Deadline, rec.WillAt, rec.Sent = false, now+int64(rec.Expiry)*1000, 0, c.listSent()
	if rec.Will != nil {
		rec.WillAt = now + int64(min(rec.Will.Delay, rec.Expiry))*1000
	}
	err := s.closeRecord(c.key, rec, c.stored)
	if err != nil && rec.Will != nil {
		// There may be no room for it now. It is tried again, and the session ends after that.
		if c.putRecord() == nil {
			s.timers.add(timer{at: now + timerRetry.Milliseconds(), name: c.key})
		}
	}
	return err
}

// closeRecord stores the record of a session that has lost its connection, and does what is
// due now.
func (s *Server) closeRecord(key string, rec *state.Session, stored bool) error {
	if rec.Expiry == 0 && stored {
		return s.erase(context.Background(), key, rec)
	}
	tx := s.client.Begin()
	will := rec.Will
	if rec.Will != nil && rec.WillAt <= s.now() {
		if err := s.addWill(tx, rec); err != nil {
			return err
		}
		rec.Will = nil
	}
	var err error
	if rec.Expiry == 0 {
		err = tx.DropRecord(state.Name(key))
	} else {
		err = tx.PutRecord(state.Name(key), rec.Append(nil))
	}
	if err == nil {
		_, err = tx.Commit(context.Background())
	}
	if err != nil {
		rec.Will = will
		return err
	}
	if rec.Expiry > 0 {
		s.schedule(rec)
	}
	return nil
}

// addWill publishes the will of a session with tx, unless its user may not do so any more.
func (s *Server) addWill(tx *core.Tx, rec *state.Session) error {
	err := tx.PublishTopicAs(s.clientOf(core.Principal{Name: rec.Principal, ClientID: rec.ClientID}), willPublish(rec))
	if errors.Is(err, core.ErrForbidden) || errors.Is(err, core.ErrRejected) || errors.Is(err, core.ErrInterceptorPanic) {
		s.options.Logger.Warn("a will is not published", "frontend", "mqtt", "client", rec.ClientID, "reason", err)
		return nil
	}
	return err
}

// fireWill publishes the will of a session.
func (s *Server) fireWill(ctx context.Context, key string, rec *state.Session) error {
	tx := s.client.Begin()
	if err := s.addWill(tx, rec); err != nil {
		return err
	}
	left := *rec
	left.Will, left.WillAt = nil, 0
	if err := tx.PutRecord(state.Name(key), left.Append(nil)); err != nil {
		return err
	}
	if _, err := tx.Commit(ctx); err != nil {
		return err
	}
	*rec = left
	return nil
}

// erase ends a session: its will first, then its queue, then all that is stored of
// it.
func (s *Server) erase(ctx context.Context, key string, rec *state.Session) error {
	if rec.Will != nil {
		if err := s.fireWill(ctx, key, rec); err != nil {
			return err
		}
	}
	if err := s.client.Delete(ctx, state.Queue(key)); err != nil && !errors.Is(err, core.ErrNoQueue) {
		return err
	}
	for _, sub := range rec.Subs {
		if d, ok := shared(sub.Filter); ok {
			s.quit(d, key)
		}
	}
	names := []string{state.Name(key)}
	for _, prefix := range []string{state.In(key), state.Out(key), state.Replays(key)} {
		err := s.client.Records(ctx, prefix, "", func(name string, _ []byte) bool {
			names = append(names, name)
			return true
		})
		if err != nil {
			return err
		}
	}
	slices.Reverse(names) // the record last
	for chunk := range slices.Chunk(names, core.MaxTxOps) {
		tx := s.client.Begin()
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
