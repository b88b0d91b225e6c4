package node

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
)

// check validates a write through the API by the rules for files, and returns warnings about it. An error wraps
// definitions.ErrInvalid or core.ErrUpgradePending, and is a *definitions.OpError if one operation causes it.
func (a *accessState) check(ops ...definitions.Op) (warnings []string, err error) {
	changes := entriesOf(ops)
	for i, e := range changes {
		if e.Removed() {
			continue
		}
		if err := a.checkEntry(e); err != nil {
			return nil, invalidOp(ops, i, err)
		}
		if err := a.node.policies.check(e); err != nil {
			return nil, &definitions.OpError{Index: i, Err: err}
		}
	}
	plan := a.plan(changes)
	acl := cmp.Or(plan.acl, new(access.Policy))
	for i, op := range ops {
		if err := acl.CheckNesting(op.Name); op.Kind == definitions.KindPermission && err != nil {
			return nil, invalidOp(ops, i, err)
		}
	}
	if changed := plan.byKind[definitions.KindPolicy]; changed != nil {
		if err := a.checkPolicies(ops, a.node.definitions.Policies(changed...)); err != nil {
			return nil, err
		}
	}
	if err := a.checkRoles(ops, plan); err != nil {
		return nil, err
	}
	warnings = slices.Concat(plan.keptKeyWarnings(), plan.emptiedChecks(), definitionHints(changes),
		ruleWarnings(plan.byKind[definitions.KindPermission]))
	added := plan.added
	if added[definitions.KindAccessKey] && !a.servesSQS() {
		warnings = append(warnings, "access keys have no effect while the SQS frontend is turned off")
	}
	if a.node.config.Storage.InMemory && slices.ContainsFunc(changes, mayRevoke) {
		warnings = append(warnings, "this broker keeps its data in memory, so a restart undoes the change; "+
			"a lasting revocation needs a file, such as users_file, acl_file or a listener's client_crl_file")
	}
	addsCredentials := added[definitions.KindUser] || added[definitions.KindAccessKey]
	if added[definitions.KindPermission] && !addsCredentials && !a.Authenticates() && acl.Named() {
		warnings = append(warnings, "permissions for users have no effect yet: "+
			"all clients are anonymous until you add a user or an access key")
	}
	return warnings, nil
}

// ruleWarnings describes the rules of the permissions that may not do what their author meant.
func ruleWarnings(permissions []definitions.Entry) (warnings []string) {
	for _, e := range permissions {
		if s := sectionOf(e); s != nil {
			warnings = append(warnings, s.Warnings(e.Name)...)
		}
	}
	slices.Sort(warnings)
	if more := len(warnings) - maxHints; more > 0 {
		return append(warnings[:maxHints], fmt.Sprintf("%d more rules may not mean what they appear to mean", more))
	}
	return warnings
}

// mayRevoke reports whether a changed entry may take away access that a broker without the API's entries would grant.
func mayRevoke(e definitions.Entry) bool {
	switch e.Kind {
	case definitions.KindUser, definitions.KindAccessKey, definitions.KindRole:
		return e.Removed()
	case definitions.KindDisabled:
		return !e.Removed()
	}
	return e.Kind == definitions.KindPermission
}

// checkExternalName returns an error if disabling a name that has no password, key or role would certainly block nobody.
func (a *accessState) checkExternalName() error {
	n := a.node
	adminCertificates := n.config.Admin.TLSListen != "" && n.config.ClientAuth("admin_tls").CAFile != ""
	if adminCertificates || n.config.Admin.OIDC.Enabled() || n.plugins.HasExternalLogins() {
		return nil
	}
	nameless := ""
	for _, p := range n.plugins.Enabled() {
		for _, l := range p.Listeners() {
			if n.config.CertificateLogin(l.Name) {
				return nil
			}
			if l.TLS && n.config.ClientAuth(l.Name).CAFile != "" {
				nameless = l.Name
			}
		}
	}
	switch {
	case nameless != "":
		return fmt.Errorf("certificates do not name users here; to revoke one, use listeners.%s.client_crl_file", nameless)
	case !a.Authenticates():
		return errors.New("all clients are anonymous")
	}
	return nil
}

// checkRoles refuses changes of roles after which nobody could administer the broker. Other changes with that effect only
// need confirmation, so that a compromised administrator can always be disabled.
func (a *accessState) checkRoles(ops []definitions.Op, plan *accessPlan) error {
	first := slices.IndexFunc(ops, func(op definitions.Op) bool { return op.Kind == definitions.KindRole })
	if first < 0 || !plan.locksOut() {
		return nil
	}
	reason := "the first role makes the admin API require a login, " +
		"so first add an administrator with 'broker user add NAME --role admin'"
	if a.enforces(definitions.KindRole) {
		reason = "no administrator would remain; first give another user the admin role"
	}
	return &definitions.OpError{Index: first, Err: fmt.Errorf("%w: %s", definitions.ErrInvalid, reason)}
}

func invalidOp(ops []definitions.Op, i int, err error) error {
	return &definitions.OpError{Index: i, Err: fmt.Errorf("%w: %s: %w", definitions.ErrInvalid, ops[i].Key, err)}
}

func (a *accessState) checkEntry(e definitions.Entry) error {
	switch e.Kind {
	case definitions.KindUser, definitions.KindAccessKey:
		p, store := a.node.plugins.CredentialStore(e.Kind)
		if p == nil {
			return errors.New("no plugin in this build checks such credentials")
		}
		return p.Call("CheckCredential", func() error { return store.CheckCredential(e.Name, credentialOf(e)) })
	case definitions.KindPermission:
		stored, _ := a.node.definitions.Get(e.Kind, e.Name)
		return sectionOf(e).CheckChange(e.Name, sectionOf(stored))
	case definitions.KindRole:
		role := definitions.Decode[definitions.Role](e).Role
		if !slices.Contains([]string{"monitor", "operator", "admin"}, role) {
			return fmt.Errorf("invalid role %.100q: use monitor, operator or admin", role)
		}
		if !configs.ValidRoleSubject(e.Name) {
			return errors.New("use a user name, cert:NAME, jwt:NAME, oidc:NAME or group:NAME; " +
				"the role of a token is set in admin.tokens")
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

var policyErrorPattern = regexp.MustCompile(`^policies\[(\d+)\][.: ]*(.*)`)

// policyProblems validates policies as if they were in the node's configuration file.
func (a *accessState) policyProblems(policies []definitions.Entry) (problems []policyProblem) {
	c := a.node.config
	c.Queues = *a.node.reloads.queues.Load()
	var err error
	c.Policies, err = decodePolicies(policies)
	c.Queues = withTargets(c.Queues, c.Policies)
	if err = errors.Join(err, a.node.checkReloaded(c)); err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			p := policyProblem{text: line}
			if m := policyErrorPattern.FindStringSubmatch(line); m != nil {
				if i, err := strconv.Atoi(m[1]); err == nil && i < len(policies) {
					p = policyProblem{policies[i].Key, m[2]}
				}
			}
			problems = append(problems, p)
		}
	}
	return problems
}
