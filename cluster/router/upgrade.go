package router

import (
	"encoding/json"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// needsFormat8 reports whether the argument of a call, given by its address, uses a field that v0.1.0 would ignore.
func needsFormat8(argument any) bool {
	usesNewSetting := func(c *settings.QueueConfig) bool { return c.History != 0 || c.DeliveryRate != "" }
	switch in := argument.(type) {
	case *searchCall:
		return in.Options.Filter.NeedsFormat8()
	case *core.MoveOptions:
		return in.Filter.NeedsFormat8()
	case *runMoveCall:
		return in.Task.Filter.NeedsFormat8()
	case *declareCall:
		return usesNewSetting(&in.Config)
	case *configureCall:
		var after settings.QueueConfig
		return json.Unmarshal(in.After, &after) == nil && usesNewSetting(&after)
	}
	return false
}
