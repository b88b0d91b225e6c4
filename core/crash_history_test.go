package core_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// history records the operations that the crash test has requested. The engine must not write anything that these
// operations do not explain.
//
// The tap type intercepts each Change and checks it against the history, concurrently with the test's operations.
type history struct {
	mu           sync.Mutex
	messages     map[core.MessageID]*sentMessage // indexed by every ID the message has had
	order        []*sentMessage
	endRequested map[string]bool // queues for which a purge or delete was requested
	txs          map[int]*txPlan
	sessions     map[core.Ref]bool // messages delivered to sessions

	publishes  map[core.MessageID]*topicMessage // messages published to topics
	unreliable map[core.MessageID]bool
	shared     int // number of publishes whose body is shared between queues
}

// sentMessage tracks a message sent by the driver.
type sentMessage struct {
	msg    core.Message
	ids    []core.MessageID // new IDs assigned by move tasks
	sentAt int64            // send time in milliseconds
	queue  string           // original destination
	tx     int              // transaction number, or 0 for none
	dropOK bool             // a delete was requested
	// lost means that the message must not appear in storage from now on. The message was rejected, dropped as a
	// duplicate, deleted, or lost in a crash.
	lost    bool
	deleted core.Ref // where the message was stored when its delete was acknowledged

	at          core.Ref     // where the message was stored when it was last delivered
	minReceives uint32       // highest receive count seen since the message arrived in its current queue
	leases      []*heldLease // deliveries, oldest first
	superseded  bool         // the message may have been redelivered without the driver seeing it
	selected    bool         // a task may remove the message at any time, so it counts as superseded from now on

	// sessionRun records when a session last received the message, as the number of the engine run. The first run is 1,
	// and each restart begins a new run. sessionRun is 0 if no session has received the message since it entered its
	// current queue.
	sessionRun int

	acknowledgedAs core.Seq // the sequence number that the entry of its acknowledgement names, or 0
}

// heldLease is the driver's record of one delivery.
type heldLease struct {
	sentMessage *sentMessage
	queue       string
	receipt     core.Receipt
	handle      string
	deadline    int64 // when the visibility timeout ends, in milliseconds; unused if a session holds the lease
	owner       *core.Owner
	batch       *received // the Receive call that returned this delivery
	at          int64     // the latest time at which the delivery can have happened, in milliseconds
	ended       bool      // the lease is known to be over, for example after a settlement or a crash
	pending     bool      // a settlement has been requested but has not completed
}

// txPlan lists the operations that a transaction must commit atomically.
type txPlan struct {
	sends   []core.MessageID
	deletes []core.Ref
}

func newHistory() *history {
	return &history{
		messages: map[core.MessageID]*sentMessage{}, endRequested: map[string]bool{}, txs: map[int]*txPlan{}, sessions: map[core.Ref]bool{},
		publishes: map[core.MessageID]*topicMessage{}, unreliable: map[core.MessageID]bool{},
	}
}

// message returns the message with the given ID, or nil if the driver did not send it.
func (b *history) message(id core.MessageID) *sentMessage {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.messages[id]
}

// add records messages that are about to be sent.
func (b *history) add(at int64, ps ...*sentMessage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range ps {
		p.sentAt = at
		b.messages[p.msg.ID] = p
		b.order = append(b.order, p)
	}
}

// toSession records that the message was delivered to a session.
func (b *history) toSession(r core.Ref) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sessions[r] = true
}

// wasInSession reports whether the message was ever delivered to a session.
func (b *history) wasInSession(r core.Ref) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.sessions[r]
}

func (b *history) mayDrop(p *sentMessage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p.dropOK = true
}

func (b *history) mayEnd(queue string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.endRequested[queue] = true
}

// justify checks c against the operations that the test requested. Every message that c stores must have been sent, and
// every deletion must have a valid reason.
func (b *history) justify(c *change.Change, before *ledger) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	moved := map[*sentMessage]*change.Edit{}
	tasks, err := movesOf(c)
	if err != nil {
		return err
	}
	for i := range c.Edits {
		e := &c.Edits[i]
		var err error
		switch e.Kind {
		case change.EditPutMessage:
			err = b.justifyPut(c, i, before, moved, tasks)
		case change.EditDropMessage:
			err = b.justifyDrop(c, i, before, moved)
		case change.EditDropQueue:
			if s := before.queue(e.QID); s.record != nil && !b.endRequested[s.name] {
				err = errors.New("queue dropped without a purge or delete request")
			}
		}
		if err != nil {
			return fmt.Errorf("edit %d of kind %d on %v: %w", i, e.Kind, e.Ref, err)
		}
	}
	for _, m := range tasks {
		if err := m.checkCount(before); err != nil {
			return err
		}
	}
	return nil
}

