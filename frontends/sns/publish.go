package sns

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// Limits of a publish, as on AWS.
const (
	maxBatchEntries  = 10
	maxEntryID       = 80
	maxSubject       = 100 // characters
	maxAttributeName = 256
	// maxAttributes leaves room for the attributes that the broker adds. AWS has no such limit.
	maxAttributes = core.MaxAttributes - 16
	// maxSubjectBytes is added to the size limit that the core enforces, because AWS does not count the subject.
	maxSubjectBytes = len(subjectAttribute+"String") + utf8.UTFMax*maxSubject
)

// Attributes that carry SNS's parameters through the core.
const (
	// subjectAttribute is a user attribute, so that clients of other protocols can read and set the subject.
	subjectAttribute = "AWS.SNS.Subject"
	// textAttribute, followed by a protocol, names the system attribute with the text for that protocol. The body of a
	// message with MessageStructure=json is its default text.
	textAttribute  = message.AlternativeBodyPrefix
	traceAttribute = "AWSTraceHeader"
)

// entry is one message of a publish, and its outcome.
type entry struct {
	id       string // within a batch
	message  core.Message
	size     int // as AWS counts it
	sequence core.Seq
	failure  *failure
}

// countSent counts the n messages of a publish request that has ended with err.
func (r *request) countSent(n int, err error) {
	r.host.Traffic.Add(traffic.Received, n)
	r.response.Received = n
	if err != nil {
		r.host.Traffic.Add(traffic.Refused, n)
		r.response.Refused = n
	}
}

func publish(r *request) (err error) {
	defer func() { r.countSent(1, err) }()
	parameter := "TopicArn"
	if _, ok := r.params[parameter]; !ok {
		parameter = "TargetArn"
		if r.params["PhoneNumber"] != "" {
			return invalid("PhoneNumber Reason: The broker cannot send text messages")
		} else if target, ok := r.params[parameter]; !ok {
			return invalid("TopicArn or TargetArn Reason: no value for required parameter")
		} else if strings.Contains(target, ":endpoint/") {
			return invalid("TargetArn Reason: No endpoint found for the target arn specified")
		}
	}
	t, err := r.findTopic(parameter, access.Write)
	if err != nil {
		return err
	}
	s := t.settings.Load()
	e, err := r.parseEntry(s, r.params, "")
	if err != nil {
		return err
	}
	if e.size > s.maxBytes {
		return invalid("Message too long")
	}
	faults := r.caller.SendFaults(core.Target{Topic: prefix + s.Name})
	if err := faults.Refuse(); err != nil {
		return err
	}
	if err := r.send(s, []*entry{&e}); err != nil {
		return err
	}
	if e.failure != nil {
		return e.failure
	}
	if err := faults.LoseResponse(nil, core.Published{ID: e.message.ID}); err != nil {
		return err
	}
	r.writeSent(&e)
	return nil
}

func (r *request) writeSent(e *entry) {
	r.result.Text("MessageId", e.message.ID.String())
	if e.sequence != 0 {
		r.result.Text("SequenceNumber", string(e.sequence.AppendPadded(nil)))
	}
}

// publishBatch refuses the whole batch if one entry is invalid, as AWS does.
func publishBatch(r *request) (err error) {
	items := r.list("PublishBatchRequestEntries.member.")
	defer func() { r.countSent(len(items), err) }()
	t, err := r.findTopic("TopicArn", access.Write)
	if err != nil {
		return err
	}
	s := t.settings.Load()
	if err := checkBatch(items); err != nil {
		return err
	}
	var entries []*entry
	size := 0
	for i, item := range items {
		e, err := r.parseEntry(s, item, fmt.Sprintf("publishBatchRequestEntries.%d.member.", i+1))
		if err != nil {
			return err
		}
		entries = append(entries, &e)
		size = size + e.size
	}
	if size > s.maxBytes {
		return fail(http.StatusBadRequest, "BatchRequestTooLong",
			"The length of all the messages put together is more than the limit.")
	}
	if err := r.sendBatchWithFaults(s, entries); err != nil {
		return err
	}
	var failed awswire.XML
	r.result.Open("Successful")
	for _, e := range entries {
		if e.failure != nil {
			r.host.Traffic.Add(traffic.Refused, 1)
			r.host.Traffic.Add(traffic.Errors, 1)
			r.response.Refused++
			r.response.Reason += e.failure.withoutSecrets() + "\n"
			failed.Group("member", "Id", e.id,
				"Code", e.failure.code, "Message", e.failure.message, "SenderFault", fmt.Sprint(e.failure.status < 500))
			continue
		}
		r.result.Open("member")
		r.result.Text("Id", e.id)
		r.writeSent(e)
		r.result.Close("member")
	}
	r.result.Close("Successful")
	r.result.Open("Failed")
	r.result = append(r.result, failed...)
	r.result.Close("Failed")
	return nil
}

