package router

import "github.com/leasemq/broker/core"

// SealIfEmpty makes one attempt to seal this shard with the given survey, and reports whether the shard is sealed.
func (r *Router) SealIfEmpty(survey func() (core.Totals, error)) (bool, error) {
	err := r.drainer.sealIfEmpty(survey)
	return r.shards.sealed.Load(), err
}

const MaxTombstones = maxTombstones
