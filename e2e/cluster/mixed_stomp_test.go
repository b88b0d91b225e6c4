package cluster

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// mixedSTOMP is a client of STOMP in TestProtocolsShareQueues.
type mixedSTOMP struct {
	*mixedTest
	mixedConn
	name  string
	group string // of what it sends on this connection
	peer  *harness.STOMPClient
	conns int
	names int // of subscriptions and transactions
	next  int // number of its next message
	subs  []*mixedSub

	auto bool // a subscription of this connection was in auto mode

	// What a receipt of a later frame confirms, in order.
	unconfirmed []func()
	// What came in auto mode: the broker deletes it before it writes anything else.
	written, writing []*mixedHold
}

// mixedSub is a subscription. One that has ended stays while it has messages.
type mixedSub struct {
	*mixedHolder
	id, queue, mode string
	colour          string // its selector's; empty: it has none
	ended           bool
	browses         time.Time        // since when it looks, and takes nothing; zero: it takes
	open            []*mixedDelivery // that are not acknowledged, in order
}

// mixedDelivery is a MESSAGE.
type mixedDelivery struct {
	*mixedHold
	ack      string
	count    int
	reserved bool // a transaction has an ACK or NACK of it
}

// mixedTx is a transaction.
type mixedTx struct {
	name            string
	keys            []mixedKey
	commit          []func() // before COMMIT is sent
	committed, back []func() // when that is confirmed, or ABORT
}

// Bounds of a mixedSTOMP.
const (
	maxMixedSubs = 3
	// mixedNacks is how often a message may have come that is rejected: those that come
	// back too often wait longer and longer.
	mixedNacks = 3
	// mixedTrail is less than the time in which an ACK may trail behind an UNSUBSCRIBE.
	mixedTrail = 4 * time.Second
)

func (s *mixedSTOMP) open() (err error) {
	s.conns++
	s.group = fmt.Sprint(s.name, ".", s.conns)
	s.mixedConn, s.subs, s.auto, s.unconfirmed, s.written, s.writing = mixedConn{}, nil, false, nil, nil, nil
	s.peer, err = harness.TryDialSTOMP(s.t, s.n.STOMP)
	return err
}

func (s *mixedSTOMP) step(r *rand.Rand) error {
	switch n := r.IntN(100); {
	case n < 25:
		return s.send(r, nil)
	case n < 35:
		return s.transact(r)
	case n < 45 && len(s.subs) < maxMixedSubs:
		return s.subscribe(r)
	case n < 50:
		return s.unsubscribe(r)
	case n < 52:
		return s.leave(r)
	case n < 65:
		time.Sleep(time.Duration(r.IntN(5)) * time.Millisecond)
		return s.sync()
	}
	return s.settle(r, nil)
}

// do sends a frame, and waits for its receipt.
func (s *mixedSTOMP) do(command, body string, pairs ...string) error {
	if err := s.peer.Do(command, body, pairs...); err != nil {
		return fmt.Errorf("%s: %s %q: %w", s.name, command, pairs, err)
	}
	s.confirm()
	return s.take()
}

// confirm books that all that was sent is done.
func (s *mixedSTOMP) confirm() {
	for _, f := range s.unconfirmed {
		f()
	}
	s.book.settled(s.written...)
	s.unconfirmed, s.written, s.writing = nil, s.writing, nil
}

// tell sends a frame, and waits for its receipt or does not. then is called when it
// is confirmed.
func (s *mixedSTOMP) tell(r *rand.Rand, then func(), command, body string, pairs ...string) error {
	s.unconfirmed = append(s.unconfirmed, then)
	if some(r, 50) {
		return s.do(command, body, pairs...)
	}
	return s.peer.Write(harness.EncodeSTOMP(command, body, pairs...))
}

// sync waits until all that was sent is done.
func (s *mixedSTOMP) sync() error {
	s.names++
	name := strconv.Itoa(s.names)
	if err := s.do("BEGIN", "", "transaction", name); err != nil {
		return err
	}
	return s.do("ABORT", "", "transaction", name)
}

// take books the messages that came.
func (s *mixedSTOMP) take() error {
	for _, f := range s.peer.Buffered {
		i := slices.IndexFunc(s.subs, func(sub *mixedSub) bool { return sub.id == f.Headers["subscription"] })
		if i < 0 {
			return fmt.Errorf("%s: %+v came for no subscription", s.name, f)
		}
		sub := s.subs[i]
		a := s.mixedTest.read(sub.queue, f.Body, f.Headers[mixedName], f.Headers[mixedColour])
		a.by, a.id = sub.mixedHolder, f.Headers["message-id"]
		a.count, _ = strconv.Atoi(f.Headers["JMSXDeliveryCount"])
		a.whole = a.whole && (sub.colour == "" || sub.colour == colourOf(a.number))
		if !sub.browses.IsZero() {
			if a.asked = sub.browses; f.Headers["browser"] == "" { // else it is the end
				s.book.shown(a)
			}
			continue
		}
		h := s.book.arrived(a)
		switch {
		case h == nil:
		case sub.auto:
			s.writing = append(s.writing, h)
		default:
			sub.open = append(sub.open, &mixedDelivery{mixedHold: h, ack: f.Headers["ack"], count: a.count})
		}
	}
	s.peer.Buffered = nil
	return nil
}

