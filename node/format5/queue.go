package format5

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// Prefixes of the names of internal queues.
const (
	sessionQueues = "mqtt/"
	durableQueues = "dsub/"
	globalQueues  = durableQueues + "~/" // durable subscriptions without a client ID
)

// hashedGroup matches the name of a $share group's queue if a hash replaces the group's name. Format 7 keeps half of it.
var hashedGroup = regexp.MustCompile(`^share/%([0-9a-f]{32})[0-9a-f]{32}/`)

// queueRecord has the layout of both formats, apart from the two renamed settings in queueConfig.
type queueRecord struct {
	Name       string              `json:"name"`
	ID         change.QID          `json:"id"`
	CreatedAt  int64               `json:"created_at"`
	ModifiedAt int64               `json:"modified_at"`
	Config     queueConfig         `json:"config"`
	Creator    *string             `json:"creator,omitzero"`
	UsedUntil  int64               `json:"used_until,omitzero"`
	Placement  *settings.Placement `json:"placement,omitzero"`
	HomeID     change.QID          `json:"home_id,omitzero"`

	KeepDefaults bool `json:"keep_defaults,omitzero"` // only in format 7
}

type queueConfig struct {
	settings.QueueConfig
	Marks    settings.DeliveryRecords `json:"marks,omitzero"`
	Routes   settings.Forwarding      `json:"routes,omitzero"`
	Defaults *queueConfig             `json:"defaults,omitzero"`
}

// renameSettings moves the values of the renamed settings to their present fields.
func (c *queueConfig) renameSettings() {
	c.DeliveryRecords, c.Marks = c.Marks, 0
	c.Forwarding, c.Routes = c.Routes, settings.Forwarding{}
	if i := slices.Index(c.Explicit, "marks"); i >= 0 {
		c.Explicit = slices.Delete(c.Explicit, i, i+1)
		c.SetExplicit("delivery_records")
	}
	for old, name := range map[string]string{
		"stomp.auto-delete":     "destination.auto-delete",
		"stomp.user":            "destination.user",
		"subscription.frontend": "destination.frontend",
	} {
		if value, ok := c.Attributes[old]; ok {
			delete(c.Attributes, old)
			c.Attributes[name] = value
		}
	}
	if c.Defaults != nil {
		c.Defaults.renameSettings()
	}
}

