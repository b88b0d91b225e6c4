package activemq

import (
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
)

// remote is another broker, or a pair. Connectors to the same addresses share one.
type remote struct {
	name           string
	addresses      []string // of OpenWire, as SCHEME://HOST:PORT
	urls           []string
	user, password string
	links          []link
}

type link struct {
	pattern
	at       *element
	onDemand bool
	incoming bool
	exclude  []pattern
}

func (c *converter) networkConnectors() []*element {
	return c.broker.child("networkConnectors").all("networkConnector")
}

// consumerQueues returns the patterns of the queues that virtual topics feed in the converted configuration.
func (c *converter) consumerQueues() (list []pattern) {
	rules := c.virtual
	if len(rules) == 0 {
		rules = defaultVirtualTopics()
	}
	for _, v := range rules {
		list = append(list, v.queues())
	}
	return list
}

// network converts the network connectors to bridges.
func (c *converter) network() {
	remotes := c.remoteSettings(c.mergedRemotes())
	if len(remotes) == 0 {
		return
	}

	c.set("bridge.site", identifier(c.broker.get("brokerName", "localhost")))
	c.set("bridge.remotes", remotes)
	if !slices.Contains(c.frontends, "amqp") {
		c.broker.note(notes.Changed, `the links of other sites need an AMQP listener here: add `+
			`<transportConnector uri="amqp://0.0.0.0:5672"/>, or amqp+ssl with port 5671, and convert the file again`)
	}
	if !c.broker.flag("advisorySupport", true) {
		c.broker.note(notes.Changed, "advisorySupport: links move messages even without advisories; "+
			"to move only the statically included destinations, set staticBridge")
	}
}

// mergedRemotes returns the remotes of all network connectors, with their links. Connectors with the same addresses and
// user share one remote.
func (c *converter) mergedRemotes() []*remote {
	var remotes []*remote
	for _, e := range c.networkConnectors() {
		for _, r := range parseRemotes(e) {
			i := slices.IndexFunc(remotes, func(o *remote) bool {
				return slices.Equal(o.addresses, r.addresses) && o.user == r.user
			})
			if i < 0 {
				i = len(remotes)
				remotes = append(remotes, r)
			}
			remotes[i].addLinks(e, c.consumerQueues())
			c.linkUsers = appendNew(c.linkUsers, r.user, e.get("userName", ""))
		}
	}
	return remotes
}

// remoteSettings returns the value of bridge.remotes. It omits remotes without links, and makes the names unique.
func (c *converter) remoteSettings(remotes []*remote) []yaml.MapSlice {
	var list []yaml.MapSlice
	var names []string
	for i, r := range remotes {
		if len(r.links) == 0 {
			continue
		}
		for slices.Contains(names, r.name) {
			r.name += fmt.Sprint("-", i+1)
		}
		names = append(names, r.name)

		out := object("name", r.name, "urls", r.urls)
		if r.user != "" {
			out = with(out, "user", r.user)
		}
		if r.password != "" {
			out = with(out, "password_file", c.addFile("bridge-"+r.name+".password", r.password+"\n"))
		}
		var links []yaml.MapSlice
		for n, l := range r.links {
			links = append(links, l.settings(n+1))
		}
		list = append(list, with(out, "links", links))
	}
	return list
}

var (
	queryPattern   = regexp.MustCompile(`\?([^,()]*)`)
	remotePattern  = regexp.MustCompile(`failover:/*\([^)]*\)|` + addressPattern.String())
	addressPattern = regexp.MustCompile(`[\w+]+://[\w\[][^\s,()?]*`)
)

// parseRemotes returns the brokers that a networkConnector connects to, without links.
func parseRemotes(e *element) (remotes []*remote) {
	uri := e.raw("uri")
	if !strings.HasPrefix(uri, "multicast:") { // its placeholders are not needed
		if e.omitUnresolved() {
			return nil
		}
		uri = strings.TrimSpace(e.get("uri", ""))
	}
	scheme, _, _ := strings.Cut(uri, ":")
	if scheme != "static" && scheme != "masterslave" {
		e.omit(notes.NotSupported, "there is no discovery; list the brokers with static:(...) or masterslave:(...)")
		return nil
	}
	e.ignore("name")
	for _, m := range queryPattern.FindAllStringSubmatch(uri, -1) {
		e.options("uri", m[1])
	}

	// Each group of addresses is one remote: a whole masterslave list, or one entry of a static list.
	groups := []string{strings.TrimLeft(uri[len(scheme):], ":/")}
	if scheme == "static" {
		groups = remotePattern.FindAllString(groups[0], -1)
	}
	for _, group := range groups {
		r := &remote{user: e.get("userName", ""), password: e.get("password", "")}
		if e.has("remoteUserName") {
			r.user = e.get("remoteUserName", "")
			r.password = e.get("remotePassword", "")
		}
		for _, text := range addressPattern.FindAllString(group, -1) {
			r.addAddress(e, text)
		}
		if len(r.urls) > 0 {
			remotes = append(remotes, r)
		}
	}
	if len(remotes) == 0 {
		e.omit(notes.NotSupported, "its uri names no broker")
	}
	return remotes
}