func checkBatch(items []params) error {
	refuse := func(code, format string, args ...any) error {
		return fail(http.StatusBadRequest, code, format, args...)
	}
	switch {
	case len(items) == 0:
		return refuse("EmptyBatchRequest", "The batch request doesn't contain any entries.")
	case len(items) > maxBatchEntries:
		return refuse("TooManyEntriesInBatchRequest", "The batch request contains more entries than permissible.")
	}
	for i, item := range items {
		switch id := item["Id"]; {
		case len(id) > maxEntryID:
			return refuse("InvalidBatchEntryId", "The Id of a batch entry in the batch request is too long: %s", id)
		case !awswire.ValidName(id):
			return refuse("InvalidBatchEntryId",
				"The Id of a batch entry in the batch request contains an impermissible character: %s", id)
		case slices.ContainsFunc(items[:i], func(other params) bool { return other["Id"] == id }):
			return refuse("BatchEntryIdsNotDistinct", "Two or more batch entries in the request have the same Id.")
		}
	}
	return nil
}

// sendBatchWithFaults calls sendBatch, and lets a test's faults fail single entries.
func (r *request) sendBatchWithFaults(t *topicSettings, entries []*entry) error {
	faults := r.caller.SendFaults(core.Target{Topic: prefix + t.Name})
	if faults == nil {
		return r.sendBatch(t, entries)
	}
	msgs := make([]core.Message, len(entries))
	for i, e := range entries {
		msgs[i] = e.message
	}
	var accepted []*entry
	for i, err := range faults.RefuseEntries(msgs) {
		if err != nil {
			entries[i].failure = &failure{http.StatusServiceUnavailable, "ServiceUnavailable", err.Error()}
		} else {
			accepted = append(accepted, entries[i])
		}
	}
	if err := r.sendBatch(t, accepted); err != nil {
		return err
	}
	for _, e := range accepted {
		if e.failure != nil {
			continue
		}
		if err := faults.LoseResponse(nil, core.Published{ID: e.message.ID}); err != nil {
			e.failure = &failure{http.StatusInternalServerError, "InternalError", err.Error()}
		}
	}
	return nil
}

// sendBatch is like send, but publishes the entries one at a time if their copies do not fit in one commit. After an error,
// the remaining entries fail too, which keeps the order of a FIFO topic.
func (r *request) sendBatch(t *topicSettings, entries []*entry) error {
	err := r.send(t, slices.Clone(entries))
	if !errors.Is(err, core.ErrTooLarge) || len(entries) == 1 {
		return err
	}
	err = nil
	for i, e := range entries {
		if err == nil && e.failure == nil {
			err = r.send(t, []*entry{e})
		}
		if err != nil && i == 0 {
			return err
		} else if err != nil && e.failure == nil {
			e.failure = cmp.Or(asFailure(err), &failure{
				http.StatusServiceUnavailable, "ServiceUnavailable", err.Error(),
			})
		}
	}
	return nil
}

// send publishes the entries in one commit, and records their outcomes. An entry that a plugin rejects fails alone.
func (r *request) send(t *topicSettings, entries []*entry) error {
	for repaired := false; len(entries) > 0; {
		p := core.TopicPublish{Topic: prefix + t.Name, Messages: make([]core.Message, len(entries))}
		for i, e := range entries {
			p.Messages[i] = e.message
		}
		results, err := r.caller.PublishTopic(r.ctx, p, nil)
		switch rejected, ok := errors.AsType[*core.InterceptError](err); {
		case ok && errors.Is(err, core.ErrRejected):
			entries[rejected.Index].failure = asFailure(err)
			entries = slices.Delete(entries, rejected.Index, rejected.Index+1)
			continue
		case errors.Is(err, core.ErrNoQueue) && !repaired:
			// The topic has just been deleted, or an operator has deleted its internal queue.
			repaired = true
			err = r.locked(func(r *request) error { return r.repairTopic(r.ctx, t.Name) })
			if err == nil {
				continue
			}
		}
		for i, result := range results {
			if result.Ordered.Seq != 0 {
				entries[i].message.ID = result.Ordered.ID
				entries[i].sequence = result.Ordered.Seq
			}
		}
		return err
	}
	return nil
}

