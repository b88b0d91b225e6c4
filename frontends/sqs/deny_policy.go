package sqs

import (
	"context"
	"strings"
	"time"

	"github.com/go-json-experiment/json"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/wait"
)

// These constants limit the scan in warnAboutDenyPolicies. The broker does not enforce Deny statements in SQS policies,
// so a new primary scans all queues and logs a warning for policies that have one. The scan pauses after each page of
// queues, so that it does not slow down a failover.
const (
	denyScanPage    = 100
	denyScanPause   = 50 * time.Millisecond
	maxDenyWarnings = 100
)

// checkNoDeny returns an error if an SQS access policy has a Deny statement. SQS requests ignore the error if no access
// keys are configured.
//
// The broker stores access policies but does not enforce them. Accepting a Deny statement would let an operator believe
// that the queue is protected.
func checkNoDeny(document string) error {
	p, err := parsePolicy(document)
	if err != nil {
		return nil // checkPolicy reports malformed documents
	}
	for _, statement := range p.statements {
		var s struct{ Effect oneOrMore }
		err := json.Unmarshal(statement, &s, json.MatchCaseInsensitiveNames(true))
		if err != nil {
			return invalidAttribute(attrPolicy)
		}
		for _, effect := range s.Effect {
			if strings.EqualFold(strings.TrimSpace(effect), "Deny") {
				return invalidAttributeFor(attrPolicy, "Deny statements are not enforced. Restrict access with acl_file instead.")
			}
		}
	}
	return nil
}

// warnAboutDenyPolicies waits until access keys are configured, and then logs the queues that have a Deny policy.
func (s *server) warnAboutDenyPolicies(ctx context.Context) {
	select {
	case <-s.keysSet:
	case <-ctx.Done():
		return
	}
	client := s.broker.Client(core.Principal{Broker: true})
	for after, warnings := "", 0; warnings < maxDenyWarnings; {
		names, err := client.Queues(ctx, "", after, denyScanPage)
		for _, name := range names {
			if after = name; client.ReservedQueue(name) {
				continue
			}
			if q, err := client.Queue(ctx, name); err == nil && checkNoDeny(q.Config.Attributes[attrPolicy]) != nil {
				s.host.Logger.Warn("SQS policy has a Deny statement that is not enforced; use acl_file", "queue", name)
				warnings++
			}
		}
		if err != nil || len(names) < denyScanPage {
			return
		}
		if !wait.For(ctx.Done(), denyScanPause) {
			return
		}
	}
}
