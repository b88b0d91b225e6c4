package bridge

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/plugins"
)

// recognized implements [driver.Options.Recognized].
func (s *supervisor) recognized(c *connection, trust message.Trust) {
	c.trusted.Store(trust == message.Trusted)
	c.recognized.Store(trust != message.Foreign)
	warning := ""
	if trust == message.Untrusted {
		warning = fmt.Sprintf("the remote does not accept the link's user as a bridge, "+
			"so messages can lose their type, sender and topic; "+
			"in the remote's acl_file, add the line \"bridge\" below \"user %s\"", cmp.Or(s.remote.User, "NAME"))
	}
	for _, l := range s.links {
		l.status.setWarning(warning)
	}
}

// unpack applies the label of an incoming message.
func (l *link) unpack(m *driver.Incoming) error {
	if m.Label != message.CarriedLabel {
		return m.Message.SetPath(m.Label)
	}
	carried, err := transcode.Unpack(l.client, m.Message.Body)
	if err != nil {
		return err
	}
	m.Message = carried.Message
	m.ID = carried.Key
	return nil
}

// Older data has a message's path in a user attribute, which is ordinary data in any later message.
const (
	oldPathAttribute = "bridge_path"
	// hiddenPathRecord names the record with the time, in Unix milliseconds, from which paths are hidden.
	hiddenPathRecord = "bridge/hidden-path"
)

// pathOf returns the path of a message that is about to leave. It keeps a topic link from sending back the messages with an
// old path that wait in its queue.
func (l *link) pathOf(m *core.Stored) string {
	if path := m.Path(); path != "" || l.Topic == "" || m.EnqueuedAt >= l.hiddenPathSince {
		return path
	}
	for a := range m.AttributeViews {
		if a.Kind == core.AttributeUser && a.Name == oldPathAttribute && message.CheckPath(string(a.Value)) == nil {
			return string(a.Value)
		}
	}
	return ""
}

// hiddenPathSince returns the time in hiddenPathRecord. If there is none, it stores the current time.
func hiddenPathSince(ctx context.Context, b plugins.Broker) int64 {
	client := b.Client(core.Principal{Broker: true})
	now := b.Now()
	value, err := client.Record(ctx, hiddenPathRecord)
	if err != nil {
		return now
	}
	if since, err := strconv.ParseInt(string(value), 10, 64); err == nil {
		return since
	}
	tx := client.Begin()
	if tx.PutRecord(hiddenPathRecord, strconv.AppendInt(nil, now, 10)) == nil {
		_, _ = tx.Commit(ctx) // after a failure, the next primary tries again
	}
	return now
}
