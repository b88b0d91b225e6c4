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

// mixedSTOMP is a STOMP client in the mixed-protocol workload.
type mixedSTOMP struct {
	*mixedTest
	mixedConn
	name   string
	group  string // message group for sends on this connection
	client *harness.STOMPClient
	conns  int
	lastID int // counter for subscription and transaction IDs
	next   int // number of the next message to send
	subs   []*mixedSub

	auto bool // whether any subscription on this connection has used auto-ack

	// unconfirmed holds callbacks to run, in order, when the next RECEIPT arrives.
	unconfirmed []func()
	// written and writing hold auto-ack deliveries that the broker may not have deleted yet.
	//
	// The broker deletes an auto-ack message after writing it to the socket, and before its next write to that socket.
	// A frame from a later write therefore proves the deletion. The first RECEIPT after the message is not enough,
	// because the broker may have sent both frames in the same write.
	//
	// The client therefore waits for two RECEIPTs:
	//   - A new delivery is added to s.writing.
	//   - The first RECEIPT moves it to s.written.
	//   - The second RECEIPT proves that it was deleted.
	written, writing []*mixedLease
}

// mixedSub is a STOMP subscription. After UNSUBSCRIBE, the client keeps the mixedSub while any of the subscription's
// messages are unacknowledged.
type mixedSub struct {
	*mixedHolder
	id, queue, mode string
	color           string // the subscription selects messages with this "color" attribute; empty for all
	ended           bool
	browseStart     time.Time        // when browsing started; zero unless the subscription is a queue browser
	unacked         []*mixedDelivery // in delivery order
}

// mixedDelivery is a received MESSAGE frame.
type mixedDelivery struct {
	*mixedLease
	ack      string
	count    int
	reserved bool // an open transaction contains an ACK or NACK for this delivery
}

// mixedTx tracks an open STOMP transaction.
type mixedTx struct {
	name               string
	keys               []mixedKey
	commit             []func() // callbacks to run before sending COMMIT
	committed, aborted []func() // callbacks to run when the broker confirms the COMMIT or the ABORT
}

// Limits for mixedSTOMP.
const (
	maxMixedSubs = 3
	// maxMixedNacks is the delivery count above which the client stops NACKing a message. Each NACK increases the
	// redelivery delay, so more NACKs would slow down the test.
	maxMixedNacks = 3
	// mixedAckGrace is how long after UNSUBSCRIBE the test expects the broker to accept ACKs for that subscription. The
	// broker actually accepts them for longer, which leaves a safety margin.
	mixedAckGrace = 4 * time.Second
)

func (s *mixedSTOMP) open() (err error) {
	s.conns++
	s.group = fmt.Sprint(s.name, ".", s.conns)
	s.mixedConn, s.subs, s.auto, s.unconfirmed, s.written, s.writing = mixedConn{}, nil, false, nil, nil, nil
	s.client, err = harness.TryDialSTOMP(s.t, s.n.STOMP)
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
		return s.reconnect(r)
	case n < 65:
		time.Sleep(time.Duration(r.IntN(5)) * time.Millisecond)
		return s.sync()
	}
	return s.settle(r, nil)
}

// do sends a frame and waits for the broker's RECEIPT frame.
func (s *mixedSTOMP) do(command, body string, pairs ...string) error {
	if err := s.client.Do(command, body, pairs...); err != nil {
		return fmt.Errorf("%s: %s %q: %w", s.name, command, pairs, err)
	}
	s.confirm()
	return s.recordDeliveries()
}

// confirm records that the broker has processed all frames sent so far.
func (s *mixedSTOMP) confirm() {
	for _, f := range s.unconfirmed {
		f()
	}
	s.checker.settled(s.written...)
	s.unconfirmed, s.written, s.writing = nil, s.writing, nil
}

// sendFrame sends a frame and, half of the time, requests a receipt for it.
//
// The onConfirm callback runs when the next RECEIPT arrives. That may be the RECEIPT for a later frame, because a
// RECEIPT also confirms all earlier frames.
func (s *mixedSTOMP) sendFrame(r *rand.Rand, onConfirm func(), command, body string, pairs ...string) error {
	s.unconfirmed = append(s.unconfirmed, onConfirm)
	if chance(r, 50) {
		return s.do(command, body, pairs...)
	}
	return s.client.Write(harness.EncodeSTOMP(command, body, pairs...))
}

