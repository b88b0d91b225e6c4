package core

import (
	"context"
	"encoding/binary"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// LinkBindingData is the BindingOptions.Data of the broker's own binding whose queue holds messages for another site.
const LinkBindingData = "bridge"

// maxCopiedQueues limits the queues that message.CopiedAttribute lists.
const maxCopiedQueues = 4096

// A Mesh is the bridge's view of the other sites. It lets the consumer queue of a virtual topic get each message only once,
// although the message can travel both on its topic and in that queue.
//
// A message that leaves on a topic link lists the consumer queues that have stored a copy at this site. At the next site, a
// queue of the same name skips the message, provided that it pulls from this site.
type Mesh interface {
	// Site returns the name of this site.
	Site() string
	// Pulls reports whether a link brings in all messages that wait in the queue of the same name at the given site. It must
	// be fast, and must not call the engine.
	Pulls(site, queue string) bool
	// Spread tries for a limited time to create a new consumer queue at the sites from which a link pulls it.
	Spread(ctx context.Context, queue string)
}

// Site returns the name of this broker among the sites that bridges join. It is empty if the broker has no links.
func (c *Client) Site() string {
	if c.engine.mesh == nil {
		return ""
	}
	return c.engine.mesh.Site()
}

// spread is called for a queue that the client has created. Another site's link spreads the queue by itself, and two sites
// that waited for each other's links would stall.
func (c *Client) spread(ctx context.Context, queue string) {
	if e := c.engine; e.mesh != nil && !c.isLocal && !c.RemoteLink && e.names.consumesVirtualTopic(queue) {
		e.mesh.Spread(ctx, queue)
	}
}

// feedsLink reports whether the binding's queue holds messages for another site.
func (b *binding) feedsLink() bool {
	return b.operator && string(b.Options.Data) == LinkBindingData
}

// copyKey returns a queue's entry in message.CopiedAttribute. It depends on the site and the topic, so that the attribute has
// no effect if the message is relayed, or is published to another topic.
func copyKey(site, topic, queue string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(site + "\x00" + topic + "\x00" + queue)) // never fails
	return h.Sum64()
}

func isCopied(a Attribute) bool {
	return a.Kind == AttributeSystem && a.Name == message.CopiedAttribute
}

// copiedKeys returns the entries of the message's message.CopiedAttribute.
func copiedKeys(m *Message) (keys []uint64) {
	if i := slices.IndexFunc(m.Attributes, isCopied); i >= 0 {
		for v := m.Attributes[i].Value; len(v) >= 8 && len(keys) < maxCopiedQueues; v = v[8:] {
			keys = append(keys, binary.BigEndian.Uint64(v))
		}
	}
	return keys
}

// withoutCopied keeps a bridged message from reaching a queue twice. It removes a queue's binding if the sending site has
// put a copy in its own queue of that name, from which this site pulls. A bridge publishes its messages one by one, so a
// batch keeps all bindings.
func withoutCopied(bindings []*binding, p *TopicPublish, mesh Mesh) []*binding {
	if len(p.Messages) != 1 {
		return bindings
	}
	keys := copiedKeys(&p.Messages[0])
	if keys == nil {
		return bindings
	}
	slices.Sort(keys)
	path := p.Messages[0].Path()
	lastHop := path[strings.LastIndexByte(path, ',')+1:]
	site, _, _ := strings.Cut(lastHop, "/") // each hop is SITE/REMOTE
	return slices.DeleteFunc(bindings, func(b *binding) bool {
		_, copied := slices.BinarySearch(keys, copyKey(site, p.Topic, b.Queue))
		return copied && b.stored() && mesh.Pulls(site, b.Queue)
	})
}

// noteCopied sets f.copied to the entries for the consumer queues among the bindings, if one of these feeds a link.
func (f *fanout) noteCopied(bindings []*binding) {
	f.copied = nil
	mesh := f.engine.mesh
	if mesh == nil || !slices.ContainsFunc(bindings, (*binding).feedsLink) {
		return
	}
	for _, b := range bindings {
		getsAll := b.stored() && b.sel == nil && !b.feedsLink()
		if getsAll && len(f.copied) < 8*maxCopiedQueues && f.engine.names.consumesVirtualTopic(b.Queue) {
			f.copied = binary.BigEndian.AppendUint64(f.copied, copyKey(mesh.Site(), f.publish.Topic, b.Queue))
		}
	}
}

// markCopied adds f.copied to d, a link's copy of message i. If that would exceed a limit, it leaves d unchanged, because a
// duplicate is better than a message that the next site refuses.
func (f *fanout) markCopied(d *pendingMessage, i int, cfg *settings.QueueConfig) {
	original, _ := f.variantFor(i, cfg, false)
	m := *original
	mark := Attribute{Kind: AttributeSystem, Name: message.CopiedAttribute, Value: f.copied}
	m.Attributes = append(slices.DeleteFunc(slices.Clone(m.Attributes), isCopied), mark)
	counted := m.CountedBytes()
	if len(m.Attributes) < MaxAttributes && counted-len(m.Body) <= MaxAttributeBytes-message.MaxPathBytes {
		d.counted = int64(counted)
		d.encode(&m, f.engine.clock)
	}
}
