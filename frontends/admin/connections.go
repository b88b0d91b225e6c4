package admin

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// Limits of the connection and session lists.
const (
	maxClientPage          = 1000
	maxListedSubscriptions = 20 // subscriptions shown for each listed connection or session
)

var errNoConnection = errors.New("the connection does not exist")

// Conn is an open client connection.
type Conn interface {
	ID() uint64
	Protocol() string
	Since() int64 // login time in Unix milliseconds
	Info() (plugins.ConnInfo, error)
	Traffic() *traffic.Counters // nil if the frontend does not report its socket
	Close(reason error)
}

func describeTLS(socket net.Conn) *adminapi.ConnectionTLS {
	state := frontends.TLSState(socket)
	if state == nil {
		return nil
	}
	out := &adminapi.ConnectionTLS{
		Version: tls.VersionName(state.Version),
		Cipher:  tls.CipherSuiteName(state.CipherSuite),
	}
	if len(state.VerifiedChains) > 0 {
		out.Subject = state.VerifiedChains[0][0].Subject.String()
	}
	return out
}

// clientFilter selects connections or sessions. An empty field matches everything.
type clientFilter struct{ protocol, user, clientID, remote, queue string }

func parseClientFilter(q url.Values) clientFilter {
	return clientFilter{q.Get("protocol"), q.Get("user"), q.Get("client_id"), q.Get("remote"), q.Get("queue")}
}

func (f clientFilter) matchesClient(protocol, user, clientID string) bool {
	return cmp.Or(f.protocol, protocol) == protocol &&
		cmp.Or(f.user, user) == user &&
		cmp.Or(f.clientID, clientID) == clientID
}

func (f clientFilter) excludes(c Conn) bool {
	if f == (clientFilter{}) {
		return false
	}
	info, err := c.Info()
	if err != nil || !f.matchesClient(c.Protocol(), info.Principal.Name, info.ClientID) {
		return true
	}
	host := strings.Trim(info.Remote[:max(0, strings.LastIndexByte(info.Remote, ':'))], "[]")
	if f.remote != "" && f.remote != info.Remote && f.remote != host {
		return true
	}
	onQueue := func(s plugins.Subscription) bool { return s.Queue == f.queue }
	return f.queue != "" && !slices.ContainsFunc(consumed(&info), onQueue)
}

// consumed returns a connection's subscriptions, and one for the queue that it polls.
func consumed(info *plugins.ConnInfo) []plugins.Subscription {
	if info.PolledQueue == "" {
		return info.Subscriptions
	}
	return append(slices.Clip(info.Subscriptions), plugins.Subscription{Queue: info.PolledQueue})
}

// describe converts a connection to its API representation. If a queue is given, the result includes only the
// subscriptions to that queue.
func (cs *connections) describe(c Conn, queue string) (adminapi.Connection, error) {
	info, err := c.Info()
	out := adminapi.Connection{
		ID: c.ID(), Protocol: c.Protocol(), ConnectedAt: fromMillis(c.Since()),
		User: info.Principal.Name, ClientID: info.ClientID, Remote: info.Remote, Polls: info.Polls,
		Version: info.Version, TLS: describeTLS(info.Socket), Traffic: cs.traffic.describe(c),
	}
	for _, s := range consumed(&info) {
		if queue == "" || s.Queue == queue {
			out.Consumers = append(out.Consumers, adminapi.Consumer{
				Topic:     match.HideToken(s.Topic),
				Queue:     s.Queue,
				Prefetch:  s.Prefetch,
				Unacked:   s.Unacked,
				AtLimit:   s.AtLimit,
				Stalled:   s.Stalled,
				AckedAt:   fromMillis(s.AckedAt),
				Selector:  s.Description.Selector,
				LastError: s.LastError,
			})
			out.Subscriptions++
			out.Unacked += s.Unacked
		}
	}
	if queue == "" {
		// Without a queue filter, report the connection's own total instead of the sum computed above. The total also
		// includes unacknowledged deliveries of subscriptions that have ended.
		out.Unacked = info.Unacked
	}
	slices.SortFunc(out.Consumers, func(a, b adminapi.Consumer) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Topic, b.Topic))
	})
	return out, err
}

// connections serves the routes for client connections.
type connections struct {
	all     func() []Conn // may be nil
	traffic trafficMeter
}