func (b *history) justifyPut(c *change.Change, i int, before *ledger, moved map[*sentMessage]*change.Edit, tasks map[core.QID]*sourceMoves) error {
	e := &c.Edits[i]
	s, err := core.DecodeRecord(bytes.Clone(e.Value))
	if err != nil {
		return err
	}
	if len(s.Topic) > 0 {
		return b.justifyCopy(&s, c.Edits[:i], before)
	}
	p := b.messages[s.ID]
	isNew := p == nil
	if isNew {
		p = b.byBody(&s)
	}
	if p == nil || p.lost || isNew && moved[p] == nil {
		return fmt.Errorf("message %v was stored although no send or move explains it (known to the test: %t)", s.ID, p != nil)
	}
	if err := p.sameAs(&s); err != nil {
		return err
	}
	from := moved[p]
	delete(moved, p) // a moved message may be stored only once
	if isNew {
		return b.justifyMoved(p, &s, e, from, before, tasks)
	}
	if from == nil {
		if name := before.queue(e.QID).name; name != "" && name != p.queue {
			return fmt.Errorf("message was sent to %s but stored in %s", p.queue, name)
		}
		return nil
	}
	source, target := before.queue(from.QID), before.queue(e.QID)
	switch {
	case target.name != "" && source.cfg.Redelivery.DeadLetterQueue != target.name:
		return fmt.Errorf("message moved from %s to %s, but the source's dead-letter queue is %q", source.name, target.name, source.cfg.Redelivery.DeadLetterQueue)
	case !sameMessage(source.bodies[from.Ref].whole, e.Value):
		return errors.New("dead-lettering changed the message")
	case s.DeadLetter.Source != source.name || s.DeadLetter.Reason == core.DeadLetterNone || s.DeadLetter.FirstAt == 0:
		return fmt.Errorf("wrong dead-letter metadata %+v", s.DeadLetter)
	case s.PriorReceives < source.states[from.Ref].Receives && s.DeadLetter.Reason != core.DeadLetterExpired:
		// PriorReceives must normally include every receive that the delivery record counts. Expired messages are
		// exempt from this check. The receive that found the message expired is counted in the delivery record, but not
		// in PriorReceives.
		return fmt.Errorf("dead-lettered after %d receives, but PriorReceives is %d", source.states[from.Ref].Receives, s.PriorReceives)
	}
	return nil
}

func (b *history) justifyDrop(c *change.Change, i int, before *ledger, moved map[*sentMessage]*change.Edit) error {
	e := &c.Edits[i]
	s := before.queue(e.QID)
	m := s.bodies[e.Ref]
	if m == nil || s.record == nil {
		// There is nothing to check here. If the queue was deleted or purged, that justifies removing the message. If
		// the message does not exist, ledger.apply reports the error.
		return nil
	}
	if m.copy {
		return b.justifyLoss(m, c, i, s)
	}
	for j := i + 1; j < len(c.Edits); j++ {
		if c.Edits[j].Kind != change.EditPutMessage {
			continue
		}
		to, err := core.DecodeRecord(bytes.Clone(c.Edits[j].Value))
		if p := b.messages[m.id]; err == nil && (to.ID == m.id || b.messages[to.ID] == nil && b.byBody(&to) == p) {
			moved[p] = e
			return nil
		}
	}
	keep := s.cfg.Retention.Milliseconds()
	switch {
	case b.messages[m.id].dropOK:
	case m.expires != 0 && m.expires <= c.Time:
	case keep > 0 && m.at+keep <= c.Time:
	case s.cfg.Overflow == settings.OverflowDropOldest && (s.cfg.MaxMessages > 0 || s.cfg.MaxBytes > 0):
	default:
		return fmt.Errorf("message %v was removed, but no client request, expiry or queue limit explains the removal", m.id)
	}
	return nil
}

// checkAtomic checks that each transaction is entirely contained in one Change.
func (b *history) checkAtomic(c *change.Change, after *ledger) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	count := map[int]int{}
	for i := range c.Edits {
		if c.Edits[i].Kind != change.EditPutMessage {
			continue
		}
		s, err := core.DecodeRecord(bytes.Clone(c.Edits[i].Value))
		if err != nil {
			return err
		}
		if p := b.messages[s.ID]; p != nil && p.tx != 0 && slices.Contains(b.txs[p.tx].sends, s.ID) && s.DeadLetter.Reason == core.DeadLetterNone {
			count[p.tx]++
		}
	}
	for tx, n := range count {
		plan := b.txs[tx]
		if n != len(plan.sends) {
			return fmt.Errorf("transaction %d stores %d of its %d sends", tx, n, len(plan.sends))
		}
		for _, r := range plan.deletes {
			if after.queue(r.QID).bodies[r] != nil {
				return fmt.Errorf("transaction %d did not delete %v", tx, r)
			}
		}
	}
	return nil
}

// sameAs returns an error if s differs from the sent message.
func (p *sentMessage) sameAs(s *core.Stored) error {
	m := &p.msg
	i, bad := 0, false
	for _, a := range sentAttributes(s) {
		bad = bad || i >= len(m.Attributes) || a.Kind != m.Attributes[i].Kind || a.Name != m.Attributes[i].Name ||
			a.Type != m.Attributes[i].Type || !bytes.Equal(a.Value, m.Attributes[i].Value)
		i++
	}
	// A message without a group that moves to a FIFO queue gets a group and a deduplication ID.
	sameGroup := string(s.Group) == m.Group || m.Group == "" && len(s.DedupID) > 0
	if bad || i != len(m.Attributes) || !bytes.Equal(s.Body, m.Body) || !sameGroup || s.Priority != m.Priority.Level() ||
		s.Origin != m.Origin || string(s.ContentType) != m.ContentType {
		return fmt.Errorf("message %v differs from the one sent", s.ID)
	}
	return nil
}

// newest returns the message's last delivery, or nil if there is none.
func (p *sentMessage) newest() *heldLease {
	if len(p.leases) == 0 {
		return nil
	}
	return p.leases[len(p.leases)-1]
}
