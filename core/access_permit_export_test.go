package core

import (
	"context"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
)

// Authorizers returns a call of each function that issues permits, for a queue or topic with the given name.
func Authorizers(ctx context.Context, c *Client, name string) map[string]func() (usable bool, _ error) {
	usable := func(p permit, err error) (bool, error) { return p != permit{}, err }
	cfg := new(settings.QueueConfig)
	return map[string]func() (bool, error){
		"authorize":        func() (bool, error) { return usable(c.authorize(access.Read, name)) },
		"authorizeAttach":  func() (bool, error) { return usable(c.authorizeAttach(name)) },
		"authorizeOwner":   func() (bool, error) { return usable(c.authorizeOwner(access.Write, scheduleQueue)) },
		"authorizeTopic":   func() (bool, error) { return usable(c.authorizeTopic(OnTopic(access.Write, name))) },
		"authorizeBind":    func() (bool, error) { return usable(c.authorizeBind(name, name)) },
		"authorizeMove":    func() (bool, error) { return usable(c.authorizeMove(&MoveOptions{Source: name})) },
		"authorizePublish": func() (bool, error) { return usable(c.authorizePublish(&TopicPublish{Topic: name})) },

		"authorizeDeclareMemory": func() (bool, error) { return usable(c.authorizeDeclareMemory(name, cfg)) },
		"authorizeDeclare": func() (bool, error) {
			p, _, err := c.authorizeDeclare(ctx, name, cfg, nil)
			return usable(p, err)
		},
	}
}