// sync waits until the broker has processed all frames sent so far.
func (s *mixedSTOMP) sync() error {
	s.lastID++
	name := strconv.Itoa(s.lastID)
	if err := s.do("BEGIN", "", "transaction", name); err != nil {
		return err
	}
	return s.do("ABORT", "", "transaction", name)
}

// recordDeliveries passes buffered messages to the checker.
func (s *mixedSTOMP) recordDeliveries() error {
	for _, f := range s.client.Buffered {
		i := slices.IndexFunc(s.subs, func(sub *mixedSub) bool { return sub.id == f.Headers["subscription"] })
		if i < 0 {
			return fmt.Errorf("%s: %+v matches no subscription", s.name, f)
		}
		sub := s.subs[i]
		a := s.mixedTest.parseMessage(sub.queue, f.Body, f.Headers[mixedName], f.Headers[mixedColor])
		a.holder, a.id = sub.mixedHolder, f.Headers["message-id"]
		a.count, _ = strconv.Atoi(f.Headers["JMSXDeliveryCount"])
		a.intact = a.intact && (sub.color == "" || sub.color == colorOf(a.number))
		if !sub.browseStart.IsZero() {
			// The broker ends a browse with a marker frame that has a "browser" header. The marker is not a real
			// message, so do not pass it to the checker.
			a.requestedAt = sub.browseStart
			if f.Headers["browser"] == "" {
				s.checker.browsed(a)
			}
			continue
		}
		h := s.checker.arrived(a)
		switch {
		case h == nil:
		case sub.auto:
			s.writing = append(s.writing, h)
		default:
			sub.unacked = append(sub.unacked, &mixedDelivery{mixedLease: h, ack: f.Headers["ack"], count: a.count})
		}
	}
	s.client.Buffered = nil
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
		"destination", strings.Join(destinations, ","), mixedName, fmt.Sprint(s.group, s.next), mixedColor, colorOf(s.next),
		"priority", strconv.Itoa(r.IntN(10)),
	}
	switch {
	case slices.ContainsFunc(queues, isFIFO):
		headers = append(headers, "JMSXGroupID", s.group, "_AMQ_DUPL_ID", fmt.Sprint(s.group, "-", s.next))
	case chance(r, 30):
		headers = append(headers, "JMSXGroupID", s.group)
	case chance(r, 10):
		headers = append(headers, "AMQ_SCHEDULED_DELAY", strconv.Itoa(r.IntN(500)))
	}
	if s.deletes && chance(r, 10) {
		queues, destinations = append(queues, mixedTransient), append(destinations, "/queue/"+mixedTransient)
		headers[1] = strings.Join(destinations, ",")
		s.uses(s.checker, mixedTransient)
	}
	keys := keysOf(s.group, s.next, queues...)
	s.checker.sending(keys...)
	sent := func() { s.checker.sent("", keys...) }
	if tx == nil {
		return s.sendFrame(r, sent, "SEND", s.body(s.group, s.next), headers...)
	}
	tx.keys, tx.committed = append(tx.keys, keys...), append(tx.committed, sent)
	return s.client.Write(harness.EncodeSTOMP("SEND", s.body(s.group, s.next), append(headers, "transaction", tx.name)...))
}

