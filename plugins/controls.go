package plugins

import "github.com/leasemq/broker/core"

// A Controller lets the client of a frontend advance the broker's time and inject faults; see [core.Controls].
type Controller interface {
	// Control calls f, unless it fails with [core.ErrForbidden] because the principal may not administer the whole node.
	// If the action is not empty, it names the call in the audit log.
	Control(p core.Principal, action string, f func(*core.Controls) error) error
}
