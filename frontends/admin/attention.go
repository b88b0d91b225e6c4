package admin

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/explain"
)

const (
	maxAttention = 20 // queues in Overview.Attention
	// maxExamined limits the active queues, and also the idle ones, that a shard examines closely for that list.
	maxExamined = maxDeadLetters + 2*maxAttention
)

// compareAttention sorts the most urgent queue first.
func compareAttention(x, y adminapi.Attention) int {
	urgency := func(a adminapi.Attention) int {
		return slices.Index([]string{explain.CodeGrowing, explain.CodeFailing}, a.Code)
	}
	return cmp.Or(cmp.Compare(urgency(y), urgency(x)), cmp.Compare(y.Messages, x.Messages), cmp.Compare(x.Name, y.Name))
}

// oldBacklogs collects the largest queues with old messages during a survey. Such a queue may be stalled, although it is
// not in memory because nobody uses it.
type oldBacklogs struct {
	now     int64
	client  *core.Client
	largest []adminapi.Attention
}

func (o *oldBacklogs) visit(q *core.Activity) {
	if q.OldestAt == 0 || o.now-q.OldestAt < inspect.MaxWaitingSeconds*1000 {
		return
	}
	entry := adminapi.Attention{Name: q.Name, Messages: q.Messages}
	outranked := len(o.largest) == maxExamined && compareAttention(entry, o.largest[maxExamined-1]) > 0
	if outranked || o.client.ReservedQueue(q.Name) {
		return
	}
	if i, known := slices.BinarySearchFunc(o.largest, entry, compareAttention); !known {
		o.largest = slices.Insert(o.largest[:min(len(o.largest), maxExamined-1)], i, entry)
	}
}

// attention returns the queues that need attention on this shard.
func (a *backend) attention(old *oldBacklogs) (list []adminapi.Attention) {
	if a.suspended() {
		return nil
	}
	var names []string
	for _, q := range old.largest {
		names = append(names, q.Name)
	}
	shard := a.ownShard()
	for _, p := range a.engine.Troubled(names, maxExamined) {
		code, text := explain.Summary(&p)
		if shard != nil {
			text = fmt.Sprintf("Shard %d: %s", *shard, text)
		}
		list = append(list, adminapi.Attention{Name: p.Name, Code: code, Text: text, Messages: p.Waiting + p.InFlight})
	}
	return list
}

// trimAttention keeps the most urgent entries of o.Attention, one per queue. Messages are expected to wait in the given
// dead-letter queues, which the overview lists separately.
func trimAttention(o *adminapi.Overview, deadLetterQueues []string) {
	slices.SortStableFunc(o.Attention, compareAttention)
	var kept []adminapi.Attention
	for _, q := range o.Attention {
		switch {
		case q.Code != explain.CodeFailing && slices.Contains(deadLetterQueues, q.Name):
		case slices.ContainsFunc(kept, func(k adminapi.Attention) bool { return k.Name == q.Name }):
		case len(kept) == maxAttention:
			o.MoreAttention = true
		default:
			kept = append(kept, q)
		}
	}
	o.Attention = kept
}
