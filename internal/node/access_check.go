package node

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/queuesettings"
)

// check validates a write through the API by the rules for files, and describes its side effects. An error wraps
// definitions.ErrInvalid, and is a *definitions.OpError if one operation causes it.
func (a *accessState) check(ops ...definitions.Op) (warnings []string, err error) {
	byKind, added := map[definitions.Kind][]definitions.Entry{}, map[definitions.Kind]bool{}
	for i, op := range ops {
		e := definitions.Entry{Key: op.Key, Value: op.Value}
		byKind[e.Kind] = append(byKind[e.Kind], e)
		if e.Removed() {
			continue
		}
		added[e.Kind] = true
		if err := a.checkEntry(e); err != nil {
			return nil, invalidOp(ops, i, err)
		}
	}
	acl, _, _ := a.acl.Load().With(sectionsOf(byKind[definitions.KindPermission])) // checkEntry has reported any error
	for i, op := range ops {
		if err := acl.CheckNesting(op.Name); op.Kind == definitions.KindPermission && err != nil {
			return nil, invalidOp(ops, i, err)
		}
	}
	if changed := byKind[definitions.KindPolicy]; changed != nil {
		if err := a.checkPolicies(ops, a.node.definitions.Policies(changed...)); err != nil {
			return nil, err
		}
	}
	warnings = a.switchWarnings(added)
	if added[definitions.KindPermission] && !added[definitions.KindUser] && !added[definitions.KindAccessKey] && !a.identifiesUsers() && acl.Named() {
		warnings = append(warnings, "permissions for users have no effect yet: all clients are anonymous until you add a user or an access key")
	}
	return warnings, nil
}

func invalidOp(ops []definitions.Op, i int, err error) error {
	return &definitions.OpError{Index: i, Err: fmt.Errorf("%w: %s: %w", definitions.ErrInvalid, ops[i].Key, err)}
}

// switchWarnings describes the checks that entries of the given kinds would turn on.
func (a *accessState) switchWarnings(added map[definitions.Kind]bool) (warnings []string) {
	warn := func(kind definitions.Kind, applies bool, text string) {
		if added[kind] && applies {
			warnings = append(warnings, text)
		}
	}
	s := a.node.plugins
	warn(definitions.KindUser, !s.logins.required(),
		"the first user turns on authentication: STOMP, MQTT, OpenWire and AMQP clients without a valid password are disconnected")
	sqs, _ := s.credentialStore(definitions.KindAccessKey)
	warn(definitions.KindAccessKey, !slices.Contains(s.enabled, sqs), "access keys have no effect while the SQS frontend is turned off")
	warn(definitions.KindAccessKey, !a.enforces(definitions.KindAccessKey),
		"the first access key turns on signature checks: SQS and SNS requests without a valid key are refused")
	warn(definitions.KindPermission, !a.enforces(definitions.KindPermission),
		"the first permission turns on the ACL: every client is denied whatever no permission grants")
	warn(definitions.KindRole, !a.enforces(definitions.KindRole),
		"the first role turns on admin authentication: the admin API and the console require a login")
	return warnings
}

func (a *accessState) checkEntry(e definitions.Entry) error {
	switch e.Kind {
	case definitions.KindUser, definitions.KindAccessKey:
		p, store := a.node.plugins.credentialStore(e.Kind)
		if p == nil {
			return errors.New("no plugin in this build checks such credentials")
		}
		return p.call("CheckCredential", func() error { return store.CheckCredential(e.Name, credentialOf(e)) })
	case definitions.KindPermission:
		return sectionOf(e).Check(e.Name)
	case definitions.KindRole:
		if role := definitions.Decode[definitions.Role](e).Role; !slices.Contains([]string{"monitor", "operator", "admin"}, role) {
			return fmt.Errorf("invalid role %.100q: use monitor, operator or admin", role)
		}
		if !configs.ValidRoleSubject(e.Name) {
			return errors.New("use a user name, cert:NAME, jwt:NAME, oidc:NAME or group:NAME; the role of a token is set in admin.tokens")
		}
	case definitions.KindQuota:
		return checkQuota(limitsOf(e))
	case definitions.KindPolicy:
		if raw := definitions.Decode[definitions.Policy](e).Settings; raw != nil {
			return queuesettings.CheckPolicySettings(raw)
		}
	}
	return nil
}

// maxPublishRate is the limit of the setting quotas.publish_rate.
const maxPublishRate = 1_000_000_000

func checkQuota(limits *statedLimits) error {
	for r := range quota.NumResources {
		switch limit := limits[r]; {
		case limit == nil:
		case *limit < 0:
			return fmt.Errorf("%s: use a positive limit, or 0 for none", r)
		case r == quota.PublishRate && *limit > maxPublishRate:
			return fmt.Errorf("%s: use at most %d", r, maxPublishRate)
		}
	}
	return nil
}

// checkPolicies validates the policies that ops would leave. It ignores the problems that exist without them, which edits of
// files can cause.
func (a *accessState) checkPolicies(ops []definitions.Op, after []definitions.Entry) error {
	known := a.policyProblems(a.node.definitions.Policies())
	for _, p := range a.policyProblems(after) {
		switch i := slices.IndexFunc(ops, func(op definitions.Op) bool { return op.Key == p.policy }); {
		case i >= 0:
			return invalidOp(ops, i, errors.New(p.text))
		case slices.Contains(known, p):
		case p.policy.Name == "":
			return fmt.Errorf("%w: %s", definitions.ErrInvalid, p.text)
		default:
			return fmt.Errorf("%w: %s: %s", definitions.ErrInvalid, p.policy, p.text)
		}
	}
	return nil
}

type policyProblem struct {
	policy definitions.Key // zero if the problem is not that of one policy
	text   string
}

// withTargets adds declarations for the queues to which the policies forward. A policy from the API needs no declared
// targets, because the API checks that they exist.
func withTargets(queues []configs.Queue, policies []configs.Policy) []configs.Queue {
	queues = slices.Clone(queues)
	for _, p := range policies {
		for _, name := range append([]string{p.ForwardTo}, p.CopyTo...) {
			if name != "" && !slices.ContainsFunc(queues, func(q configs.Queue) bool { return q.Name == name }) {
				queues = append(queues, configs.Queue{Name: name})
			}
		}
	}
	return queues
}

// policyProblems validates policies as if they were in the node's configuration file.
func (a *accessState) policyProblems(policies []definitions.Entry) (problems []policyProblem) {
	c := a.node.config
	c.Queues = *a.node.reloads.queues.Load()
	var err error
	c.Policies, err = decodePolicies(policies)
	c.Queues = withTargets(c.Queues, c.Policies)
	if err = errors.Join(err, a.node.checkReloaded(c)); err != nil {
		indexed := regexp.MustCompile(`^policies\[(\d+)\][.: ]*(.*)`)
		for line := range strings.SplitSeq(err.Error(), "\n") {
			p := policyProblem{text: line}
			if m := indexed.FindStringSubmatch(line); m != nil {
				if i, err := strconv.Atoi(m[1]); err == nil && i < len(policies) {
					p = policyProblem{policies[i].Key, m[2]}
				}
			}
			problems = append(problems, p)
		}
	}
	return problems
}
