package admin

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
)

func apiPolicy(e definitions.Entry) adminapi.Policy {
	stored := definitions.Decode[definitions.Policy](e)
	p := adminapi.Policy{
		Name:    e.Name,
		Match:   stored.Match,
		ApplyTo: stored.ApplyTo,
		Order:   stored.Order,
		Source:  versionedSource(e),
	}
	_ = p.Settings.UnmarshalJSON(stored.Settings) // validated before they were stored
	return p
}

func policyOp(p adminapi.Policy) definitions.Op {
	return definitions.Put(definitions.KindPolicy, p.Name, definitions.Policy{
		Match:    p.Match,
		ApplyTo:  p.ApplyTo,
		Order:    p.Order,
		Settings: definitions.Encode(p.Settings),
	})
}

// policies returns the policies that the changes would leave, in order of precedence.
func (d definitionsAPI) policies(changes []definitions.Entry) (list []adminapi.Policy) {
	for _, e := range d.store.Policies(changes...) {
		list = append(list, apiPolicy(e))
	}
	return list
}

// shownPolicies returns the stored policies as a client sees them, in order of precedence.
func (d definitionsAPI) shownPolicies() []adminapi.Policy {
	list := d.policies(nil)
	stored := configPolicies(list)
	for i := range list {
		showOverflow(&list[i], stored)
	}
	return list
}

// shownPolicy is like shownPolicies for one entry.
func (d definitionsAPI) shownPolicy(e definitions.Entry) adminapi.Policy {
	p := apiPolicy(e)
	showOverflow(&p, configPolicies(d.policies(nil)))
	return p
}

// showOverflow states the overflow of a limit on durable subscriptions that an earlier release has stored without one. The
// policy can then be edited, exported and imported.
func showOverflow(p *adminapi.Policy, stored []configs.Policy) {
	if queuesettings.DropsImplicitly(configPolicy(*p), stored) {
		p.Settings["overflow"] = "drop-oldest"
	}
}

func configPolicy(p adminapi.Policy) configs.Policy {
	return configs.Policy{Match: p.Match, ApplyTo: p.ApplyTo, Queue: p.Settings.Queue()}
}

func configPolicies(policies []adminapi.Policy) (list []configs.Policy) {
	for _, p := range policies {
		list = append(list, configPolicy(p))
	}
	return list
}

func (d definitionsAPI) listPolicies(_ *backend, r *http.Request) (adminapi.PolicyList, error) {
	p, err := newPager[adminapi.Policy](r, maxDefinitions, "precedence", "name")
	if err != nil {
		return adminapi.PolicyList{}, err
	}
	for i, policy := range d.shownPolicies() {
		key := listKey{text: fmt.Sprintf("%06d", i)}
		if p.sort == "name" {
			key.text = policy.Name
		}
		if p.matches(policy.Name, policy.Match) {
			p.add(key, policy)
		}
	}
	policies, next, count := p.page()
	return adminapi.PolicyList{Policies: policies, Next: next, Count: count}, nil
}

func (d definitionsAPI) putPolicy(a *backend, r *http.Request, b rawBody[adminapi.Policy]) (adminapi.Applied, error) {
	var p adminapi.Policy
	if err := decodeNamed(r, b, &p, &p.Name); err != nil {
		return adminapi.Applied{}, err
	}
	old, _ := d.store.Get(definitions.KindPolicy, p.Name)
	stored := queuesettings.Targets(apiPolicy(old).Settings.Queue())
	if err := a.checkSpelling(r.Context(), queuesettings.Targets(p.Settings.Queue()), stored); err != nil {
		return adminapi.Applied{}, err
	}
	if err := a.checkTargets(r.Context(), p, nil); err != nil {
		return adminapi.Applied{}, err
	}
	return d.changeEntry(a, r, policyOp(p))
}

// checkTargets requires the queues to which a policy forwards. Each must exist or be one of the planned queues.
func (a *backend) checkTargets(ctx context.Context, p adminapi.Policy, planned map[string]bool) error {
	q := p.Settings.Queue()
	for _, name := range append([]string{q.ForwardTo}, q.CopyTo...) {
		if name == "" || planned[name] {
			continue
		}
		if _, err := a.client.Queue(ctx, name); errors.Is(err, core.ErrNoQueue) {
			return withHint(fmt.Errorf("%w: the policy forwards to the queue %q, which does not exist",
				definitions.ErrInvalid, name), match.QueueHint(name))
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (a *backend) serveEstimate(
	r *http.Request, b rawBody[adminapi.EstimateRequest],
) (adminapi.DiscardEstimate, error) {
	callerOf(r).dryRun = true
	var req adminapi.EstimateRequest
	if err := unmarshalDefinitions(b, &req); err != nil {
		return adminapi.DiscardEstimate{}, badJSON(err)
	}
	if _, err := a.compile(req.Policies); err != nil && !isRepeated(r) {
		return adminapi.DiscardEstimate{}, fmt.Errorf("%w: %w", definitions.ErrInvalid, err)
	}
	return a.estimate(r, req)
}

func (a *backend) compile(policies []adminapi.Policy) (settings.Policies, error) {
	return queuesettings.CompilePolicies(configPolicies(policies), a.setAttributes)
}

// estimate adds up what all shards would discard.
func (a *backend) estimate(r *http.Request, req adminapi.EstimateRequest) (out adminapi.DiscardEstimate, err error) {
	policies, _ := a.compile(req.Policies) // a problem that files have caused does not keep the policies from applying
	edits := map[string]func(*settings.QueueConfig) error{}
	resharded := false // the partitions would get other shares of the limits
	for _, q := range req.Queues {
		edits[q.Name] = func(c *settings.QueueConfig) error {
			before := c.Shards
			err := q.Settings.Apply(c, a.setAttributes)
			if c.DropsOldest() && !c.Shards.Equal(before) {
				resharded = true
			}
			return err
		}
	}
	losses, err := a.engine.PreviewPolicies(r.Context(), policies, edits)
	if err != nil {
		return out, err
	}
	total := newDiscardEstimate(losses, false).Messages
	body, err := json.Marshal(req)
	if err != nil {
		return out, err
	}
	r = r.Clone(r.Context())
	r.Method = adminapi.EstimateDiscards.Method
	r.URL = &url.URL{Path: adminapi.EstimateDiscards.Path}
	others, missing := fanOutBody[adminapi.DiscardEstimate](a, r, body)
	for _, other := range others {
		losses = append(losses, other.Queues...)
		total = total + other.Messages
		resharded = resharded || other.Partial
	}
	out = newDiscardEstimate(losses, resharded || len(missing) > 0)
	out.Messages = total // a shard lists only the queues that lose the most
	return out, nil
}