// addAddress adds the AMQP URL that replaces one address of the networkConnector e. The first host names the remote.
func (r *remote) addAddress(e *element, text string) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme == "vm" {
		e.note(notes.NotSupported, "%s: one of its addresses names no host", e.label())
		return
	}

	target := "amqp://" + net.JoinHostPort(u.Hostname(), "5672")
	if strings.HasSuffix(u.Scheme, "ssl") || u.Scheme == "https" || u.Scheme == "wss" {
		target = "amqps://" + net.JoinHostPort(u.Hostname(), "5671")
	}
	if r.name == "" {
		r.name = identifier(u.Hostname())
	}
	r.addresses = append(r.addresses, text)
	r.urls = appendNew(r.urls, target)
	e.note(notes.Changed, "%s: the bridge connects to %s instead of %s; that broker needs an AMQP listener there, "+
		"another bridge.site and, if it has users, "+
		"the ACL rule bridge (docs/deploy/permissions.md#bridges)", e.label(), target, u.Host)
}

// linkPatterns returns the destinations in the named list of the networkConnector e.
func linkPatterns(e *element, name string) []pattern {
	holder := e.child(name)
	if e.has(name) {
		e.fail("%s of %s: list the destinations as <queue> and <topic> elements", name, e.label())
	} else if holder != nil {
		holder.guarded = true // leaving out an entry could export more messages
		for _, temporary := range holder.all("tempQueue", "tempTopic") {
			temporary.omit(notes.NotSupported, "replies to temporary destinations always follow their requests")
		}
	}

	patterns := holder.listed()
	for _, p := range patterns {
		if p.selector() == "" {
			holder.fail("%s: a link cannot express %q; use * and a final > only as whole levels", name, p.name)
		}
	}
	return patterns
}

// addLinks adds the links of the migration guide: queues come in on demand, and topics go out. Only an incoming link lets
// sites share the consumer queues of virtual topics.
func (r *remote) addLinks(e *element, consumerQueues []pattern) {
	if e.has("destinationFilter") {
		e.fail("destinationFilter of %s limits what leaves the broker, and cannot be converted: "+
			"use dynamicallyIncludedDestinations", e.label())
	}

	excluded := linkPatterns(e, "excludedDestinations")
	static := linkPatterns(e, "staticallyIncludedDestinations")
	dynamic := linkPatterns(e, "dynamicallyIncludedDestinations")
	dynamicList := e.child("dynamicallyIncludedDestinations")
	if e.flag("staticBridge", false) {
		dynamic = nil
	} else if dynamicList == nil || len(dynamicList.children) == 0 {
		dynamic = everything()
	}

	duplex := e.flag("duplex", false)
	if duplex {
		e.note(notes.Changed, "duplex of %s: give the other broker a connector back to this one, with the same lists and "+
			"without duplex; "+
			"until then, topics and statically included queues flow only outward, and the consumer queue "+
			"of a virtual topic can get a message TWICE", e.label())
	}

	for _, p := range static {
		r.add(link{pattern: p, at: e}, excluded)
		if slices.ContainsFunc(consumerQueues, p.overlaps) {
			e.note(notes.Changed, "%s: %s includes consumer queues, which get each message TWICE if a link also carries "+
				"their virtual topic; exclude the topic", e.label(), p.name)
		}
	}
	for _, p := range dynamic {
		if p.topic {
			r.add(link{pattern: p, at: e}, excluded)
			continue
		}
		r.add(link{pattern: p, at: e, onDemand: true, incoming: true}, excluded)
		if duplex {
			r.add(link{pattern: p, at: e, onDemand: true}, slices.Concat(excluded, consumerQueues))
		} else {
			e.note(notes.Changed,
				"%s: the links with direction: in PULL queues from the other broker, while the connector sent "+
					"them there; unless that broker has a connector to this one with the same lists, "+
					"MOVE these links to its bridge.remotes, with this broker as the remote", e.label())
		}
	}
}

// add adds a link for the destinations that are not excluded and have no link yet. Two links would duplicate a topic's
// messages, or move a queue's back and forth.
func (r *remote) add(l link, excluded []pattern) {
	excluded = slices.Clone(excluded)
	for _, other := range r.links {
		if l.onDemand && other.onDemand && l.incoming != other.incoming {
			continue
		}
		if !slices.ContainsFunc(other.exclude, func(p pattern) bool { return p.covers(l.pattern) }) {
			excluded = append(excluded, other.pattern)
		}
	}
	for _, p := range excluded {
		if p.covers(l.pattern) {
			l.at.note(notes.NotNeeded, "%s: no link for the %s %s, which is excluded or part of another link",
				l.at.label(), l.kind(), l.name)
			return
		}
		if p.overlaps(l.pattern) {
			l.exclude = appendNew(l.exclude, p)
		}
	}
	if l.onDemand && !l.incoming {
		l.at.note(notes.Changed,
			"%s: queue links follow the other broker's consumers only if it is LeaseMQ; ActiveMQ gets all messages "+
				"that no local consumer takes at once", l.at.label())
	} else if l.topic {
		l.at.note(notes.Changed, "%s: topic links forward messages even if the other broker has no subscribers", l.at.label())
	}
	r.links = append(r.links, l)
}

func (l link) kind() string {
	if l.topic {
		return "topic"
	}
	return "queue"
}

func (l link) settings(number int) yaml.MapSlice {
	out := object("name", fmt.Sprint(l.kind(), "-", number), "direction", "out", l.kind(), l.selector())
	if l.onDemand {
		out = with(out, "on_demand", true)
	}
	if l.incoming {
		out = with(out, "direction", "in")
	}
	var exclude []string
	for _, p := range l.exclude {
		exclude = append(exclude, p.selector())
	}
	if len(exclude) > 0 {
		out = with(out, "exclude", exclude)
	}
	if window := l.at.bounded("prefetchSize", 0, 10_000); window > 0 {
		out = with(out, "window", window)
	}
	return out
}
