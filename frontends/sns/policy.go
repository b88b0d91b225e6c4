package sns

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

// restrictions returns what the topic's policy and its data protection policy forbid.
func (r *topicRecord) restrictions() awswire.Restrictions {
	all := awswire.ParseRestrictions(r.Attributes[attrPolicy])
	if all.Deny != "" {
		all.Deny += " in its " + attrPolicy
	} else if deny := awswire.ParseRestrictions(r.DataProtectionPolicy).Deny; deny != "" {
		all.Deny = deny + " in its DataProtectionPolicy"
	}
	return all
}

// checkNewPolicy refuses a document that the broker would store without enforcing it.
func (p *Plugin) checkNewPolicy(name, document string) error {
	if awswire.ParseRestrictions(document).Deny != "" && p.aws.EnforcesPolicies() {
		return invalid("%s: %s", name, awswire.TextNoDeny)
	}
	return nil
}

// checkPolicy refuses the request if the policy of a topic forbids it. Call it after checking the caller's permissions, because
// the error shows that the topic exists.
func (r *request) checkPolicy(t *topic) error {
	s := t.settings.Load()
	closed := s.restrictions.Deny != "" && !r.changesPolicy()
	needsTLS := r.Insecure && s.restrictions.NeedsTLS("sns:"+r.params["Action"])
	switch {
	case needsTLS && r.aws.EnforcesPolicies():
		return denied("The Policy of the topic %s requires HTTPS (aws:SecureTransport)", s.Name)
	case closed && r.aws.EnforcesPolicies():
		return denied("The topic %s is closed, because the broker cannot enforce %s. "+
			"Remove that statement, and restrict access with acl_file instead", s.Name, s.restrictions.Deny)
	}
	return nil
}

func (r *request) changesPolicy() bool {
	switch r.params["Action"] {
	case "AddPermission", "RemovePermission", "PutDataProtectionPolicy":
		return true
	case "SetTopicAttributes":
		return r.params["AttributeName"] == attrPolicy
	}
	return false
}

// checkQueuePolicies refuses a subscription that would let its user write to closed queues.
func (s *service) checkQueuePolicies(names ...string) error {
	for _, name := range names {
		if name == "" || !s.aws.EnforcesPolicies() {
			continue
		}
		q, _ := s.broker.Queue(context.Background(), name) // the queue need not exist yet
		if deny := awswire.ParseRestrictions(q.Config.Attributes[attrPolicy]).Deny; deny != "" {
			return denied("The queue %s is closed, because the broker cannot enforce %s in its Policy", name, deny)
		}
	}
	return nil
}

func denied(format string, args ...any) error {
	return fail(http.StatusForbidden, "AuthorizationError", format, args...)
}

// Warnings implements [plugins.Warner]. It names the closed topics.
func (p *Plugin) Warnings() (warnings []string) {
	s := p.running.Load()
	if s == nil || !p.aws.EnforcesPolicies() {
		return nil
	}
	for _, t := range s.topics.Range {
		if settings := t.(*topic).settings.Load(); settings.restrictions.Deny != "" {
			warnings = append(warnings, fmt.Sprintf("the SNS topic %s is closed to SNS clients, because the broker "+
				"cannot enforce %s; remove that statement, and use acl_file instead",
				settings.Name, settings.restrictions.Deny))
		}
	}
	slices.Sort(warnings)
	if len(warnings) > awswire.MaxListedClosed {
		return append(warnings[:awswire.MaxListedClosed], "more SNS topics are closed by a Deny statement")
	}
	return warnings
}
