package activemq

import (
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
)

const maxCopies = 16 // the limit of copy_to

// virtualTopic is an entry of topics.virtual.
type virtualTopic struct {
	Match  string `json:"match"`
	Prefix string `json:"prefix"`
}

func defaultVirtualTopics() []virtualTopic { return []virtualTopic{{"VirtualTopic.>", "Consumer.*."}} }

// queues returns the pattern of the consumer queues.
func (v virtualTopic) queues() pattern { return pattern{name: v.Prefix + v.Match} }

// topics returns the topics that feed a subset of the consumer queues. The name is empty if there are none.
func (v virtualTopic) topics(queues pattern) pattern {
	return pattern{true, strings.Join(queues.levels()[strings.Count(v.Prefix, "."):], ".")}
}

// routing collects the declared queues and the routes between destinations.
type routing struct {
	queues   map[string]yaml.MapSlice
	bindings []yaml.MapSlice
	virtual  []virtualTopic
}

// destinations converts the destinations that exist from the start, and the virtual ones.
func (c *converter) destinations() {
	r := routing{queues: map[string]yaml.MapSlice{}}
	declared := c.broker.child("destinations")
	for _, p := range declared.listed() {
		if p.topic {
			continue
		}
		if p.wild() {
			declared.note(notes.NotSupported, "the queue %s: a queue's name cannot have wildcards", p.name)
		} else {
			r.declare(p.name)
		}
	}
	for _, e := range declared.all("topic") {
		e.note(notes.NotNeeded, "topic %s: topics need no declaration", e.raw("physicalName"))
	}

	interceptors := c.broker.child("destinationInterceptors")
	for _, e := range interceptors.all("bean", "ref") {
		e.fail(mayRestrictAccess, e.label())
	}
	for _, interceptor := range interceptors.all("virtualDestinationInterceptor") {
		list := interceptor.child("virtualDestinations")
		for _, e := range list.all("virtualTopic") {
			r.virtualTopic(e)
		}
		for _, e := range list.all("compositeQueue") {
			r.compositeQueue(e)
		}
		for _, e := range list.all("compositeTopic") {
			r.compositeTopic(e)
			if len(c.networkConnectors()) > 0 {
				e.note(notes.Changed,
					"%s: every site that has this rule stores a copy, so consumers can get a message TWICE; "+
						"exclude the topic from the links", e.label())
			}
		}
	}

	if len(r.queues) > 0 {
		c.set("queues", r.queues)
	}
	if len(r.bindings) > 0 {
		c.set("topics.bindings", r.bindings)
	}

	c.virtual = r.virtual
	switch {
	case len(r.virtual) > 0:
		c.set("topics.virtual", r.virtual)
	case interceptors != nil:
		interceptors.note(notes.Changed,
			"destinationInterceptors: the default rule for Consumer.*.VirtualTopic.> stays in effect")
	case c.broker.flag("useVirtualTopics", true):
		c.virtual = defaultVirtualTopics()
	default:
		c.broker.note(notes.Changed, "useVirtualTopics: the default rule for Consumer.*.VirtualTopic.> stays in effect")
	}
}

func (r *routing) declare(name string) {
	if r.queues[name] == nil {
		r.queues[name] = yaml.MapSlice{}
	}
}

func (r *routing) virtualTopic(e *element) {
	prefix := e.get("prefix", "Consumer.*.")
	if e.get("postfix", "") != "" {
		e.omit(notes.NotSupported, "the name of a consumer queue cannot have a postfix")
		return
	}
	for _, name := range splitList(e.get("name", ">")) {
		if _, err := match.ParseVirtualTopic(name, prefix); err != nil {
			e.omit(notes.NotSupported, err.Error())
			continue
		}
		r.virtual = append(r.virtual, virtualTopic{name, prefix})
	}
}

// compositeQueue converts what it can. If a target is left out, the messages also stay in the queue, so that none is lost.
func (r *routing) compositeQueue(e *element) {
	source := pattern{name: e.get("name", "")}
	forward := e.child("forwardTo")
	if source.wild() || source.selector() == "" || forward == nil {
		e.omit(notes.NotSupported, "only a single queue with forwardTo is converted")
		return
	}
	var copies, topics []string
	keep := !e.flag("forwardOnly", true)
	for _, p := range forward.listed() {
		tooMany := !p.topic && len(copies) == maxCopies
		switch {
		case p == source:
			keep = true
		case p.selector() == "" || p.wild() || tooMany:
			keep = true
			forward.note(notes.NotSupported, "forwardTo %s: name at most %d queues, without wildcards; messages stay in %s",
				p.name, maxCopies, source.name)
		case p.topic:
			topics = append(topics, p.filter())
		default:
			copies = appendNew(copies, p.name)
			r.declare(p.name)
		}
	}
	for _, other := range forward.children {
		if !other.used {
			keep = true
			other.omit(notes.NotSupported, "a queue forwards without selectors; all messages stay in "+source.name)
		}
	}
	settings := yaml.MapSlice{}
	switch {
	case len(topics) > 1, len(topics) == 1 && keep:
		forward.note(notes.NotSupported, "forwardTo the topics %s: "+
			"a queue can publish only to one topic, and only instead of storing; messages stay in %s",
			strings.Join(topics, ", "), source.name)
	case len(topics) == 1:
		settings = object("publish_topic", topics[0])
	case !keep && len(copies) > 0:
		settings = object("forward_to", copies[0])
		copies = copies[1:]
	}
	if len(copies) > 0 {
		settings = with(settings, "copy_to", copies)
	}
	r.queues[source.name] = settings
}

func (r *routing) compositeTopic(e *element) {
	filter := pattern{true, e.get("name", "")}.selector()
	forward := e.child("forwardTo")
	if filter == "" {
		e.omit(notes.NotSupported, "a binding cannot express this name")
		return
	}
	if e.flag("forwardOnly", true) {
		e.note(notes.Changed, "forwardOnly of %s: the topic's own subscribers also receive its messages", e.label())
	}
	var bound []pattern
	bind := func(at *element, targets []pattern, condition string) {
		for _, p := range targets {
			if p.topic || p.wild() || slices.Contains(bound, p) {
				at.note(notes.NotSupported, "forwardTo %s: a topic forwards only to queues, once to each", p.name)
				continue
			}
			binding := object("filter", filter, "queue", p.name)
			if condition != "" {
				binding = with(binding, "selector", condition)
			}
			r.declare(p.name)
			r.bindings = append(r.bindings, binding)
			bound = append(bound, p)
		}
	}
	bind(forward, forward.listed(), "")
	for _, filtered := range forward.all("filteredDestination") {
		condition := filtered.get("selector", "")
		if _, err := selector.Parse(condition); err != nil {
			filtered.omit(notes.NotSupported, err.Error())
			continue
		}
		bind(filtered, filtered.patterns(), condition)
	}
}
