package amqp

import (
	"context"
	"strconv"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/internal/fairshare"
)

const (
	maxDemandBytes = 60 << 10 // a report must fit in one frame of a bridge
	demandTimeout  = time.Second
)

// reportDemand responds to convert.DemandProperty, if the link has it. Only an authorized bridge learns of selectors.
func (c *conn) reportDemand(theirs, ours *wire.Attach) error {
	prefix, asked := theirs.Properties.Lookup(convert.DemandProperty).Bytes()
	if !asked || !c.bridge {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.Context(), demandTimeout)
	defer cancel()
	all, err := c.Client.Demand(ctx, string(prefix))
	if err != nil {
		return err
	}
	fairshare.Interleave(all, func(d core.Demand) string { return d.User })
	list, start := wire.BeginCompound(nil, wire.CodeList)
	count := 0
	for _, d := range all {
		hidden := d.Selector != "" && !c.Client.IsBridge()
		if hidden || len(d.Queue)+len(d.Selector) > (maxDemandBytes-len(list))/2 {
			continue // no entry takes more than half of the remaining room
		}
		for _, text := range []string{d.Queue, d.Selector, strconv.FormatInt(d.At, 10)} {
			list = wire.AppendBytes(list, wire.CodeString, text)
			count++
		}
	}
	ours.Properties = wire.Map(wire.Symbol(convert.DemandProperty), wire.EndCompound(list, start, count))
	return nil
}
