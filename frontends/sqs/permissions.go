package sqs

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// Limits on a queue's Policy attribute and on the parameters of AddPermission.
const (
	maxPolicyBytes      = 8192
	maxPolicyStatements = 20
	maxConditions       = 10
	maxPrincipals       = 50
	maxGrants           = 7
	maxLabel            = 80
)

const textPolicyBytes = "Submitted policy is over max allowed size."

// checkPolicy validates a policy's structure and size.
func checkPolicy(document string) error {
	if len(document) > maxPolicyBytes {
		return fail(faultOverLimit, textPolicyBytes)
	}
	if !isJSONObject(document) {
		return invalidAttribute(attrPolicy)
	}
	p, err := parsePolicy(document)
	if err != nil {
		return invalidAttribute(attrPolicy)
	}
	if n := len(p.statements); n > maxPolicyStatements {
		return fail(faultOverLimit, "%d statements were found in the submitted policy, max allowed is %d",
			n, maxPolicyStatements)
	}
	for _, statement := range p.statements {
		if err := checkStatement(statement); err != nil {
			return err
		}
	}
	return nil
}

// checkStatement validates a policy statement's structure and size.
func checkStatement(statement jsontext.Value) error {
	var s struct {
		Action    oneOrMore
		Principal jsontext.Value // an object or "*"
		Condition map[string]map[string]jsontext.Value
	}
	if err := json.Unmarshal(statement, &s); err != nil {
		return invalidAttribute(attrPolicy)
	}
	var principals map[string]oneOrMore
	if s.Principal.Kind() == '{' {
		if err := json.Unmarshal(s.Principal, &principals); err != nil {
			return invalidAttribute(attrPolicy)
		}
	}
	conditions := 0
	for _, keys := range s.Condition {
		conditions += len(keys)
	}
	const tooMany = "%d %s were found in a statement from the submitted policy, max allowed is %d"
	switch {
	case len(s.Action) > maxGrants:
		return fail(faultOverLimit, tooMany, len(s.Action), "actions", maxGrants)
	case conditions > maxConditions:
		return fail(faultOverLimit, tooMany, conditions, "conditions", maxConditions)
	// AWS reports too many principals as an invalid attribute value, not as OverLimit like the cases above.
	case len(principals["AWS"]) > maxPrincipals:
		return fail(faultInvalidAttributeValue,
			"Invalid value for the parameter "+tooMany+".", len(principals["AWS"]), "principals", maxPrincipals)
	}
	return nil
}

// oneOrMore is a list that is decoded from either a JSON string or an array of strings.
type oneOrMore []string

// UnmarshalJSON implements json.Unmarshaler.
func (l *oneOrMore) UnmarshalJSON(b []byte) error {
	if jsontext.Value(b).Kind() == '[' {
		return json.Unmarshal(b, (*[]string)(l))
	}
	*l = make([]string, 1)
	return json.Unmarshal(b, &(*l)[0])
}

// addPermission adds a statement to the queue's policy. It grants nothing, because the ACL decides.
func addPermission(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if err := req.checkPermission(); err != nil {
		return err
	}
	s := req.statement(q.Name)
	return req.configure("AddPermission", q.Name, func(cfg *settings.QueueConfig) error {
		p, err := req.policyOf(cfg, q.Name)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(p.statements, req.hasLabel) {
			return invalid(req.params.label, "Label", "Already exists.")
		}
		p.statements = append(p.statements, s)
		document := p.encode()
		switch {
		case len(p.statements) > maxPolicyStatements:
			return fail(faultOverLimit, "%d Statements were found, maximum allowed is %d. ",
				len(p.statements), maxPolicyStatements)
		case len(document) > maxPolicyBytes:
			return fail(faultOverLimit, textPolicyBytes)
		}
		storeAttribute(cfg, attrPolicy, document)
		return nil
	})
}

// removePermission removes the policy statement with the given label. If no statement remains, it deletes the policy.
func removePermission(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if len(req.params.label) == 0 {
		return missing("Label")
	}
	return req.configure("RemovePermission", q.Name, func(cfg *settings.QueueConfig) error {
		p, err := req.policyOf(cfg, q.Name)
		if err != nil {
			return err
		}
		before := len(p.statements)
		p.statements = slices.DeleteFunc(p.statements, req.hasLabel)
		switch {
		case before == 0:
			return invalid(req.params.label, "Label", "can't find label.")
		case len(p.statements) == before:
			return invalid(req.params.label, "Label", "can't find label on existing policy.")
		case len(p.statements) == 0:
			delete(cfg.Attributes, attrPolicy)
		default:
			storeAttribute(cfg, attrPolicy, p.encode())
		}
		return nil
	})
}

// checkPermission checks the parameters of AddPermission.
func (req *request) checkPermission() error {
	p := &req.params
	switch {
	case len(p.label) == 0:
		return missing("Label")
	case len(p.label) > maxLabel || !awswire.ValidName(p.label.view()):
		return invalid(p.label, "Label", textQueueName+".")
	case len(p.grants) == 0:
		return missing("Actions")
	case len(p.grants) > maxGrants:
		return fail(faultOverLimit, "%d Actions were found, maximum allowed is %d. ", len(p.grants), maxGrants)
	case p.accounts == nil:
		return missing("AWSAccountIds")
	case len(p.accounts) == 0:
		return badPrincipal("")
	}
	for _, grant := range p.grants {
		if err := req.checkGrant(grant.view()); err != nil {
			return err
		}
	}
	for _, account := range p.accounts {
		if !isAccount(account.view()) {
			return badPrincipal(account.view())
		}
	}
	return nil
}

