package sqs

import (
	"errors"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// parsedPolicy is a queue's Policy attribute with its restrictions.
type parsedPolicy struct {
	document string
	awswire.Restrictions
}

// enforcesPolicies reports whether the restrictions in the queues' policies apply.
func (s *server) enforcesPolicies() bool { return s.keys.Load() != nil && !s.host.Dev }

// enforcesPolicies is like the method of server, but also works before the node has loaded the keys in the configuration.
func (p *Plugin) enforcesPolicies() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	hasKeys := p.keys != nil || len(p.config.AccessKeys) > 0
	return hasKeys && !p.host.Dev
}

// checkNoDeny refuses a policy that would let its author believe in a protection that the broker cannot enforce.
func checkNoDeny(document string) error {
	if awswire.ParseRestrictions(document).Deny != "" {
		return invalidAttributeFor(attrPolicy, awswire.TextNoDeny)
	}
	return nil
}

// restrictionsOf returns what the policy of q forbids on this broker. The result is valid until the next call.
func (req *request) restrictionsOf(q *core.Queue) *awswire.Restrictions {
	document := q.Config.Attributes[attrPolicy]
	if !req.server.enforcesPolicies() {
		document = ""
	}
	if document != req.lastPolicy.document {
		req.lastPolicy = parsedPolicy{document, awswire.ParseRestrictions(document)}
	}
	return &req.lastPolicy.Restrictions
}

// enforcePolicy refuses the request if the policy of q forbids the named action, or closes the queue.
func (req *request) enforcePolicy(q *core.Queue, action string) error {
	if q.Config.Attributes[attrPolicy] == "" {
		return nil
	}
	if !req.isSecure() && req.restrictionsOf(q).NeedsTLS("sqs:"+action) {
		return fail(faultAccessDenied, "The Policy of the queue %s requires HTTPS (aws:SecureTransport).", q.Name)
	}
	if req.managesPolicy() {
		return nil
	}
	return req.checkOpen(q)
}

// enforcePolicyOf is like enforcePolicy for an action that does not look up its queue. That action reports a missing queue or
// permission.
func (req *request) enforcePolicyOf(name string) error {
	if !req.server.enforcesPolicies() || req.client.Check(core.OnQueue(access.See, name)) != nil {
		return nil
	}
	q, err := req.client.Queue(uncancelable(), name)
	switch {
	case errors.Is(err, core.ErrNoQueue):
		return nil
	case err != nil:
		return err
	}
	return req.enforcePolicy(&q, req.action)
}

// checkOpen refuses the use of a queue whose policy has a Deny statement that the broker cannot enforce.
func (req *request) checkOpen(q *core.Queue) error {
	if deny := req.restrictionsOf(q).Deny; deny != "" {
		return fail(faultAccessDenied, "The queue %s is closed, because the broker cannot enforce %s in its Policy. "+
			"Remove that statement, and restrict access with acl_file instead.", q.Name, deny)
	}
	return nil
}

// managesPolicy reports whether the request does no more than find a queue, or read or change its policy.
func (req *request) managesPolicy() bool {
	isOther := func(name text) bool { return name.view() != attrPolicy }
	switch req.action {
	case "GetQueueUrl", "AddPermission", "RemovePermission":
		return true
	case "GetQueueAttributes":
		return !slices.ContainsFunc(req.params.names, isOther)
	case "SetQueueAttributes":
		return !slices.ContainsFunc(req.params.attributes, func(a pair) bool { return isOther(a.name) })
	}
	return false
}

// isSecure returns the value of aws:SecureTransport. A client could forge X-Forwarded-Proto, but would only expose its own
// requests.
func (req *request) isSecure() bool {
	return frontends.IsTLS(req.http.Conn()) || req.http.RemoteIP().IsLoopback() || req.forwardedFromHTTPS()
}
