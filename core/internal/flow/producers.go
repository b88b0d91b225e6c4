package flow

import (
	"cmp"
	"hash/maphash"
	"net"
	"slices"

	"github.com/leasemq/broker/core/inspect"
)

const (
	maxRanked = 8
	// A connection is reported by itself if it sends this fraction of the messages of its user and host.
	minConnectionFraction = 0.2
	minReportedFraction   = 0.01 // of the queue's messages
)

// Producer identifies a source of messages. It is never modified.
type Producer struct {
	inspect.Producer
	connectionKey, hostKey uint64
}

// NewProducer prepares p for counting. All producers of a Window must have the same seed.
func NewProducer(seed maphash.Seed, p inspect.Producer) *Producer {
	return &Producer{p, maphash.Comparable(seed, p), maphash.Comparable(seed, hostOf(p))}
}

// hostOf removes what distinguishes the connections of one user and host. Counting them together reveals a producer that
// has a pool of connections, or opens one for each message.
func hostOf(p inspect.Producer) inspect.Producer {
	p.Client.Connection = 0
	p.Client.ClientID = ""
	if host, _, err := net.SplitHostPort(p.Client.Remote); err == nil {
		p.Client.Remote = host
	}
	return p
}

// ranking finds the most frequent keys with the Space-Saving algorithm: a new key replaces the lightest one, and inherits
// its weight. A key with more than 1/maxRanked of the total weight is therefore never replaced.
type ranking []ranked

type ranked struct {
	key, weight uint64
	producer    *Producer
	counts      [maxBuckets]uint32 // messages per bucket since the key was added, the newest first
}

func (r *ranking) add(key uint64, p *Producer, n uint32) {
	all := *r
	lightest := 0
	for i := range all {
		e := &all[i]
		if e.key == key {
			e.weight += uint64(n)
			e.counts[0] += n
			return
		}
		if e.weight < all[lightest].weight {
			lightest = i
		}
	}
	e := ranked{key: key, weight: uint64(n), producer: p, counts: [maxBuckets]uint32{n}}
	if len(all) < maxRanked {
		*r = append(all, e)
		return
	}
	e.weight += all[lightest].weight
	all[lightest] = e
}

// shift starts a new bucket. Weights fade, so that past producers make room for current ones.
func (r *ranking) shift() {
	for i := range *r {
		e := &(*r)[i]
		copy(e.counts[1:], e.counts[:])
		e.counts[0] = 0
		e.weight = e.weight / 2
	}
	*r = slices.DeleteFunc(*r, func(e ranked) bool { return e.sum(maxBuckets) == 0 })
}

func (e *ranked) sum(buckets int) (total float64) {
	for _, n := range e.counts[:buckets] {
		total += float64(n)
	}
	return total
}

// Producers returns the largest producers in the period that Flow covers, the largest first.
func (w *Window) Producers() (list []inspect.Producer) {
	n, _ := w.span()
	least := minReportedFraction * float64(merge(w.buckets[:n]).published)
	report := func(p inspect.Producer, messages float64) {
		if messages > least {
			p.Rate = messages / w.seconds(n)
			list = append(list, p)
		}
	}
	for _, host := range w.hosts {
		rest := host.sum(n)
		for _, c := range w.connections {
			if c.producer.hostKey == host.key && c.sum(n) >= minConnectionFraction*host.sum(n) {
				report(c.producer.Producer, c.sum(n))
				rest -= c.sum(n)
			}
		}
		report(hostOf(host.producer.Producer), rest)
	}
	slices.SortStableFunc(list, func(a, b inspect.Producer) int { return cmp.Compare(b.Rate, a.Rate) })
	return list[:min(len(list), inspect.MaxExamples)]
}
