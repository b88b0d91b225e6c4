package sqs

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

var errQueryIndex = errors.New("the index in the name of a list parameter is not a number")

// decodeQuery adds the parameters in a query string or form body to p. It returns the value of the Action parameter, or
// the action argument if the input has no such parameter.
//
// Unknown parameters are skipped. If a parameter is repeated, its last value is used. Call sortQuery after decoding all
// input.
func decodeQuery(form []byte, a *arena, p *params, action text) (text, error) {
	err := awswire.ScanQuery(form, func(rawKey, rawValue []byte) error {
		key, keyErr := unescapeQuery(rawKey, a)
		value, err := unescapeQuery(rawValue, a)
		switch {
		case keyErr != nil || err != nil:
			return cmp.Or(keyErr, err)
		case key.view() == "Action":
			action = value
			return nil
		}
		return p.set(key, value)
	})
	return action, err
}

// unescapeQuery decodes %XX and +. If there are no escapes, the result aliases b.
func unescapeQuery(b []byte, a *arena) (text, error) {
	if bytes.IndexByte(b, '%') < 0 && bytes.IndexByte(b, '+') < 0 {
		return text(b[:len(b):len(b)]), nil
	}
	dst, err := awswire.AppendUnescaped(a.reserve(len(b)), b)
	return a.keep(dst), err
}

// cutName splits off the first component of a key such as "Attribute.1.Name".
func cutName(key text) (name string, rest text) {
	head, tail, _ := bytes.Cut(key, []byte{'.'})
	return text(head).view(), text(tail)
}

// cutIndex parses the list index in a Query parameter name. For "Attribute.1.Name", it is given "1.Name" and returns 1
// and "Name".
//
// If the name has no index, cutIndex returns 0. This happens with the old Python SDK (boto2), which sends
// "AttributeName" instead of "AttributeName.1". It also happens with "Attribute.Name" and "Tag.Key", which AWS accepts
// without an index.
func cutIndex(rest text) (index int, after text, ok bool) {
	if len(rest) == 0 {
		return 0, nil, true
	}
	head, tail, _ := bytes.Cut(rest, []byte{'.'})
	if name := text(head).view(); name == "Name" || name == "Key" || name == "Value" {
		return 0, rest, true
	}
	if len(head) == 0 || len(head) > 9 {
		return 0, nil, false
	}
	for _, c := range head {
		if c < '0' || c > '9' {
			return 0, nil, false
		}
		index = index*10 + int(c-'0')
	}
	return index, text(tail), true
}

// set stores one Query parameter.
func (p *params) set(key, value text) error {
	name, rest := cutName(key)
	if len(rest) == 0 && p.setScalar(name, value) {
		return nil
	}
	index, after, ok := cutIndex(rest)
	if !ok {
		switch name {
		case "Attribute", "Tag", "TagKey", "AttributeName", "MessageAttribute", "MessageAttributeName",
			"MessageSystemAttribute", "MessageSystemAttributeName", "AWSAccountId", "ActionName",
			"SendMessageBatchRequestEntry", "DeleteMessageBatchRequestEntry",
			"ChangeMessageVisibilityBatchRequestEntry":
			return errQueryIndex
		}
		return nil
	}
	switch name {
	case "Attribute":
		setPair(elementAt(&p.attributes, index), after, value)
		p.attributesSent = true
	case "Tag":
		setPair(elementAt(&p.tags, index), after, value)
	case "TagKey":
		return addName(&p.tagKeys, value)
	case "AWSAccountId":
		return addName(&p.accounts, value)
	case "ActionName":
		return addName(&p.grants, value)
	case "AttributeName", "MessageSystemAttributeName":
		return addName(&p.names, value)
	case "MessageAttributeName":
		return addName(&p.messageNames, value)
	case "SendMessageBatchRequestEntry", "DeleteMessageBatchRequestEntry", "ChangeMessageVisibilityBatchRequestEntry":
		p.entryAt(index).set(after, value)
	default:
		p.one.set(key, value)
	}
	return nil
}

