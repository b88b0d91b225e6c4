package bridge

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

const (
	// maxOlderValues covers a write per second between two of Mosquitto's saves, which are 30 minutes apart by default.
	maxOlderValues = 2048
	// maxRecentValues balances the size of the record that each write replaces against how often the large one is replaced.
	maxRecentValues = 64
	olderSuffix     = "/older"
	// clearedHistoryAge is how long a history outlasts its topic's retained message.
	clearedHistoryAge    = 24 * time.Hour
	historyPruneInterval = time.Hour
)

// retainedHistory lists the retained values that a two-way topic has had, so that a remote that returns to one of them after a crash
// does not undo this site's latest write. It is stored in two records. The zero value is an empty history.
type retainedHistory struct {
	latestChange
	recent, older []uint32 // the low bits of the payloads' hashes, oldest first
}

// latestChange describes the latest value or clear that has crossed, or that the link is about to send.
type latestChange struct {
	StoredAt  int64 // of the history, in Unix milliseconds
	ExpiresAt int64 // of this site's value in Unix milliseconds, or 0
	Local     bool  // this site made the change
}

func (h *retainedHistory) contains(hash uint64) bool {
	return slices.Contains(h.recent, uint32(hash)) || slices.Contains(h.older, uint32(hash))
}

// decode reads one of the history's records.
func (h *retainedHistory) decode(name string, b []byte) error {
	values := &h.older
	if !strings.HasSuffix(name, olderSuffix) {
		n, err := binary.Decode(b, binary.BigEndian, &h.latestChange)
		if err != nil {
			return errors.New("the history of a retained message is damaged")
		}
		values = &h.recent
		b = b[n:]
	}
	*values = make([]uint32, len(b)/4)
	_, err := binary.Decode(b, binary.BigEndian, *values)
	return err
}

// add adds a change and the hashes of payloads, ignoring those that are 0. It makes tx store the history under a name, unless
// that can wait.
func (h *retainedHistory) add(tx *core.Tx, name string, change latestChange, hashes ...uint64) error {
	known := len(h.recent)
	for _, hash := range hashes {
		if hash != 0 && !slices.Contains(h.recent, uint32(hash)) {
			h.recent = append(h.recent, uint32(hash))
		}
	}
	sameChange := change.Local == h.Local && change.ExpiresAt == h.ExpiresAt
	fresh := change.StoredAt-h.StoredAt < historyPruneInterval.Milliseconds()
	empty := len(h.recent)+len(h.older) == 0
	if empty || len(h.recent) == known && sameChange && fresh {
		return nil
	}
	h.latestChange = change
	if len(h.recent) >= maxRecentValues {
		h.older = append(h.older, h.recent...)
		h.older = h.older[max(len(h.older)-maxOlderValues, 0):]
		h.recent = nil
		older, _ := binary.Append(nil, binary.BigEndian, h.older) // these types have a fixed size
		if err := tx.PutRecord(name+olderSuffix, older); err != nil {
			return err
		}
	}
	b, _ := binary.Append(nil, binary.BigEndian, h.latestChange)
	b, _ = binary.Append(b, binary.BigEndian, h.recent)
	return tx.PutRecord(name, b)
}

// rolledBack reports whether a replayed message is an earlier value of a topic that this site was the last to change.
func (t retainedState) rolledBack(m *driver.Incoming, hash uint64, now int64) bool {
	h := t.history
	replayed := m.Replayed && m.ParkedAt == 0 && len(m.Message.Body) > 0
	if !replayed || h == nil || !h.Local || !h.contains(hash) {
		return false
	}
	if t.local == nil { // it was cleared here, unless it has expired
		return !expired(h.ExpiresAt, now)
	}
	return t.local.forwarded && t.local.hash != hash
}

// twoWay reports whether links move a topic in both directions.
func (s *session) twoWay(topics topicPair) bool {
	return s.receives(topics) && s.forwarder(topics, nil) != nil
}

func (a *agreements) historyPrefix() string { return a.session.recordName("history/") }

func (a *agreements) historyName(topics topicPair) string { return a.historyPrefix() + topics.key() }

func (a *agreements) readHistory(ctx context.Context, topics topicPair) (*retainedHistory, error) {
	h := new(retainedHistory)
	var damage error
	err := a.session.client.Records(ctx, a.historyName(topics), "", func(name string, value []byte) bool {
		damage = h.decode(name, value)
		return damage == nil
	})
	return h, errors.Join(err, damage)
}

// recordSending adds the retained messages that a link is about to send to their histories. It must finish first, because
// the remote can get a message without confirming it, and this broker can then restart.
func (a *agreements) recordSending(ctx context.Context, batch []*driver.Outgoing) error {
	var sent []*driver.Outgoing
	var pairs []topicPair
	for _, m := range batch {
		if topics := (topicPair{string(m.Topic), m.To}); m.Retain() && !m.Superseded && a.session.twoWay(topics) {
			sent = append(sent, m)
			pairs = append(pairs, topics)
		}
	}
	if sent == nil {
		return nil
	}
	a.writing.Lock()
	defer a.writing.Unlock()
	states, err := a.read(ctx, pairs)
	if err != nil {
		return err
	}
	tx := a.session.client.Begin()
	for i, m := range sent {
		state := states[pairs[i]]
		change := latestChange{StoredAt: a.session.broker.Now(), ExpiresAt: m.ExpiresAt, Local: true}
		var hash uint64
		if len(m.Body) > 0 {
			hash = xxh3.Hash(m.Body)
		}
		if err := state.history.add(tx, a.historyName(pairs[i]), change, state.agreedHash(), hash); err != nil {
			tx.Rollback()
			return err
		}
	}
	_, err = tx.Commit(ctx)
	return err
}

// pruneHistories removes the old histories of the topics that have no agreement.
func (a *agreements) pruneHistories(ctx context.Context) (err error) {
	for after := a.historyPrefix(); after != "" && err == nil; {
		after, err = a.pruneHistoryPage(ctx, after)
	}
	if err != nil {
		return fmt.Errorf("remove the histories of cleared retained messages: %w", err)
	}
	return nil
}

// pruneHistoryPage handles the records that follow the given name. It returns the last one's name, or "" at the end.
func (a *agreements) pruneHistoryPage(ctx context.Context, after string) (last string, _ error) {
	client := a.session.client
	cutoff := a.session.broker.Now() - clearedHistoryAge.Milliseconds()
	a.writing.Lock()
	defer a.writing.Unlock()
	var old []string
	visited := 0
	err := client.Records(ctx, a.historyPrefix(), after, func(name string, value []byte) bool {
		var h retainedHistory
		if !strings.HasSuffix(name, olderSuffix) && h.decode(name, value) == nil && h.StoredAt < cutoff {
			old = append(old, name)
		}
		last = name
		visited++
		return visited < parallelReads
	})
	if err != nil {
		return "", err
	}

	tx := client.Begin()
	var reads errgroup.Group
	agreed := make([][]byte, len(old))
	for i, name := range old {
		reads.Go(func() (err error) {
			agreed[i], err = client.Record(ctx, a.prefix()+strings.TrimPrefix(name, a.historyPrefix()))
			return err
		})
	}
	err = reads.Wait()
	for i, name := range old {
		if agreed[i] == nil {
			err = errors.Join(err, tx.DropRecord(name), tx.DropRecord(name+olderSuffix))
		}
	}
	if err != nil {
		tx.Rollback()
		return "", err
	}
	_, err = tx.Commit(ctx)
	return last, err
}