func (cs *connections) matching(f clientFilter) []Conn {
	if cs.all == nil {
		return nil
	}
	return slices.DeleteFunc(cs.all(), f.excludes)
}

// list returns a page of connections. If the URL path names a queue, it includes only the connections that consume from
// that queue.
func (cs *connections) list(a *backend, r *http.Request) (adminapi.ConnectionList, error) {
	p, err := newPager[*adminapi.Connection](r, maxClientPage,
		"id", "user", "client_id", "unacked", "age", "protocol", "tls",
		"received", "delivered", "refused", "errors", "bytes_in", "bytes_out", "received_rate", "delivered_rate")
	if err != nil {
		return adminapi.ConnectionList{}, err
	}
	if p.defaultOrder && p.after.text != "" {
		id, err := strconv.ParseUint(p.after.text, 10, 64)
		if err != nil {
			return adminapi.ConnectionList{}, fmt.Errorf("%w: the parameter \"after\" must be a connection ID",
				errBadRequest)
		}
		p.after = connectionKey(&adminapi.Connection{ID: id}, p.sort)
	}
	filter := parseClientFilter(r.URL.Query())
	if queue := r.PathValue("queue"); queue != "" {
		if _, err := a.client.Queue(r.Context(), queue); err != nil {
			return adminapi.ConnectionList{}, err
		}
		filter.queue = queue
	}
	matching := slices.DeleteFunc(cs.matching(filter), func(c Conn) bool {
		return p.search != "" && p.search != strconv.FormatUint(c.ID(), 10) && !p.matches(searchTexts(c)...)
	})
	list := adminapi.ConnectionList{Total: len(matching)}
	p.work = maxCountWork // the total is known, so nothing after the page needs to be counted
	shard := a.ownShard()
	for _, c := range matching {
		if key := connectionKey(&adminapi.Connection{ID: c.ID()}, "id"); p.defaultOrder && p.before(key) {
			p.add(key, nil) // it is only counted, so it needs no description
			continue
		}
		out, err := cs.describe(c, filter.queue)
		if err != nil {
			return adminapi.ConnectionList{}, err
		}
		out.Consumers = slices.Clone(out.Consumers[:min(len(out.Consumers), maxListedSubscriptions)])
		out.Shard = shard
		if !p.add(connectionKey(&out, p.sort), &out) {
			break
		}
	}
	var others []shardConnections
	others, list.MissingShards = fanOut[shardConnections](a, r)
	for _, other := range others {
		list.Total = list.Total + other.Total
		p.more = p.more || other.Next != ""
		for _, c := range other.Connections {
			p.add(connectionKey(&c, p.sort), &c)
		}
		if p.count != nil && other.Count != nil {
			p.count.Offset += other.Count.Offset
			for text, score := range other.Earlier {
				p.addEarlier(listKey{score, text})
			}
		}
	}
	page, next, count := p.page()
	for _, c := range page {
		list.Connections = append(list.Connections, *c)
	}
	list.Next = next
	if count != nil {
		list.Count = &adminapi.ListCount{Total: list.Total, Offset: count.Offset, Previous: count.Previous}
	}
	if count != nil && isRepeated(r) {
		own := shardConnections{list, map[string]float64{}}
		for _, key := range p.earlier {
			own.Earlier[key.text] = key.score
		}
		callerOf(r).alternative = own
	}
	return list, nil
}

// shardConnections is a shard's response to a repeated request for connections.
type shardConnections struct {
	adminapi.ConnectionList
	Earlier map[string]float64 `json:"earlier"` // the keys from which the asking shard finds the previous page
}

// searchTexts returns the texts in which a search for connections looks.
func searchTexts(c Conn) []string {
	info, _ := c.Info() // a connection that cannot be described matches nothing
	texts := []string{info.Principal.Name, info.ClientID, info.Remote, c.Protocol() + " " + info.Version}
	for _, s := range consumed(&info) {
		texts = append(texts, cmp.Or(s.Topic, s.Queue))
	}
	return texts
}