// send sends a message to a queue, or to several at once.
func (s *mixedSTOMP) send(r *rand.Rand, tx *mixedTx) error {
	s.next++
	var queues, destinations []string
	for _, i := range r.Perm(len(s.to))[:1+r.IntN(10)/9] {
		queues = append(queues, s.to[i])
		destinations = append(destinations, "/queue/"+s.to[i])
	}
	headers := []string{
		"destination", strings.Join(destinations, ","), mixedName, fmt.Sprint(s.group, s.next), mixedColour, colourOf(s.next),
		"priority", strconv.Itoa(r.IntN(10)),
	}
	switch {
	case slices.ContainsFunc(queues, isFIFO) || some(r, 30):
		headers = append(headers, "JMSXGroupID", s.group, "_AMQ_DUPL_ID", fmt.Sprint(s.group, "-", s.next))
	case some(r, 10):
		headers = append(headers, "AMQ_SCHEDULED_DELAY", strconv.Itoa(r.IntN(500)))
	}
	if s.deletes && some(r, 10) {
		queues, destinations = append(queues, mixedDoomed), append(destinations, "/queue/"+mixedDoomed)
		headers[1] = strings.Join(destinations, ",")
		s.uses(s.book, mixedDoomed)
	}
	keys := keysOf(s.group, s.next, queues...)
	s.book.sending(keys...)
	sent := func() { s.book.sent("", keys...) }
	if tx == nil {
		return s.tell(r, sent, "SEND", s.body(s.group, s.next), headers...)
	}
	tx.keys, tx.committed = append(tx.keys, keys...), append(tx.committed, sent)
	return s.peer.Write(harness.EncodeSTOMP("SEND", s.body(s.group, s.next), append(headers, "transaction", tx.name)...))
}

// transact sends, acknowledges and rejects, all or nothing.
func (s *mixedSTOMP) transact(r *rand.Rand) error {
	s.names++
	tx := &mixedTx{name: strconv.Itoa(s.names)}
	err := s.peer.Write(harness.EncodeSTOMP("BEGIN", "", "transaction", tx.name))
	for range r.IntN(5) {
		if err == nil && some(r, 50) {
			err = s.send(r, tx)
		} else if err == nil {
			err = s.settle(r, tx)
		}
	}
	if err != nil {
		return err
	}
	if some(r, 30) {
		s.book.void(tx.keys...)
		s.unconfirmed = append(s.unconfirmed, tx.back...)
		return s.do("ABORT", "", "transaction", tx.name)
	}
	for _, f := range tx.commit {
		f()
	}
	s.unconfirmed = append(s.unconfirmed, tx.committed...)
	return s.do("COMMIT", "", "transaction", tx.name)
}

func (s *mixedSTOMP) subscribe(r *rand.Rand) error {
	queue := oneOf(r, s.from)
	if s.deletes && some(r, 10) {
		queue = mixedDoomed
	}
	mode := oneOf(r, []string{"client", "client-individual", "auto"}[:3-min(s.kills, 1)]) // a kill loses what auto has sent
	prefetch := []string{"prefetch-count", strconv.Itoa(1 + r.IntN(20))}
	switch n := r.IntN(20); {
	case n < 4:
		return s.add(queue, mode, colourOf(n), prefetch...)
	case n == 4:
		return s.add(queue, mode, "", append(prefetch, "activemq.exclusive", "true")...)
	case n == 5:
		return s.add(queue, mode, "", append(prefetch, "activemq.priority", "1")...)
	case n == 6:
		return s.add(queue, browser, "", "browser", "true")
	}
	return s.add(queue, mode, "", prefetch...)
}

// browser is the mode of a mixedSub that takes nothing.
const browser = "browser"

// add subscribes to a queue, or to what has that colour.
func (s *mixedSTOMP) add(queue, mode, colour string, headers ...string) error {
	s.names++
	sub := &mixedSub{id: strconv.Itoa(s.names), queue: queue, mode: mode, colour: colour}
	sub.mixedHolder = &mixedHolder{name: s.group + "/" + sub.id, auto: mode == "auto"}
	if mode == browser {
		mode, sub.browses = "auto", time.Now()
	}
	if colour != "" {
		headers = append(headers, "selector", fmt.Sprintf("%s = '%s'", mixedColour, colour))
	}
	s.subs, s.auto = append(s.subs, sub), s.auto || sub.auto
	s.holds(s.book, queue, sub.mixedHolder)
	return s.do("SUBSCRIBE", "", append(headers, "id", sub.id, "destination", "/queue/"+queue, "ack", mode)...)
}