// setScalar stores a parameter that has a single value, such as QueueUrl. It returns false if the name is unknown.
func (p *params) setScalar(name string, value text) bool {
	switch name {
	case "QueueUrl":
		p.queueURL = value
	case "QueueName":
		p.queueName = value
	case "QueueOwnerAWSAccountId":
		p.owner = value
	case "QueueNamePrefix":
		p.prefix = value
	case "NextToken":
		p.nextToken = value
	case "ReceiveRequestAttemptId":
		p.attemptID = value
	case "Label":
		p.label = value
	case "ShowInvisible":
		p.showInvisible = value
	case "ShowDelayed":
		p.showDelayed = value
	case "MaxResults":
		p.maxResults = parseInteger(value)
	case "MaxNumberOfMessages":
		p.max = parseInteger(value)
	case "WaitTimeSeconds":
		p.wait = parseInteger(value)
	case "DefaultVisibilityTimeout": // from the 2008 SQS API; Celery's kombu library still sends it
		p.attributes = append(p.attributes, pair{name: text("VisibilityTimeout"), value: value, index: -1})
		p.attributesSent = true
	default:
		return p.move.set(name, value)
	}
	return true
}

// set stores a Query parameter that applies to one message, such as MessageBody.
func (e *entry) set(key, value text) {
	name, rest := cutName(key)
	switch name {
	case "Id":
		e.id = value
	case "MessageBody":
		e.body = value
	case "MessageGroupId":
		e.group = value
	case "MessageDeduplicationId":
		e.dedupID = value
	case "ReceiptHandle":
		e.handle = value
	case "DelaySeconds":
		e.delay = parseInteger(value)
	case "VisibilityTimeout":
		e.visibility = parseInteger(value)
	case "MessageAttribute", "MessageSystemAttribute":
		list := &e.attributes
		if name == "MessageSystemAttribute" {
			list = &e.system
		}
		if index, after, ok := cutIndex(rest); ok {
			setAttribute(elementAt(list, index), after, value)
		}
	}
}

func setPair(p *pair, key, value text) {
	switch key.view() {
	case "Name", "Key":
		p.name = value
	case "Value":
		p.value = value
	}
}

func setAttribute(a *attribute, key, value text) {
	name, rest := cutName(key)
	switch name {
	case "Name":
		a.name = value
	case "Value":
		switch kind, _ := cutName(rest); kind {
		case "StringValue":
			a.str = value
		case "BinaryValue":
			a.binary = value
		case "DataType":
			a.dataType = value
		case "StringListValue", "BinaryListValue":
			a.isList = true
		}
	}
}

func addName(list *[]text, value text) error {
	if len(*list) == maxNames {
		return awswire.ErrQueryFields
	}
	*list = append(*list, value)
	return nil
}

// indexed is the type constraint for list items in a Query request. The number method returns a pointer to the item's
// index, such as the 1 in "Attribute.1.Name".
type indexed[T any] interface {
	*T
	number() *int
}

func (p *pair) number() *int      { return &p.index }
func (a *attribute) number() *int { return &a.index }

// elementAt returns the list element with the given number, such as the 1 in "Tag.1.Key". If there is none, it appends
// a new element.
//
// It searches from the end, because clients usually send the parameters of one element together.
func elementAt[T any, E indexed[T]](list *[]T, index int) E {
	for i := len(*list) - 1; i >= 0; i-- {
		if e := E(&(*list)[i]); *e.number() == index {
			return e
		}
	}
	var zero T
	*list = append(*list, zero)
	e := E(&(*list)[len(*list)-1])
	*e.number() = index
	return e
}

func (p *params) entryAt(index int) *entry {
	for i := len(p.entries) - 1; i >= 0; i-- {
		if p.entries[i].index == index {
			return &p.entries[i]
		}
	}
	e := p.addEntry()
	e.reset()
	e.index = index
	return e
}

// sortQuery puts the items of each list parameter, such as Attribute.1 and Attribute.2, in numeric order. It also
// records the lengths of the lists.
func (p *params) sortQuery() {
	slices.SortStableFunc(p.attributes, func(a, b pair) int { return cmp.Compare(a.index, b.index) })
	slices.SortStableFunc(p.tags, func(a, b pair) int { return cmp.Compare(a.index, b.index) })
	slices.SortStableFunc(p.entries, func(a, b entry) int { return cmp.Compare(a.index, b.index) })
	p.tagCount = len(p.tags)
	p.entryCount = len(p.entries)
	p.one.sortQuery()
	for i := range p.entries {
		p.entries[i].sortQuery()
	}
}

func (e *entry) sortQuery() {
	slices.SortStableFunc(e.attributes, func(a, b attribute) int { return cmp.Compare(a.index, b.index) })
	slices.SortStableFunc(e.system, func(a, b attribute) int { return cmp.Compare(a.index, b.index) })
	e.attributeCount = len(e.attributes)
	e.systemCount = len(e.system)
}