// parseEntry validates the parameters of one message. The path starts their names in a ValidationError.
func (r *request) parseEntry(t *topicSettings, p params, path string) (e entry, err error) {
	text, sent := p["Message"]
	switch {
	case !sent:
		return e, errNull(path + "message")
	case text == "":
		return e, invalid("Empty message")
	}
	m := &e.message
	*m = core.Message{ID: core.NewMessageID(), Origin: core.OriginSQS}
	items := p.list("MessageAttributes.entry.")
	if len(items) > maxAttributes {
		return e, invalidAttribute("Number of message attributes [%d] exceeds the allowed maximum [%d].",
			len(items), maxAttributes)
	}
	for _, item := range items {
		a, err := parseAttribute(item, path)
		sameName := func(other core.Attribute) bool { return other.Name == a.Name }
		if err == nil && slices.ContainsFunc(m.Attributes, sameName) {
			err = invalidAttribute("The message attribute name '%s' is repeated.", a.Name)
		}
		if err != nil {
			return e, err
		}
		m.Attributes = append(m.Attributes, a)
	}
	e.id = p["Id"]
	e.size = len(text) + m.CountedBytes()
	if subject, ok := p["Subject"]; ok {
		if subject == "" ||
			utf8.RuneCountInString(subject) > maxSubject ||
			strings.ContainsFunc(subject, unicode.IsControl) {
			return e, invalid("Subject")
		}
		m.Attributes = append(m.Attributes, core.Attribute{
			Name:  subjectAttribute,
			Type:  "String",
			Value: []byte(subject),
		})
	}
	if len(r.Trace) > 0 {
		m.Attributes = append(m.Attributes, core.Attribute{
			Kind:  core.AttributeSystem,
			Name:  traceAttribute,
			Type:  "String",
			Value: r.Trace,
		})
	}
	if region := r.aws.Region(r.Region); region != r.aws.Region(t.Region) {
		m.Attributes = append(m.Attributes, core.Attribute{
			Kind:  core.AttributeSystem,
			Name:  regionAttribute,
			Type:  "String",
			Value: []byte(region),
		})
	}
	m.Body = []byte(text)
	switch p["MessageStructure"] {
	case "":
		if err = m.ApplyAttributes(); err != nil {
			err = invalid("Message Reason: %v", err)
		}
	case "json":
		err = splitStructure(m)
	default:
		err = invalid("MessageStructure Reason: The only valid value is json")
	}
	if err != nil {
		return e, err
	}
	err = setGroup(m, t, p)
	return e, err
}

// setGroup sets the group and the deduplication ID of m.
func setGroup(m *core.Message, t *topicSettings, p params) error {
	for _, name := range []string{"MessageGroupId", "MessageDeduplicationId"} {
		id, ok := p[name]
		if ok && !awswire.ValidGroup(id) {
			return invalid(
				"%s Reason: %[1]s can only include alphanumeric and punctuation characters. 1 to %d in length.",
				name, awswire.MaxGroupBytes)
		}
	}
	m.Group = p["MessageGroupId"]
	m.DedupID = p["MessageDeduplicationId"]
	switch fifo := isFIFO(t.Name); {
	case !fifo && m.DedupID != "":
		return invalid("MessageDeduplicationId Reason: " +
			"The request includes MessageDeduplicationId parameter that is not valid for this topic type")
	case fifo && m.Group == "":
		return invalid("The MessageGroupId parameter is required for FIFO topics")
	case fifo && m.DedupID == "" && t.Attributes[attrContentDedup] == "":
		return invalid("The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId " +
			"provided explicitly")
	case fifo && m.DedupID == "" && string(m.Body) != p["Message"]:
		sum := sha256.Sum256([]byte(p["Message"])) // the core would hash only the default text, or the decoded body
		m.DedupID = hex.EncodeToString(sum[:])
	}
	return nil
}

