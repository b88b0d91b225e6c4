package sns

import (
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// Limits of a topic, as on AWS.
const (
	maxTopicName    = 256
	maxTags         = 50
	maxPolicyBytes  = 30 << 10
	defaultMaxBytes = 256 << 10 // of a message with its attributes, and of a batch
	minMaxBytes     = 1 << 10
	maxMaxBytes     = 1 << 20
)

// Names of topic attributes.
const (
	attrFIFO             = "FifoTopic"
	attrContentDedup     = "ContentBasedDeduplication"
	attrThroughputScope  = "FifoThroughputScope"
	attrSignatureVersion = "SignatureVersion"
	attrMaxBytes         = "MaximumMessageSize"
	attrPolicy           = "Policy"
	attrDeliveryPolicy   = "DeliveryPolicy"
)

// topicRecord is the stored form of a topic.
type topicRecord struct {
	Name string `json:"name"`
	// Pays for the topic's memory; nil for the operator.
	User                 *access.User      `json:"user,omitzero"`
	Attributes           map[string]string `json:"attributes,omitempty"` // only those that have been set
	Tags                 map[string]string `json:"tags,omitempty"`
	DataProtectionPolicy string            `json:"data_protection_policy,omitzero"`
	// Region is that of the CreateTopic request, if it is known. It applies to the messages from other protocols.
	Region string `json:"region,omitzero"`
}

// topicSettings is a parsed topicRecord. It is immutable.
type topicSettings struct {
	topicRecord
	arn      string // in the topic's own region; a response uses request.arn
	maxBytes int
	delivery topicDeliveryPolicy

	restrictions awswire.Restrictions
}

func parseTopic(aws *awswire.Endpoint, r topicRecord) (t *topicSettings, err error) {
	t = &topicSettings{topicRecord: r, arn: aws.ARN(r.Region, pluginName, r.Name), maxBytes: defaultMaxBytes}
	if text := r.Attributes[attrMaxBytes]; text != "" {
		t.maxBytes, _ = strconv.Atoi(text) // checked by set
	}
	t.restrictions = r.restrictions()
	t.delivery, err = parseTopicDelivery(r.Attributes[attrDeliveryPolicy])
	return t, err
}

func isFIFO(name string) bool { return strings.HasSuffix(name, ".fifo") }

func validTopicName(name string, fifo bool) bool {
	return len(name) <= maxTopicName && isFIFO(name) == fifo && awswire.ValidName(strings.TrimSuffix(name, ".fifo"))
}

// clone returns a copy of r with maps of its own.
func (r topicRecord) clone() topicRecord {
	r.Attributes = maps.Collect(maps.All(r.Attributes))
	r.Tags = maps.Collect(maps.All(r.Tags))
	return r
}

// set validates and stores an attribute. An empty value restores the default.
func (r *topicRecord) set(name, value string) (err error) {
	oneOf := func(allowed ...string) error {
		if value == "" || slices.Contains(allowed, value) {
			return nil
		}
		return invalid("%s: Invalid value [%s]. Must be %s.", name, value, strings.Join(allowed, " or "))
	}

	switch name {
	case attrFIFO: // the name decides
		value = strings.ToLower(value)
		return oneOf(strconv.FormatBool(isFIFO(r.Name)))
	case attrContentDedup:
		value = strings.ToLower(value)
		err = oneOf("true", "false")
		if value == "false" {
			value = ""
		}
	case attrThroughputScope:
		err = oneOf("Topic", "MessageGroup")
	case attrSignatureVersion:
		err = oneOf("1", "2")
	case "TracingConfig":
		err = oneOf("PassThrough", "Active")
	case attrMaxBytes:
		n, _ := strconv.Atoi(value)
		outOfRange := n < minMaxBytes || n > maxMaxBytes
		if value != "" && outOfRange {
			err = invalid("%s: Invalid value [%s]. Must be from %d to %d.", name, value, minMaxBytes, maxMaxBytes)
		}
	case attrPolicy:
		err = checkDocument(name, value)
	case attrDeliveryPolicy:
		value, err = normalizeTopicDelivery(value)
	case "ArchivePolicy":
		value = strings.Trim(value, "{} \n")
		if value != "" {
			err = invalid("%s: Archiving and replay are not supported.", name)
		}
	default:
		if name != "DisplayName" && name != "KmsMasterKeyId" && !isFeedbackAttribute(name) {
			err = invalid("AttributeName")
		} else if len(value) > 2<<10 {
			err = invalid("%s", name)
		}
	}

	fifoOnly := name == attrContentDedup || name == attrThroughputScope
	if fifoOnly && value != "" && !isFIFO(r.Name) {
		err = invalid("%s: The attribute applies only to FIFO topics.", name)
	}

	r.Attributes[name] = value
	if value == "" {
		delete(r.Attributes, name)
	}
	return err
}

// isFeedbackAttribute reports whether an attribute configures delivery logs in Amazon CloudWatch.
func isFeedbackAttribute(name string) bool {
	for _, suffix := range []string{"SuccessFeedbackRoleArn", "SuccessFeedbackSampleRate", "FailureFeedbackRoleArn"} {
		if protocol, ok := strings.CutSuffix(name, suffix); ok {
			return slices.Contains([]string{"HTTP", "SQS", "Lambda", "Application", "Firehose"}, protocol)
		}
	}
	return false
}

// checkDocument checks that a policy is empty or a JSON object.
func checkDocument(name, text string) error {
	if v := jsontext.Value(text); text != "" && (len(text) > maxPolicyBytes || v.Kind() != '{' || !v.IsValid()) {
		return invalid("%s: The value must be a JSON object of at most %d bytes.", name, maxPolicyBytes)
	}
	return nil
}

// includes reports whether have contains all of the given attributes with their values in want, or equivalent JSON. The
// regions of ARNs do not count.
func (r *request) includes(have, want, given map[string]string) bool {
	for name := range given {
		a := jsontext.Value(r.aws.InRegion(r.Region, have[name]))
		b := jsontext.Value(r.aws.InRegion(r.Region, want[name]))
		if have[name] != want[name] && (a.Canonicalize() != nil || b.Canonicalize() != nil || string(a) != string(b)) {
			return false
		}
	}
	return true
}

// mayUse reports whether the caller has any permission on a topic.
func (r *request) mayUse(name string) bool {
	return slices.ContainsFunc([]access.Verb{access.Write, access.Read, access.Manage}, func(v access.Verb) bool {
		return r.caller.Check(core.OnTopic(v, prefix+name)) == nil
	})
}

func (r *request) mayManage(name string) bool {
	return r.caller.Check(core.OnTopic(access.Manage, prefix+name)) == nil
}

// findTopic returns the topic whose ARN is in a parameter, if the caller has the permission v on it. For access.See, any
// permission is enough. A caller without permission cannot tell whether the topic exists.
func (r *request) findTopic(parameter string, v access.Verb) (*topic, error) {
	name, own, err := r.resource(parameter)
	switch {
	case err != nil:
		return nil, err
	case own && validTopicName(name, isFIFO(name)):
		if v != access.See || !r.mayUse(name) {
			err = r.caller.Authorize(core.OnTopic(cmp.Or(v, access.Read), prefix+name))
		}
		if err != nil {
			return nil, err
		}
		if t := r.topic(name); t != nil {
			return t, r.checkPolicy(t)
		}
	}
	hint := r.aws.Mismatch(r.params[parameter])
	if parameter == "ResourceArn" {
		return nil, fail(http.StatusNotFound, "ResourceNotFound", "Resource does not exist%s", hint)
	}
	return nil, fail(http.StatusNotFound, "NotFound", "%v%s", errNoTopic(), hint)
}

// editTopic applies a change to the topic whose ARN is in a parameter.
func (r *request) editTopic(parameter string, edit func(*topicRecord) error) error {
	t, err := r.findTopic(parameter, access.Manage)
	if err != nil {
		return err
	}
	record := t.settings.Load().clone()
	if err := edit(&record); err != nil {
		return err
	}
	return r.storeTopic(record, "topic.configure")
}

// storeTopic saves a topic for the caller, who then pays for its memory.
func (r *request) storeTopic(record topicRecord, auditAction string) error {
	record.User = r.caller.User()
	if err := r.saveTopic(r.ctx, r.caller, record); err != nil {
		return overLimit("TopicLimitExceeded", err)
	}
	r.caller.Audit(audit.Changed, auditAction, prefix+record.Name)
	return nil
}

func createTopic(r *request) error {
	name := r.params["Name"]
	given := r.attributes()
	if !validTopicName(name, strings.EqualFold(given[attrFIFO], "true")) {
		return invalid("Topic Name")
	}
	// Clients call CreateTopic to look up an ARN, so any permission is enough for a topic that exists.
	t := r.topic(name)
	if t == nil || !r.mayUse(name) {
		if err := r.caller.Authorize(core.OnTopic(access.Manage, prefix+name)); err != nil {
			return err
		}
	}
	if t != nil {
		if err := r.checkPolicy(t); err != nil {
			return err
		}
	}
	record := topicRecord{Name: name, Region: r.Region, DataProtectionPolicy: r.params["DataProtectionPolicy"]}.clone()
	if err := setEach(given, record.set); err != nil {
		return inAttributes(err)
	}
	if err := r.checkNewPolicy(attrPolicy, given[attrPolicy]); err != nil {
		return inAttributes(err)
	}
	if err := r.addTags(&record); err != nil {
		return err
	}
	err := r.checkDataProtection(record.DataProtectionPolicy)
	switch {
	case err != nil:
	case t == nil:
		err = r.storeTopic(record, "topic.create")
	case !r.includes(t.settings.Load().Attributes, record.Attributes, given):
		err = invalid("Attributes Reason: Topic already exists with different attributes")
	case !r.includes(t.settings.Load().Tags, record.Tags, record.Tags):
		err = invalid("Tags Reason: Topic already exists with different tags")
	}
	r.result.Text("TopicArn", r.arn(name))
	return err
}

func deleteTopic(r *request) error {
	t, err := r.findTopic("TopicArn", access.Manage)
	if f := asFailure(err); f != nil && f.status == http.StatusNotFound {
		return nil
	} else if err != nil {
		return err
	}
	name := t.settings.Load().Name
	if err = r.service.deleteTopic(r.ctx, r.caller, name); err == nil {
		r.caller.Audit(audit.Changed, "topic.delete", prefix+name)
	}
	return err
}

func listTopics(r *request) error {
	after, err := r.after()
	start, _ := slices.BinarySearch(r.names, after+"\x00")
	n := 0
	last := ""
	next := ""
	r.result.Open("Topics")
	for _, name := range r.names[start:] {
		if !r.mayUse(name) {
			continue
		}
		n++
		if n > pageSize {
			next = last
			break
		}
		r.result.Group("member", "TopicArn", r.arn(name))
		last = name
	}
	r.endList("Topics", next)
	return err
}

func getTopicAttributes(r *request) error {
	t, err := r.findTopic("TopicArn", access.See)
	if err != nil {
		return err
	}
	counts := make(map[string]int)
	for _, sub := range t.subscriptions {
		counts[sub.State]++
	}
	s := t.settings.Load()
	all := map[string]string{
		"TopicArn":                r.arn(s.Name),
		"Owner":                   r.aws.Account,
		"DisplayName":             "",
		attrPolicy:                r.defaultPolicy(s.Name),
		"EffectiveDeliveryPolicy": s.delivery.effective(),
		"SubscriptionsConfirmed":  strconv.Itoa(counts[stateConfirmed]),
		"SubscriptionsPending":    strconv.Itoa(counts[statePending]),
		"SubscriptionsDeleted":    strconv.Itoa(counts[stateDeleted]),
	}
	if isFIFO(s.Name) {
		all[attrFIFO] = "true"
		all[attrContentDedup] = "false"
	}
	maps.Copy(all, s.Attributes)
	r.writeAttributes(all)
	return nil
}

func setTopicAttributes(r *request) error {
	return r.editTopic("TopicArn", func(t *topicRecord) error {
		name := r.params["AttributeName"]
		if name == attrFIFO {
			return invalid("AttributeName")
		}
		if err := t.set(name, r.params["AttributeValue"]); err != nil || name != attrPolicy {
			return err
		}
		return r.checkNewPolicy(name, t.Attributes[name])
	})
}

// addTags adds the parameter Tags to a record.
func (r *request) addTags(t *topicRecord) error {
	seen := make(map[string]bool)
	for _, tag := range r.list("Tags.member.") {
		if seen[tag["Key"]] {
			return invalid("Duplicated keys are not allowed.")
		}
		t.Tags[tag["Key"]] = tag["Value"]
		seen[tag["Key"]] = true
	}
	return checkTags(t.Tags)
}

func checkTags(tags map[string]string) error {
	if len(tags) > maxTags {
		return fail(http.StatusBadRequest, "TagLimitExceeded",
			"Could not complete request: tag quota of per resource exceeded")
	}
	for key, value := range tags {
		if key == "" || utf8.RuneCountInString(key) > 128 || utf8.RuneCountInString(value) > 256 {
			return invalid("Tags Reason: A key must have 1 to 128 characters, and a value at most 256")
		}
	}
	return nil
}

func tagResource(r *request) error {
	r.result = awswire.XML{}
	return r.editTopic("ResourceArn", r.addTags)
}

func untagResource(r *request) error {
	r.result = awswire.XML{}
	return r.editTopic("ResourceArn", func(t *topicRecord) error {
		for _, key := range r.values("TagKeys") {
			delete(t.Tags, key)
		}
		return nil
	})
}

func listTags(r *request) error {
	t, err := r.findTopic("ResourceArn", access.See)
	if err != nil {
		return err
	}
	tags := t.settings.Load().Tags
	r.result.Open("Tags")
	for _, key := range slices.Sorted(maps.Keys(tags)) {
		r.result.Group("member", "Key", key, "Value", tags[key])
	}
	r.result.Close("Tags")
	return nil
}

// policyActions lists the actions that AddPermission can grant. The default policy grants the first eight.
var policyActions = []string{
	"GetTopicAttributes", "SetTopicAttributes", "AddPermission", "RemovePermission", "DeleteTopic", "Subscribe",
	"ListSubscriptionsByTopic", "Publish", "Receive",
	"GetDataProtectionPolicy", "PutDataProtectionPolicy", "ListTagsForResource",
}

func (r *request) defaultPolicy(topic string) string {
	return `{"Version":"2008-10-17","Id":"__default_policy_ID",` +
		`"Statement":[{"Sid":"__default_statement_ID","Effect":"Allow","Principal":{"AWS":"*"},` +
		`"Action":["SNS:` + strings.Join(policyActions[:8], `","SNS:`) + `"],"Resource":"` + r.arn(topic) +
		`","Condition":{"StringEquals":{"AWS:SourceOwner":"` + r.aws.Account + `"}}}]}`
}

// editStatements replaces the statements of a topic's policy. The callback gets those whose Sid differs from the parameter
// Label, and whether there was one with that Sid.
func (r *request) editStatements(edit func(t *topicRecord, others []any, labeled bool) ([]any, error)) error {
	return r.editTopic("TopicArn", func(t *topicRecord) (err error) {
		var policy map[string]any
		current := cmp.Or(t.Attributes[attrPolicy], r.defaultPolicy(t.Name))
		if err := json.Unmarshal([]byte(current), &policy); err != nil {
			return invalid("%s: %v", attrPolicy, err)
		}
		statements, isList := policy["Statement"].([]any)
		if one := policy["Statement"]; !isList && one != nil {
			statements = []any{one}
		}
		others := slices.DeleteFunc(statements, func(v any) bool {
			statement, _ := v.(map[string]any)
			return statement["Sid"] == r.params["Label"]
		})
		if policy["Statement"], err = edit(t, others, len(others) < len(statements)); err != nil {
			return err
		}
		return t.set(attrPolicy, toJSON(policy))
	})
}

func addPermission(r *request) error {
	return r.editStatements(func(t *topicRecord, others []any, labeled bool) ([]any, error) {
		accounts := r.values("AWSAccountId")
		actions := r.values("ActionName")
		switch {
		case labeled:
			return nil, invalid("Statement already exists")
		case r.params["Label"] == "" || accounts == nil || actions == nil:
			return nil, invalid("Label, AWSAccountId and ActionName are required")
		}
		for i, name := range actions {
			if !slices.Contains(policyActions, name) {
				return nil, invalid("Policy statement action out of service scope!")
			}
			actions[i] = "SNS:" + name
		}
		for i, account := range accounts {
			accounts[i] = r.aws.AccountARN(r.Region, account)
		}
		return append(others, map[string]any{
			"Sid": r.params["Label"], "Effect": "Allow", "Principal": map[string]any{"AWS": oneOrList(accounts)},
			"Action": oneOrList(actions), "Resource": r.arn(t.Name),
		}), nil
	})
}

func oneOrList(values []string) any {
	if len(values) == 1 {
		return values[0]
	}
	return values
}

func removePermission(r *request) error {
	return r.editStatements(func(_ *topicRecord, others []any, _ bool) ([]any, error) { return others, nil })
}

func getDataProtectionPolicy(r *request) error {
	t, err := r.findTopic("ResourceArn", access.See)
	r.result = awswire.XML{}
	if err == nil && t.settings.Load().DataProtectionPolicy != "" {
		r.result.Text("DataProtectionPolicy", t.settings.Load().DataProtectionPolicy)
	}
	return err
}

func putDataProtectionPolicy(r *request) error {
	return r.editTopic("ResourceArn", func(t *topicRecord) error {
		t.DataProtectionPolicy = r.params["DataProtectionPolicy"]
		return r.checkDataProtection(t.DataProtectionPolicy)
	})
}

func (r *request) checkDataProtection(document string) error {
	const name = "DataProtectionPolicy"
	if err := checkDocument(name, document); err != nil {
		return err
	}
	return r.checkNewPolicy(name, document)
}

// toJSON encodes a value that consists only of JSON's types.
func toJSON(v any) string {
	b, _ := json.Marshal(v)
	return string(b)
}