// stay consumes a queue, with one subscription or one for each colour, and is slow.
func (s *mixedSTOMP) stay(r *rand.Rand, queue string) error {
	err := s.open()
	colours := []string{""}
	if !isFIFO(queue) && some(r, 50) {
		colours = []string{colourOf(0), colourOf(1), colourOf(2)}
	}
	for _, colour := range colours {
		if err == nil {
			err = s.add(queue, "client-individual", colour, "prefetch-count", strconv.Itoa(1+r.IntN(5)))
		}
	}
	for err == nil && !s.done.Load() {
		time.Sleep(time.Duration(r.IntN(10)) * time.Millisecond)
		if err = s.sync(); err == nil {
			err = s.settle(r, nil)
		}
	}
	return err
}

// unsubscribe ends a subscription. What it has may still be acknowledged for a while.
func (s *mixedSTOMP) unsubscribe(r *rand.Rand) error {
	s.subs = slices.DeleteFunc(s.subs, func(sub *mixedSub) bool { return sub.ended && len(sub.open) == 0 })
	if len(s.subs) == 0 {
		return nil
	}
	sub := oneOf(r, s.subs)
	if sub.ended {
		return nil
	}
	sub.ended = true
	s.book.ended(time.Now().Add(mixedTrail), sub.mixedHolder)
	return s.do("UNSUBSCRIBE", "", "id", sub.id)
}

// settle acknowledges a message, or rejects it, or all up to it.
func (s *mixedSTOMP) settle(r *rand.Rand, tx *mixedTx) error {
	if len(s.subs) == 0 {
		return nil
	}
	sub := oneOf(r, s.subs)
	if len(sub.open) == 0 {
		return nil
	}
	last := r.IntN(len(sub.open))
	if sub.open[last].reserved {
		return nil
	}
	var covered []*mixedDelivery
	var holds []*mixedHold
	often := false
	for i, d := range sub.open {
		if i == last || i < last && sub.mode == "client" && !d.reserved {
			covered, holds = append(covered, d), append(holds, d.mixedHold)
			often = often || d.count > mixedNacks
		}
	}
	headers := []string{"id", sub.open[last].ack}
	command, begin, done := "ACK", func() { s.book.settling(holds...) }, func() { s.book.settled(holds...) }
	switch n := r.IntN(20); {
	case often || n > 4:
	case n == 0:
		command, headers = "NACK", append(headers, "requeue", "false")
		begin, done = func() { s.book.rejecting(holds...) }, func() { s.book.rejected(holds...) }
	default:
		command = "NACK"
		begin, done = func() { s.book.letGo(holds...) }, func() { s.book.failed(holds...) }
	}
	if sub.ended && command == "NACK" {
		done = func() {} // it may have come too late
	}
	drop := func() {
		sub.open = slices.DeleteFunc(sub.open, func(d *mixedDelivery) bool { return slices.Contains(covered, d) })
	}
	if tx == nil {
		drop()
		begin()
		return s.tell(r, done, command, "", headers...)
	}
	reserve := func(yes bool) {
		for _, d := range covered {
			d.reserved = yes
		}
	}
	reserve(true)
	tx.commit, tx.committed = append(tx.commit, drop, begin), append(tx.committed, done)
	tx.back = append(tx.back, func() { reserve(false) })
	return s.peer.Write(harness.EncodeSTOMP(command, "", append(headers, "transaction", tx.name)...))
}

// again reads up to the ERROR that says that a queue has gone.
func (s *mixedSTOMP) again(err error) error {
	refused := new(harness.STOMPError)
	for harness.IsDisconnect(err) {
		f, e := s.peer.Read()
		if e == nil {
			s.peer.Buffered = append(s.peer.Buffered, f)
		} else if err = e; !errors.As(err, &refused) {
			return fmt.Errorf("%s: no ERROR before the end: %w", s.name, err)
		}
	}
	if !errors.As(err, &refused) || refused.Message != "Queue was deleted" && refused.Message != "not_found" {
		return err
	}
	err = s.take()
	s.ended(s.book)
	return errors.Join(err, s.peer.Conn.Close(), s.open())
}

// leave ends the connection, and begins another.
func (s *mixedSTOMP) leave(r *rand.Rand) error {
	if err := s.close(r); err != nil {
		return err
	}
	return s.open()
}

// close says DISCONNECT, or, if nothing can get lost by that, nothing.
func (s *mixedSTOMP) close(r *rand.Rand) error {
	s.ended(s.book)
	if !s.auto && some(r, 50) {
		if some(r, 50) {
			_ = s.peer.Conn.(*net.TCPConn).SetLinger(0) // a RST instead of a FIN
		}
		return s.peer.Conn.Close()
	}
	if err := s.do("DISCONNECT", ""); err != nil {
		return err
	}
	for {
		f, err := s.peer.Read()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return fmt.Errorf("%s: after DISCONNECT: %w", s.name, err)
		}
		s.peer.Buffered = append(s.peer.Buffered, f)
	}
	err := s.take()
	s.confirm()
	s.confirm()
	return errors.Join(err, s.peer.Conn.Close())
}
