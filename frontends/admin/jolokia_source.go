package admin

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/jolokia"
)

// subscriptionBytes estimates the memory that a Jolokia request needs for a subscription, not counting its names.
const subscriptionBytes = 400

// jolokiaQuery asks one shard for its part of the counts.
type jolokiaQuery struct {
	Queues               [][]byte // names, which need not be UTF-8
	Subscriptions, Usage bool
}

// jolokiaReport is the response to a jolokiaQuery.
type jolokiaReport struct {
	Counts        []jolokia.Counts
	Subscriptions []jolokia.Subscription
	Usage         jolokia.Usage
}

// reportToJolokia responds to the query of the home shard.
func (s *Server) reportToJolokia(a *backend, r *http.Request, body []byte) (reply, error) {
	var q jolokiaQuery
	if decode(body, &q) != nil || len(q.Queues) > jolokia.PageSize {
		return reply{}, fmt.Errorf("%w: invalid query from another shard", errBadRequest)
	}
	report, err := s.jolokiaReport(a, r, q)
	return reply{http.StatusOK, report}, err
}

func (s *Server) paceJolokia(r *http.Request, n int) error {
	if s.jolokiaPace.WaitN(r.Context(), min(n, jolokiaBurst)) != nil {
		return cmp.Or(r.Context().Err(), errBusy)
	}
	return nil
}

func (s *Server) jolokiaReport(a *backend, r *http.Request, q jolokiaQuery) (out jolokiaReport, err error) {
	if a.suspended() {
		return out, fmt.Errorf("%w: shard %d is suspended", core.ErrShardUnavailable, a.engine.Shard())
	}
	for _, name := range q.Queues {
		out.Counts = append(out.Counts, a.jolokiaCounts(string(name)))
	}
	if q.Usage {
		out.Usage = jolokiaUsage(s.resources())
	}
	var conns []Conn
	if q.Subscriptions {
		conns = s.conns.matching(clientFilter{})
	}
	for _, c := range conns {
		info, err := c.Info()
		if err != nil {
			return out, err
		}
		for _, sub := range info.Subscriptions {
			if sub.Topic != "" && sub.Topic[0] != '$' { // the name of a reply topic is a secret
				out.Subscriptions = append(out.Subscriptions, jolokia.Subscription{
					Filter:    sub.Topic,
					Queue:     sub.Queue,
					Connected: true,
					Internal:  a.client.ReservedQueue(sub.Queue),
					Mixed:     c.Protocol() == "mqtt",
				})
			}
		}
	}
	return out, s.paceJolokia(r, len(q.Queues)+len(conns)+len(out.Subscriptions))
}

// jolokiaCounts returns this shard's numbers for a queue.
func (a *backend) jolokiaCounts(name string) jolokia.Counts {
	s, err := a.engine.Stats(name)
	if err != nil && !errors.Is(err, core.ErrNoQueue) {
		return jolokia.Counts{Unavailable: fmt.Sprintf("queue %q: %v", name, err)}
	}
	return jolokia.Counts{
		Size:       s.Messages - s.Delayed,
		InFlight:   s.InFlight,
		Enqueued:   int64(s.Enqueued) - s.Delayed,
		Expired:    int64(s.Expired),
		Dispatched: int64(a.engine.Counters(name).Delivered),
		Consumers:  int64(a.engine.Consumers(name)),
		Bytes:      s.Bytes,
	}
}

func jolokiaUsage(r adminapi.Resources) jolokia.Usage {
	u := jolokia.Usage{
		Connections: r.Connections.Total,
		Memory:      r.Memory.ResidentBytes,
		MemoryLimit: r.Memory.LimitBytes,
	}
	if d := r.Disk; d != nil {
		available := d.StoreBytes + d.FreeBytes
		u.Persistent = true
		u.Store = d.StoreBytes
		u.StoreLimit = min(cmp.Or(d.LimitBytes, available), available)
	}
	return u
}

// jolokiaSource implements [jolokia.Source] on the primary of the home shard. It uses the engine only during each call, so
// that a client that reads slowly cannot delay a handover.
type jolokiaSource struct {
	server  *Server
	request *http.Request // for repeating on other shards
	memory  *chargedWriter
	missing []int // shards that have failed, and are not waited for again
}

func newJolokiaSource(s *Server, r *http.Request, memory *chargedWriter) *jolokiaSource {
	r = r.Clone(r.Context())
	r.Method = http.MethodPost
	r.URL.Path = jolokia.Path
	r.URL.RawQuery = ""
	return &jolokiaSource{server: s, request: r, memory: memory}
}

