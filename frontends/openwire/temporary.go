package openwire

import (
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// changeDestination handles DestinationInfo, which creates or deletes a destination.
func (c *conn) changeDestination(cmd *wire.DestinationInfo) error {
	name, err := nameOf(cmd.Destination)
	add := cmd.Operation == wire.DestinationAdd
	switch {
	case err != nil:
		return err
	case !add && cmd.Operation != wire.DestinationRemove:
		return throw(classJMS, "destination operation %d is unknown", cmd.Operation)
	case cmd.Destination.IsTemporary() && add:
		if err = c.destinations.CreateTemporary(name); err == nil {
			c.server.writeAdvisories() // a responder may reply on another connection than the one that gets the request
		}
		return err
	case cmd.Destination.IsTemporary():
		return c.destinations.DeleteTemporary(name)
	}
	targets, err := c.destinations.Targets(name)
	if err != nil {
		return err
	}
	if add {
		return c.destinations.EnsureQueues(targets, nil)
	}
	for _, t := range targets {
		if err := c.destinations.Destroy(t); err != nil {
			return err
		}
	}
	return nil
}