// transact runs random sends, ACKs and NACKs in a transaction, then commits or aborts it.
func (s *mixedSTOMP) transact(r *rand.Rand) error {
	s.lastID++
	tx := &mixedTx{name: strconv.Itoa(s.lastID)}
	err := s.client.Write(harness.EncodeSTOMP("BEGIN", "", "transaction", tx.name))
	for range r.IntN(5) {
		if err == nil && chance(r, 50) {
			err = s.send(r, tx)
		} else if err == nil {
			err = s.settle(r, tx)
		}
	}
	if err != nil {
		return err
	}
	if chance(r, 30) {
		s.checker.aborting(tx.keys...)
		s.unconfirmed = append(s.unconfirmed, tx.aborted...)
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
	if s.deletes && chance(r, 10) {
		queue = mixedTransient
	}
	// Pick a random ack mode. If the test kills the broker (s.kills > 0), leave out "auto", because auto-ack can lose
	// messages in a crash.
	mode := oneOf(r, []string{"client", "client-individual", "auto"}[:3-min(s.kills, 1)])
	prefetch := []string{"prefetch-count", strconv.Itoa(1 + r.IntN(20))}
	switch n := r.IntN(20); {
	case n < 4:
		return s.addSubscription(queue, mode, colorOf(n), prefetch...)
	case n == 4:
		return s.addSubscription(queue, mode, "", append(prefetch, "activemq.exclusive", "true")...)
	case n == 5:
		return s.addSubscription(queue, mode, "", append(prefetch, "activemq.priority", "1")...)
	case n == 6:
		return s.addSubscription(queue, browser, "", "browser", "true")
	}
	return s.addSubscription(queue, mode, "", prefetch...)
}

// browser is the value of mixedSub.mode for a subscription that reads messages without consuming them.
const browser = "browser"

// addSubscription subscribes to a queue, with a selector if color is not empty.
func (s *mixedSTOMP) addSubscription(queue, mode, color string, headers ...string) error {
	s.lastID++
	sub := &mixedSub{id: strconv.Itoa(s.lastID), queue: queue, mode: mode, color: color}
	sub.mixedHolder = &mixedHolder{name: s.group + "/" + sub.id, auto: mode == "auto"}
	if mode == browser {
		mode, sub.browseStart = "auto", time.Now()
	}
	if color != "" {
		headers = append(headers, "selector", fmt.Sprintf("%s = '%s'", mixedColor, color))
	}
	s.subs, s.auto = append(s.subs, sub), s.auto || sub.auto
	s.addHolder(s.checker, queue, sub.mixedHolder)
	return s.do("SUBSCRIBE", "", append(headers, "id", sub.id, "destination", "/queue/"+queue, "ack", mode)...)
}

// consume slowly consumes a queue until the test is done. It uses either one plain subscription, or three subscriptions
// whose selectors each match one value of the "color" attribute.
func (s *mixedSTOMP) consume(r *rand.Rand, queue string) error {
	err := s.open()
	selectors := []string{""}
	if !isFIFO(queue) && chance(r, 50) {
		// Divide the messages by sender. A message would wait forever if its group's consumer did not select it.
		selectors = []string{mixedName + " LIKE 'sqs%'", mixedName + " LIKE 'stomp%'", mixedName + " NOT LIKE 's%'"}
	}
	for _, selector := range selectors {
		if err == nil {
			err = s.addSubscription(queue, "client-individual", "", "selector", selector, "prefetch-count", strconv.Itoa(1+r.IntN(5)))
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

// unsubscribe ends a random subscription. For a short time afterward, the broker still accepts ACKs for the messages
// that the subscription received.
func (s *mixedSTOMP) unsubscribe(r *rand.Rand) error {
	s.subs = slices.DeleteFunc(s.subs, func(sub *mixedSub) bool { return sub.ended && len(sub.unacked) == 0 })
	if len(s.subs) == 0 {
		return nil
	}
	sub := oneOf(r, s.subs)
	if sub.ended {
		return nil
	}
	sub.ended = true
	s.checker.ended(time.Now().Add(mixedAckGrace), sub.mixedHolder)
	return s.do("UNSUBSCRIBE", "", "id", sub.id)
}

// settle sends ACK or NACK for a random delivery. With ack mode "client", the frame also applies to all earlier
// deliveries on the subscription.
func (s *mixedSTOMP) settle(r *rand.Rand, tx *mixedTx) error {
	if len(s.subs) == 0 {
		return nil
	}
	sub := oneOf(r, s.subs)
	if len(sub.unacked) == 0 {
		return nil
	}
	last := r.IntN(len(sub.unacked))
	if sub.unacked[last].reserved {
		return nil
	}
	var covered []*mixedDelivery
	var leases []*mixedLease
	overLimit := false
	for i, d := range sub.unacked {
		if i == last || i < last && sub.mode == "client" && !d.reserved {
			covered, leases = append(covered, d), append(leases, d.mixedLease)
			overLimit = overLimit || d.count > maxMixedNacks
		}
	}
	if tx != nil && s.checker.anyRecalled(leases) {
		return nil // the commit would fail
	}
	headers := []string{"id", sub.unacked[last].ack}
	command, begin, done := "ACK", func() { s.checker.settling(leases...) }, func() { s.checker.settled(leases...) }
	switch n := r.IntN(20); {
	case overLimit || n > 4:
	case n == 0:
		command, headers = "NACK", append(headers, "requeue", "false")
		begin, done = func() { s.checker.rejecting(leases...) }, func() { s.checker.rejected(leases...) }
	default:
		command = "NACK"
		begin, done = func() { s.checker.releasing(leases...) }, func() { s.checker.failed(leases...) }
	}
	if sub.ended && command == "NACK" {
		// The subscription has ended, and the broker ignores a NACK that arrives too long after UNSUBSCRIBE. This NACK
		// may have no effect, so do not count it as a failed delivery.
		done = func() {}
	}
	drop := func() {
		sub.unacked = slices.DeleteFunc(sub.unacked, func(d *mixedDelivery) bool { return slices.Contains(covered, d) })
	}
	if tx == nil {
		drop()
		begin()
		return s.sendFrame(r, done, command, "", headers...)
	}
	reserve := func(yes bool) {
		for _, d := range covered {
			d.reserved = yes
		}
	}
	reserve(true)
	tx.commit, tx.committed = append(tx.commit, drop, begin), append(tx.committed, done)
	tx.aborted = append(tx.aborted, func() { reserve(false) })
	return s.client.Write(harness.EncodeSTOMP(command, "", append(headers, "transaction", tx.name)...))
}

// handleQueueDeleted recovers after another client deleted a queue that this client was using. The broker sends an
// ERROR frame in that case, so handleQueueDeleted reads until that frame arrives and then reconnects.
func (s *mixedSTOMP) handleQueueDeleted(err error) error {
	rejected := new(harness.STOMPError)
	for harness.IsDisconnect(err) {
		f, e := s.client.Read()
		if e == nil {
			s.client.Buffered = append(s.client.Buffered, f)
		} else if err = e; !errors.As(err, &rejected) {
			return fmt.Errorf("%s: connection closed without ERROR: %w", s.name, err)
		}
	}
	if !errors.As(err, &rejected) || rejected.Message != "Queue was deleted" && rejected.Message != "not_found" {
		return err
	}
	err = s.recordDeliveries()
	s.ended(s.checker)
	return errors.Join(err, s.client.Conn.Close(), s.open())
}

// reconnect closes the connection and opens a new one.
func (s *mixedSTOMP) reconnect(r *rand.Rand) error {
	if err := s.close(r); err != nil {
		return err
	}
	return s.open()
}

// close closes the connection, sometimes abruptly without a DISCONNECT frame.
//
// If any subscription on the connection has used auto-ack, close always sends DISCONNECT. The broker deletes auto-ack
// messages as it sends them, so an abrupt close would lose the messages that the client has not read yet.
func (s *mixedSTOMP) close(r *rand.Rand) error {
	s.ended(s.checker)
	if !s.auto && chance(r, 50) {
		if chance(r, 50) {
			_ = s.client.Conn.(*net.TCPConn).SetLinger(0) // Make Close send a TCP RST instead of a FIN.
		}
		return s.client.Conn.Close()
	}
	if err := s.do("DISCONNECT", ""); err != nil {
		return err
	}
	for {
		f, err := s.client.Read()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return fmt.Errorf("%s: after DISCONNECT: %w", s.name, err)
		}
		s.client.Buffered = append(s.client.Buffered, f)
	}
	err := s.recordDeliveries()
	s.confirm()
	s.confirm()
	return errors.Join(err, s.client.Conn.Close())
}