func (j *jolokiaSource) withEngine(f func(*backend) error) error {
	return j.server.call(j.request, f)
}

// ask returns the reports of the shards that respond, and records the others in j.missing.
func (j *jolokiaSource) ask(q jolokiaQuery) (reports []jolokiaReport, err error) {
	err = j.withEngine(func(a *backend) error {
		own, err := j.server.jolokiaReport(a, j.request, q)
		if peers := maps.Clone(a.peers()); err == nil && len(peers) > 0 {
			for _, shard := range j.missing {
				peers[shard] = false
			}
			reports, j.missing = fanOutTo[jolokiaReport](a, j.request, jsonLine(q), peers)
		}
		reports = append(reports, own)
		return err
	})
	return reports, err
}

// askAll is like ask, but fails unless every shard responds.
func (j *jolokiaSource) askAll(q jolokiaQuery) ([]jolokiaReport, error) {
	reports, err := j.ask(q)
	if err == nil && len(j.missing) > 0 {
		err = errMissingShards(j.missing)
	}
	return reports, err
}

func (j *jolokiaSource) Pace(n int) error { return j.server.paceJolokia(j.request, n) }

func (j *jolokiaSource) Queues(prefix, after string) (names []string, next string, err error) {
	err = j.withEngine(func(a *backend) error {
		return a.eachQueue(j.request.Context(), prefix, after, jolokia.PageSize, false, func(name string) bool {
			if !a.client.ReservedQueue(name) {
				names = append(names, name)
			}
			return len(names) < jolokia.PageSize
		})
	})
	if len(names) == jolokia.PageSize {
		next = names[len(names)-1]
	}
	paceErr := j.Pace(len(names)) // failed work counts too
	return names, next, cmp.Or(err, paceErr)
}

func (j *jolokiaSource) Counts(names []string) ([]jolokia.Counts, error) {
	var query jolokiaQuery
	for _, name := range names {
		query.Queues = append(query.Queues, []byte(name))
	}
	reports, err := j.ask(query)
	if err != nil {
		return nil, err
	}
	counts := make([]jolokia.Counts, len(names))
	return counts, j.withEngine(func(a *backend) error {
		for i, name := range names {
			q, err := a.engine.Catalog().Describe(name)
			if errors.Is(err, core.ErrNoQueue) {
				continue
			}
			isMissing := func(shard int) bool { return slices.Contains(j.missing, shard) }
			if slices.ContainsFunc(q.Placement.Partitions, isMissing) {
				err = errMissingShards(j.missing)
			}
			counts[i] = jolokia.Counts{Exists: true, Internal: a.client.ReservedQueue(name), Paused: q.Config.Paused()}
			if err != nil {
				counts[i].Unavailable = fmt.Sprintf("queue %q: %v", name, err)
			}
			for _, report := range reports {
				counts[i].Add(report.Counts[i])
			}
		}
		return nil
	})
}

func (j *jolokiaSource) Subscriptions() (all []jolokia.Subscription, _ error) {
	add := func(page []jolokia.Subscription) error {
		size := 0
		for _, s := range page {
			size += subscriptionBytes + 2*len(s.Filter) + len(s.Queue)
		}
		all = append(all, page...)
		return j.memory.tryReserve(size)
	}
	reports, err := j.askAll(jolokiaQuery{Subscriptions: true})
	for i := 0; i < len(reports) && err == nil; i++ {
		err = add(reports[i].Subscriptions)
	}
	for after, more := "", true; more && err == nil; {
		err = j.withEngine(func(a *backend) error {
			bindings, err := a.client.Bindings(j.request.Context(), "", after, jolokia.PageSize)
			more = len(bindings) == jolokia.PageSize
			var page []jolokia.Subscription
			for _, b := range bindings {
				after = b.After()
				if b.Options.Selector != core.SelectNothing {
					page = append(page, jolokia.Subscription{
						Filter:   b.Filter,
						Queue:    b.Queue,
						Internal: a.client.ReservedQueue(b.Queue),
						Mixed:    b.Origin == core.OriginMQTT,
					})
				}
			}
			addErr := add(page)
			paceErr := j.Pace(len(bindings)) // failed work counts too
			return cmp.Or(err, addErr, paceErr)
		})
	}
	return all, err
}

func (j *jolokiaSource) Usage() (all []jolokia.Usage, _ error) {
	reports, err := j.askAll(jolokiaQuery{Usage: true})
	for _, report := range reports {
		all = append(all, report.Usage)
	}
	return all, err
}