func decodeQueue(value []byte) (q queueRecord, err error) {
	text, ok := strings.CutPrefix(string(value), "\x01")
	if !ok {
		return q, errUnsupported
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(&q); err != nil {
		return q, fmt.Errorf("%w: %w", errUnsupported, err)
	}
	q.Config.renameSettings()
	return q, nil
}

// queue converts a queue's settings. The core adapts their defaults when it reads them, as it does for early records of
// format 7. It must not if the store cannot tell a default from a chosen value.
func (c *converter) queue(value []byte) ([]byte, error) {
	q, err := decodeQueue(value)
	if err != nil {
		return nil, err
	}
	cfg := &q.Config
	switch {
	case strings.HasPrefix(q.Name, sessionQueues):
		cfg.Charge = settings.ChargeNone
	case strings.HasPrefix(q.Name, durableQueues):
		cfg.Charge = settings.ChargeSubscription
		if cfg.Attributes == nil {
			cfg.Attributes = map[string]string{}
		}
		if cfg.Attributes["destination.frontend"] == "" {
			cfg.Attributes["destination.frontend"] = "stomp"
		}
	default:
		q.KeepDefaults = !c.recordsChoices
	}
	q.Name = c.queueName(q.Name)
	cfg.Redelivery.DeadLetterQueue = c.queueName(cfg.Redelivery.DeadLetterQueue)
	cfg.Forwarding.ForwardTo = c.queueName(cfg.Forwarding.ForwardTo)
	for i, name := range cfg.Forwarding.CopyTo {
		cfg.Forwarding.CopyTo[i] = c.queueName(name)
	}
	text, err := json.Marshal(&q)
	return append([]byte{1}, text...), err
}

func (c *converter) queueName(old string) string {
	if name, ok := c.renamed[old]; ok {
		return name
	}
	return old
}

// planNames finds the sessions and subscriptions whose queues get another name. It also sets recordsChoices.
func (c *converter) planNames() error {
	taken := map[string]string{}
	plan := func(old, name, user string) error {
		if other, ok := taken[name]; ok && other != old {
			return fmt.Errorf("%w: the queues %q and %q would both be named %q", errUnsupported, other, old, name)
		}
		if len(name) > settings.MaxQueueNameBytes {
			return fmt.Errorf("%w: the name of queue %q is too long to include its user %q", errUnsupported, old, user)
		}
		taken[name] = old
		if name != old {
			c.renamed[old] = name
			c.owners[old] = user
		}
		return nil
	}
	const sessions = "a" + clientRecords + state.Prefix
	err := c.old.Scan(sessions, func(key, value []byte) error {
		r := change.Reader{Rest: value}
		r.Take(3) // two versions and the flags
		clientID := string(r.Bytes())
		user := string(r.Bytes())
		return plan(state.Queue(string(key[len(sessions):])), state.Queue(state.SessionKey(user, clientID)), user)
	})
	if err != nil {
		return err
	}
	return c.old.Scan("q", func(key, value []byte) error {
		q, err := decodeQueue(value)
		if err != nil {
			return fmt.Errorf("cannot convert %s: %w", c.describe(key), err)
		}
		if q.Creator != nil || q.Config.Defaults != nil || len(q.Config.Explicit) > 0 {
			c.recordsChoices = true
		}
		if hashedGroup.MatchString(q.Name) {
			return plan(q.Name, hashedGroup.ReplaceAllString(q.Name, "share/%%${1}/"), "")
		}
		if !strings.HasPrefix(q.Name, durableQueues) {
			return nil
		}
		name, err := c.durableName(q.Name)
		if err != nil {
			return err
		}
		user := q.Config.Attributes["destination.user"]
		return plan(q.Name, durableQueues+userScope(user)+name, user)
	})
}

// durableName returns the part of a durable subscription's queue name that follows the user. If it contains the topic,
// special characters in that are now escaped differently.
func (c *converter) durableName(queue string) (string, error) {
	segments := strings.Split(strings.TrimPrefix(queue, durableQueues), "/")
	if !strings.HasPrefix(queue, globalQueues) || len(segments) != 3 {
		return strings.Join(segments, "/"), nil
	}
	prefix := "a" + bindingRecords + withLength(queue, "")
	err := c.old.Scan(prefix, func(key, _ []byte) error {
		// After a multi-level wildcard, the name may have more of the client's pattern than the filter has.
		if !strings.Contains(segments[1], ">.") {
			segments[1] = escapeName(string(match.AppendDotted(nil, string(key[len(prefix):]))))
		}
		return nil
	})
	return strings.Join(segments, "/"), err
}

// escapeName and userScope build names as package destination does in format 7.
func escapeName(s string) string {
	if s == "~" {
		return "%7E"
	}
	return strings.NewReplacer("%", "%25", "/", "%2F").Replace(s)
}

func userScope(user string) string {
	const maxUserBytes = 64
	switch name := escapeName(user); {
	case name == "":
		return ""
	case len(name) <= maxUserBytes:
		return name + "/"
	}
	sum := sha256.Sum256([]byte(user))
	return "%%" + hex.EncodeToString(sum[:16]) + "/"
}

// publisherID converts the ID by which a no-local subscription recognizes its own client.
func publisherID(old, user string) string {
	switch protocol, clientID, _ := strings.Cut(old, ":"); protocol {
	case "mqtt":
		return "mqtt:" + state.SessionKey(user, clientID)
	case "stomp":
		return "destination:" + userScope(user) + escapeName(clientID)
	}
	return old
}
