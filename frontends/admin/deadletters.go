package admin

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// deadLetterSurvey is what shards know about their dead-letter queues without loading them.
type deadLetterSurvey struct {
	Messages queueScores     `json:"messages"` // of the queues that are not empty; may include a few other queues
	Holders  map[string]bool `json:"holders"`  // queues that hold dead letters, whether or not a setting names them
}

func (a *backend) deadLetters(r *http.Request) (list adminapi.DeadLetters, _ error) {
	p, err := newPager[string](r, maxDeadLetters, "stored", "name", "messages")
	if err != nil {
		return list, err
	}
	var survey deadLetterSurvey
	if p.sort != "stored" {
		if survey, err = a.surveyDeadLetters(r); err != nil {
			return list, err
		}
		if isRepeated(r) {
			callerOf(r).alternative = survey
			return list, nil
		}
	}
	key := func(name string) listKey {
		switch p.sort {
		case "stored":
			return listKey{-float64(len(name)), name} // as in compareDeadLetterNames
		case "messages":
			return listKey{survey.Messages[name], name}
		}
		return listKey{text: name}
	}
	if p.defaultOrder {
		p.after = key(p.after.text)
	}
	size := scanPage
	if p.plain() {
		size = p.limit + 1
	}
	offer := func(name string) bool { return !p.matches(name) || p.add(key(name), name) }
	for after, more := p.start(), true; more; {
		names, err := a.deadLetterNames(r.Context(), after, size)
		if err != nil {
			return list, err
		}
		for i := 0; i < len(names) && more; i++ {
			after = names[i]
			delete(survey.Holders, after)
			more = offer(after)
		}
		more = more && len(names) == size
	}
	for name := range survey.Holders { // those that only other shards know
		offer(name)
	}

	names, next, count := p.page()
	list = adminapi.DeadLetters{Queues: make([]adminapi.DeadLetterQueue, len(names)), Next: next, Count: count}
	for i, name := range names {
		if list.Queues[i], err = a.deadLetterQueue(r.Context(), name); err != nil {
			return adminapi.DeadLetters{}, err
		}
	}
	return list, nil
}

// surveyDeadLetters covers all reachable shards, unless r is repeated.
func (a *backend) surveyDeadLetters(r *http.Request) (deadLetterSurvey, error) {
	s := deadLetterSurvey{queueScores{}, map[string]bool{}}
	catalog := a.engine.Catalog()
	isConfigured, err := catalog.DeadLetterFilter()
	if err != nil {
		return s, err
	}
	_, err = a.engine.Survey(r.Context(), func(q core.Activity) {
		if q.Messages > 0 && (isFallbackQueue(q.Name) || isConfigured(q.Name)) {
			s.Messages[q.Name] = float64(q.Messages)
		}
	})
	if err != nil {
		return s, err
	}
	for _, name := range catalog.DeadLetterHolders() {
		if catalog.HoldsDeadLetters(name) {
			s.Holders[name] = true
			s.Messages[name] = max(s.Messages[name], 1) // Survey can skip an idle queue
		}
	}
	others, _ := fanOut[deadLetterSurvey](a, r) // the statistics of a queue say whether they lack a shard
	for _, other := range others {
		s.Messages.merge([]queueScores{other.Messages}, "messages")
		maps.Copy(s.Holders, other.Holders)
	}
	return s, nil
}

func (a *backend) deadLetterQueue(ctx context.Context, name string) (adminapi.DeadLetterQueue, error) {
	out := adminapi.DeadLetterQueue{Name: name}
	sources, err := a.client.Sources(ctx, name, "", maxDeadSources+1)
	if err != nil {
		return out, err
	}
	out.MoreSources = len(sources) > maxDeadSources
	out.Sources = append([]string{}, sources[:min(len(sources), maxDeadSources)]...)
	q, err := a.describeQueue(ctx, name)
	if errors.Is(err, core.ErrNoQueue) {
		out.Missing = true
		out.OnDemand = len(sources) == 0 || slices.ContainsFunc(sources, func(name string) bool {
			source, err := a.client.Queue(ctx, name)
			return err == nil && source.Config.Redelivery.OnDemand()
		})
		return out, nil
	}
	out.Stats = q.Stats
	return out, err
}
