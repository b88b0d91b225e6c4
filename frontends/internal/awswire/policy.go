package awswire

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"path"
	"slices"
	"strings"
)

// TextNoDeny is the reason for refusing a policy whose [Restrictions] have a Deny.
const TextNoDeny = "Deny statements are not enforced, except for aws:SecureTransport. Restrict access with acl_file instead."

// MaxListedClosed is how many closed queues, and how many closed topics, a node's warnings name.
const MaxListedClosed = 20

// Restrictions holds what the policy of a queue or topic forbids. The zero value forbids nothing.
//
// The broker evaluates only aws:SecureTransport. It cannot tell to whom any other Deny applies, so such a statement closes
// the queue or topic.
type Restrictions struct {
	// Deny names the first statement that the broker cannot enforce. It is empty if there is none.
	Deny string

	tlsActions []string // lowercase patterns of the actions that need TLS
}

// policyStatement has the members of a statement that can restrict access. Apart from a few limits, the broker does not validate
// policies, so the members can have any type.
type policyStatement struct {
	Sid, Effect, Action, Condition any
	Operation                      any // of an SNS data protection policy
}

// ParseRestrictions reads an access policy or an SNS data protection policy. An empty document forbids nothing.
func ParseRestrictions(document string) (r Restrictions) {
	var policy struct{ Statement jsontext.Value }
	if document == "" {
		return r
	}
	if json.Unmarshal([]byte(document), &policy, json.MatchCaseInsensitiveNames(true)) != nil {
		return Restrictions{Deny: "an ambiguous list of statements"}
	}
	var statements []jsontext.Value
	if json.Unmarshal(policy.Statement, &statements) != nil {
		statements = []jsontext.Value{policy.Statement} // a single statement need not be in an array
	}

	var allowedWithTLS []string
	allowsPlain := false
	for i, text := range statements {
		if text.Kind() != '{' {
			continue
		}
		var s policyStatement
		ambiguous := json.Unmarshal(text, &s, json.MatchCaseInsensitiveNames(true)) != nil
		denies := hasValue(s.Effect, "Deny")
		switch {
		case denies && !ambiguous && s.testsTransport("false"):
			// All conditions of a statement must hold, so its others, and its principals, could only narrow it.
			r.tlsActions = append(r.tlsActions, s.actions()...)
		case denies, ambiguous, s.protectsData():
			return Restrictions{Deny: s.describe(i), tlsActions: r.tlsActions}
		case s.testsTransport("true"):
			allowedWithTLS = append(allowedWithTLS, s.actions()...)
		default:
			allowsPlain = true
		}
	}
	if !allowsPlain {
		r.tlsActions = append(r.tlsActions, allowedWithTLS...)
	}
	return r
}

// NeedsTLS reports whether an action, such as "sqs:SendMessage", is forbidden over an insecure connection. As on AWS, a batch
// counts as the action of its entries.
func (r *Restrictions) NeedsTLS(action string) bool {
	action = strings.ToLower(action)
	return slices.ContainsFunc(r.tlsActions, func(pattern string) bool {
		whole, err := path.Match(pattern, action)
		entry, _ := path.Match(pattern, strings.TrimSuffix(action, "batch"))
		return whole || entry || err != nil
	})
}

// testsTransport reports whether the statement has the condition that aws:SecureTransport equals want.
func (s *policyStatement) testsTransport(want string) bool {
	operators, _ := s.Condition.(map[string]any)
	for _, operator := range []string{"Bool", "BoolIfExists", "StringEquals"} {
		keys, _ := operators[operator].(map[string]any)
		for key, value := range keys {
			if strings.EqualFold(key, "aws:SecureTransport") && slices.Equal(lowercaseValues(value), []string{want}) {
				return true
			}
		}
	}
	return false
}

// actions returns the patterns of the statement's actions. A statement with NotAction counts as one for all actions.
func (s *policyStatement) actions() []string {
	if patterns := lowercaseValues(s.Action); len(patterns) > 0 {
		return patterns
	}
	return []string{"*"}
}

// protectsData reports whether the statement blocks or masks messages with sensitive data.
func (s *policyStatement) protectsData() bool {
	operations, _ := s.Operation.(map[string]any)
	for name := range operations {
		if !strings.EqualFold(name, "Audit") {
			return true
		}
	}
	return false
}

func (s *policyStatement) describe(index int) string {
	if label, _ := s.Sid.(string); label != "" {
		return fmt.Sprintf("the Deny statement %.100q", label)
	}
	return fmt.Sprintf("the Deny statement number %d", index+1)
}

func hasValue(member any, want string) bool {
	return slices.Contains(lowercaseValues(member), strings.ToLower(want))
}

// lowercaseValues returns the text of a member that has one value or an array of values.
func lowercaseValues(member any) (texts []string) {
	list, isList := member.([]any)
	if !isList && member != nil {
		list = []any{member}
	}
	for _, v := range list {
		texts = append(texts, strings.ToLower(strings.TrimSpace(fmt.Sprint(v))))
	}
	return texts
}