// connectionKey returns the connection's position in a list. The IDs of different shards do not collide in practice, because each
// node starts at a random number.
func connectionKey(c *adminapi.Connection, order string) listKey {
	id := fmt.Sprintf("%020d", c.ID)
	switch order {
	case "user":
		return listKey{text: c.User + "\x00" + id}
	case "client_id":
		return listKey{text: c.ClientID + "\x00" + id}
	case "unacked":
		return listKey{float64(c.Unacked), id}
	case "protocol":
		return listKey{text: c.Protocol + " " + c.Version + "\x00" + id}
	case "tls":
		return listKey{text: cmp.Or(c.TLS, &adminapi.ConnectionTLS{}).Version + "\x00" + id}
	case "received":
		return listKey{float64(c.Traffic.Received), id}
	case "delivered":
		return listKey{float64(c.Traffic.Delivered), id}
	case "refused":
		return listKey{float64(c.Traffic.Refused), id}
	case "errors":
		return listKey{float64(c.Traffic.Errors), id}
	case "bytes_in":
		return listKey{float64(c.Traffic.BytesIn), id}
	case "bytes_out":
		return listKey{float64(c.Traffic.BytesOut), id}
	case "received_rate":
		return listKey{c.Traffic.ReceivedRate, id}
	case "delivered_rate":
		return listKey{c.Traffic.DeliveredRate, id}
	case "age":
		return listKey{-float64(c.ConnectedAt.UnixMilli()), id}
	}
	return listKey{text: id}
}

// onOtherShard repeats a request for a connection that this shard does not have. It returns notFound if no shard has it.
func onOtherShard(a *backend, r *http.Request, notFound error) (adminapi.Connection, error) {
	switch found, missing := fanOut[adminapi.Connection](a, r); {
	case len(found) > 0:
		return found[0], nil
	case len(missing) > 0:
		return adminapi.Connection{}, errMissingShards(missing)
	}
	return adminapi.Connection{}, notFound
}

func (cs *connections) find(r *http.Request) (Conn, error) {
	if id, err := strconv.ParseUint(r.PathValue("connection"), 10, 64); err == nil {
		for _, c := range cs.matching(clientFilter{}) {
			if c.ID() == id {
				return c, nil
			}
		}
	}
	return nil, fmt.Errorf("%w: %s", errNoConnection, r.PathValue("connection"))
}

// checkExists returns an error unless some shard has the connection.
func (cs *connections) checkExists(a *backend, r *http.Request, id uint64) error {
	r = r.Clone(r.Context())
	r.URL = &url.URL{Path: adminapi.Spec(adminapi.GetConnection).At(fmt.Sprint(id)).URL()}
	r.SetPathValue("connection", fmt.Sprint(id))
	_, err := cs.find(r)
	if err != nil {
		_, err = onOtherShard(a, r, err)
	}
	return err
}

func (cs *connections) get(a *backend, r *http.Request) (adminapi.Connection, error) {
	c, err := cs.find(r)
	if err != nil {
		return onOtherShard(a, r, err)
	}
	out, err := cs.describe(c, "")
	out.Shard = a.ownShard()
	return out, err
}

func (cs *connections) close(a *backend, r *http.Request) (adminapi.None, error) {
	c, err := cs.find(r)
	if err == nil {
		info, _ := c.Info() // close the connection even if it cannot be described
		auditResource(r, fmt.Sprintf("%d %s@%s", c.ID(), info.Principal.Name, info.Remote))
		c.Close(plugins.ErrClosedByOperator)
	} else {
		_, err = onOtherShard(a, r, err)
	}
	return nil, err
}

// closeMatching closes the connections that match the filter in the request's query parameters. An empty or unknown
// parameter is an error. Ignoring such a parameter would widen the filter and close more connections than intended.
func (cs *connections) closeMatching(a *backend, r *http.Request) (adminapi.ClosedConnections, error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	valid := err == nil && len(query) > 0
	for name, values := range query {
		valid = valid && len(values) == 1 && parseClientFilter(url.Values{name: values}) != clientFilter{}
	}
	if !valid {
		return adminapi.ClosedConnections{}, fmt.Errorf(
			"%w: select the connections to close with a non-empty user, protocol, client_id, remote or queue",
			errBadRequest)
	}
	auditResource(r, query.Encode())
	matched := cs.matching(parseClientFilter(query))
	for _, c := range matched {
		c.Close(plugins.ErrClosedByOperator)
	}
	closed := len(matched)
	others, missing := fanOut[adminapi.ClosedConnections](a, r)
	for _, other := range others {
		closed += other.Closed
	}
	if len(missing) > 0 {
		return adminapi.ClosedConnections{}, fmt.Errorf("%w; connections closed on the other shards: %d",
			errMissingShards(missing), closed)
	}
	return adminapi.ClosedConnections{Closed: closed}, nil
}
