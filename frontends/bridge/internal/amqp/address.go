package amqp

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/destination"
)

// maxRoutingKeyBytes is RabbitMQ's limit. It ends the session if a message has a longer key.
const maxRoutingKeyBytes = 255

// Address implements [driver.Addresser]. LeaseMQ and RabbitMQ have percent-encoded addresses, which can express any name.
// ActiveMQ and Artemis have no escapes, so a name that has a meaning in their addresses is refused.
func (c *conn) Address(template, name string, topic bool) (string, error) {
	if topic {
		template = cmp.Or(template, "topic://"+driver.Placeholder)
		name = string(match.AppendDotted(nil, name))
	}
	template = cmp.Or(template, driver.Placeholder)
	if topic && c.peer == convert.LeaseMQ { // it would reject each message as invalid
		if err := checkTopicTemplate(template); err != nil {
			return "", fmt.Errorf("the link's address is invalid: %w", err)
		}
	}
	before, after, found := strings.Cut(template, driver.Placeholder)
	if !found {
		return template, nil
	}
	if strings.HasPrefix(before, "/queues/") || strings.HasPrefix(before, "/exchanges/") {
		if c.peer == convert.RabbitMQ && strings.HasPrefix(before, "/exchanges/") && len(name) > maxRoutingKeyBytes {
			return "", driver.Poison("RabbitMQ limits a routing key to %d bytes", maxRoutingKeyBytes)
		}
		return before + url.PathEscape(name) + after, nil
	}
	if !changesMeaning(before, name, after) {
		return before + name + after, nil
	}
	rabbitQueue := c.peer == convert.RabbitMQ && !topic
	acceptsLiteral := c.peer == convert.LeaseMQ || rabbitQueue
	if address, ok := literalAddress(before, name, after); ok && acceptsLiteral {
		return address, nil
	}
	return "", driver.Poison("the remote's addresses cannot express the name %.300q, "+
		"because some of its characters have a special meaning there", name)
}

// checkTopicTemplate returns an error if LeaseMQ accepts no message at the addresses of a template.
func checkTopicTemplate(template string) error {
	n, _, err := convert.ParseAddress(strings.Replace(template, driver.Placeholder, "x", 1), true)
	isWildcard := func(level string) bool { return level == "*" || level == ">" || level == "#" }
	if err == nil && slices.ContainsFunc(strings.Split(n.Text, "."), isWildcard) {
		return fmt.Errorf("%.300q has a wildcard", template)
	}
	return err
}

// changesMeaning reports whether some broker would take a name for more than a name if it stood between two texts: for a
// list, options, a wildcard, another kind of destination, or a name without its surrounding spaces.
func changesMeaning(before, name, after string) bool {
	address := before + name + after
	neutral := before + "x" + after
	for _, special := range []string{",", "?", "*", ">", "#", "://", "::", destination.StatisticsPrefix} {
		if strings.Count(address, special) > strings.Count(neutral, special) {
			return true
		}
	}
	startsName := before == "" || strings.HasSuffix(before, "/")
	specialPrefix := strings.HasPrefix(name, "/") || strings.HasPrefix(name, "ID:")
	if startsName && specialPrefix {
		return true
	}
	altersPath := strings.HasPrefix(before, "/") && strings.ContainsAny(name, "/%")
	return altersPath || name != strings.TrimSpace(name)
}

// literalAddress returns the percent-encoded form of an address that names one queue or topic.
func literalAddress(before, name, after string) (string, bool) {
	const mark = "\x00" // no name contains it
	n, options, err := convert.ParseAddress(before+mark+after, false)
	if err != nil || n.Kind >= destination.TempQueue || !strings.Contains(n.Text, mark) ||
		strings.HasPrefix(n.Text, "/") || strings.Contains(n.Text, ",") {
		return "", false
	}
	n.Text = strings.Replace(n.Text, mark, name, 1)
	n.Literal = true
	if options != "" {
		options = "?" + options
	}
	return convert.Address(n) + options, true
}