// splitStructure replaces a body that holds a text for each protocol with its default text, and adds the other texts as
// attributes.
func splitStructure(m *core.Message) error {
	// Other members stay unparsed, because JSON values can take far more memory than their text.
	var members struct {
		Default jsontext.Value `json:"default"`
		SQS     jsontext.Value `json:"sqs"`
		HTTP    jsontext.Value `json:"http"`
		HTTPS   jsontext.Value `json:"https"`
	}
	switch err := json.Unmarshal(m.Body, &members, jsontext.AllowInvalidUTF8(true)); {
	case errors.Is(err, jsontext.ErrDuplicateName):
		return invalid("Message Structure - Duplicate keys are not allowed in JSON message body")
	case err != nil:
		return invalid("Message Structure - JSON message body failed to parse")
	}
	if members.Default.Kind() != '"' {
		return invalid("Message Structure - No default entry in JSON message body")
	}
	m.Body, _ = jsontext.AppendUnquote([]byte(nil), members.Default) // replaces unpaired surrogates
	for i, member := range []jsontext.Value{members.SQS, members.HTTP, members.HTTPS} {
		if protocol := []string{protocolSQS, protocolHTTP, protocolHTTPS}[i]; member.Kind() == '"' {
			text, _ := jsontext.AppendUnquote([]byte(nil), member)
			m.Attributes = append(m.Attributes, core.Attribute{
				Kind:  core.AttributeSystem,
				Name:  textAttribute + protocol,
				Value: text,
			})
		}
	}
	return nil
}

func invalidAttribute(format string, args ...any) error {
	return fail(http.StatusBadRequest, "ParameterValueInvalid", format, args...)
}

func parseAttribute(p params, path string) (a core.Attribute, err error) {
	a.Name = p["Name"]
	a.Type = p["Value.DataType"]
	if _, ok := p["Value.DataType"]; !ok {
		return a, errNull(path + "messageAttributes." + a.Name + ".member.dataType")
	}
	if err := checkAttributeName(a.Name); err != nil {
		return a, err
	}
	base, custom, extended := strings.Cut(a.Type, ".")
	value := p["Value.StringValue"]
	other := p["Value.BinaryValue"]
	field := "String"
	if base == "Binary" {
		value, other = other, value
		field = base
	}
	switch a.Value = []byte(value); {
	case base != "String" && base != "Number" && base != "Binary",
		extended && custom == "",
		len(a.Type) > maxAttributeName:
		err = invalidAttribute("The message attribute '%s' has an invalid message attribute type, "+
			"the set of supported type prefixes is Binary, Number, and String.", a.Name)
	case other != "":
		err = invalidAttribute("The message attribute '%s' with type '%s' must use field '%s'.", a.Name, a.Type, field)
	case value == "":
		err = invalidAttribute("The message attribute '%s' must contain non-empty message attribute value for "+
			"message attribute type '%s'.", a.Name, a.Type)
	case base == "Binary":
		if a.Value, err = base64.StdEncoding.DecodeString(value); err != nil {
			err = invalidAttribute("The value of the message attribute '%s' is not valid base64.", a.Name)
		}
	case base == "Number" && !awswire.ValidNumber(a.Value):
		err = invalidAttribute("Could not cast message attribute '%s' value to number.", a.Name)
	}
	validValue := base == "Binary" || awswire.ValidText(a.Value)
	valid := validValue && awswire.ValidText([]byte(a.Type))
	if err == nil && !valid {
		err = invalidAttribute("The message attribute '%s' contains a character that is not allowed.", a.Name)
	}
	return a, err
}

func checkAttributeName(name string) error {
	switch {
	case name == "":
		return invalidAttribute("The request must contain non-empty message attribute names.")
	case len(name) > maxAttributeName:
		return invalidAttribute("Length of message attribute name must be less than 256 bytes.")
	case name[0] == '.':
		return invalidAttribute("Invalid message attribute name starting with character '.' was found.")
	case name[len(name)-1] == '.':
		return invalidAttribute("Invalid message attribute name ending with character '.' was found.")
	case strings.Contains(name, ".."):
		return invalidAttribute("Message attribute name can not have successive '.' character.")
	case name == subjectAttribute:
		return invalidAttribute("The message attribute name '%s' is reserved. Use the parameter Subject.", name)
	}
	for _, r := range name {
		if !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '.' && r != '-' && r != '_' {
			return invalidAttribute(
				"Invalid non-alphanumeric character '#x%X' was found in the message attribute name. "+
					"Can only include alphanumeric characters, hyphens, underscores, or dots.", r)
		}
	}
	return nil
}