func badPrincipal(account string) error {
	return invalid(text("["+account+"]"), "PrincipalId", "Unable to verify.")
}

// checkGrant checks that AddPermission may grant the action to other accounts. Batch actions cannot be granted by name.
// For example, granting SendMessage already includes SendMessageBatch.
func (req *request) checkGrant(action string) error {
	switch action {
	case "*", "ChangeMessageVisibility", "DeleteMessage", "GetQueueAttributes", "GetQueueUrl",
		"ListDeadLetterSourceQueues", "PurgeQueue", "ReceiveMessage", "SendMessage":
		return nil
	}
	reason := "Please refer to the appropriate WSDL for a list of valid actions."
	if _, ok := req.server.actions[action]; ok && !strings.HasSuffix(action, "Batch") {
		reason = "Only the queue owner is allowed to invoke this action."
	}
	return invalid(text("SQS:"+action), "ActionName", reason)
}

// statement builds the policy statement for an AddPermission request.
func (req *request) statement(queue string) jsontext.Value {
	region := req.region()
	accounts := mapUnique(req.params.accounts, func(id string) string {
		return req.server.endpoint.AccountARN(region, id)
	})
	grants := mapUnique(req.params.grants, func(action string) string { return "SQS:" + action })
	b := append([]byte(nil), `{"Sid":`...)
	b = awswire.AppendQuoted(b, req.params.label)
	b = append(b, `,"Effect":"Allow","Principal":{"AWS":`...)
	b = appendOneOrMore(b, accounts)
	b = append(b, `},"Action":`...)
	b = appendOneOrMore(b, grants)
	b = append(b, `,"Resource":`...)
	b = awswire.AppendQuoted(b, bytesOf(req.arn(queue)))
	return append(b, '}')
}

// mapUnique applies f to each value and drops duplicate results.
func mapUnique(values []text, f func(string) string) (out []string) {
	for _, v := range values {
		if s := f(v.view()); !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// appendOneOrMore appends values as JSON. It writes a string if there is exactly one value, and an array otherwise.
func appendOneOrMore(b []byte, values []string) []byte {
	if len(values) == 1 {
		return awswire.AppendQuoted(b, bytesOf(values[0]))
	}
	for i, v := range values {
		b = append(b, "[,"[min(i, 1)])
		b = awswire.AppendQuoted(b, bytesOf(v))
	}
	return append(b, ']')
}

// hasLabel reports whether the ID of a policy statement, its "Sid" field, equals the request's Label parameter.
func (req *request) hasLabel(statement jsontext.Value) bool {
	var s struct{ Sid string }
	return json.Unmarshal(statement, &s) == nil && s.Sid == req.params.label.view()
}

// policy is the parsed form of a queue's Policy attribute, which is an AWS access policy in JSON.
type policy struct {
	head       []policyMember // the policy's JSON fields other than "Statement", in their original order
	statements []jsontext.Value
}

type policyMember struct {
	name  string
	value jsontext.Value
}

// policyOf parses the named queue's policy, or returns an empty policy if it has none.
func (req *request) policyOf(cfg *settings.QueueConfig, name string) (*policy, error) {
	document := cfg.Attributes[attrPolicy]
	if document == "" {
		id := awswire.AppendQuoted(nil, bytesOf(req.arn(name)+"/SQSDefaultPolicy"))
		return &policy{head: []policyMember{{"Version", jsontext.Value(`"2008-10-17"`)}, {"Id", id}}}, nil
	}
	p, err := parsePolicy(document)
	if err != nil {
		return nil, invalidAttribute(attrPolicy)
	}
	return p, nil
}

func parsePolicy(document string) (*policy, error) {
	d := jsontext.NewDecoder(strings.NewReader(document))
	p := &policy{}
	if _, err := d.ReadToken(); err != nil {
		return nil, err
	}
	for d.PeekKind() == '"' {
		name, err := d.ReadToken()
		if err != nil {
			return nil, err
		}
		m := policyMember{name: name.String()}
		value, err := d.ReadValue()
		if err != nil {
			return nil, err
		}
		if m.name != "Statement" {
			m.value = bytes.Clone(value)
			p.head = append(p.head, m)
			continue
		}
		// A single statement need not be wrapped in an array.
		if value.Kind() == '{' {
			p.statements = []jsontext.Value{bytes.Clone(value)}
		} else if err := json.Unmarshal(value, &p.statements); err != nil {
			return nil, err
		}
	}
	_, err := d.ReadToken()
	return p, err
}

func (p *policy) encode() string {
	b := []byte{'{'}
	for _, m := range p.head {
		b = awswire.AppendQuoted(b, bytesOf(m.name))
		b = append(b, ':')
		b = append(append(b, m.value...), ',')
	}
	b = append(b, `"Statement":`...)
	for i, s := range p.statements {
		b = append(b, "[,"[min(i, 1)])
		b = append(b, s...)
	}
	return string(append(b, "]}"...))
}
