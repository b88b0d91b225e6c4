package admin

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// inRates maps the queues that messages are entering to their rates. The rate of new traffic is 0 until it is measured.
type inRates map[string]float64

func (rates inRates) visit(q *core.Activity) {
	if q.Rates.In > 0 || q.Rates.InUnknown {
		rates[q.Name] = q.Rates.In
	}
}

// add adds the busiest queues of another shard.
func (rates inRates) add(busiest []adminapi.QueueLoad) {
	for _, q := range busiest {
		if q.Stats.InRate != nil {
			rates[q.Name] += *q.Stats.InRate
		}
	}
}

// busiest returns the names of up to limit queues, the highest rate first.
func (rates inRates) busiest(limit int) []string {
	names := slices.SortedFunc(maps.Keys(rates), func(x, y string) int {
		return cmp.Or(cmp.Compare(rates[y], rates[x]), cmp.Compare(x, y))
	})
	return names[:min(limit, len(names))]
}
