package sqs

import "github.com/leasemq/broker/frontends/internal/awswire"

// Limits on the length of lists in a request.
//
// A decoder normally rejects the request as soon as a list is too long. For some lists, however, AWS's error message
// says how many items were sent. For those lists, the decoder keeps counting the extra items but does not store them.
const (
	maxBatchEntries      = 10
	maxMessageAttributes = 10
	maxSentAttributes    = awswire.MaxReturnedAttributes
	maxNames             = 1000 // maximum names in one list parameter
	maxPairs             = 64   // maximum queue attributes or tags; no valid request has this many
)

// integer is a numeric parameter. The zero value means absent.
type integer struct {
	n   int64 // clamped to the int64 range
	raw text  // original text, for error messages
}

func (i integer) isSet() bool { return i.raw != nil }

// pair is a queue attribute or a tag.
type pair struct {
	name, value text
	index       int // the N in a Query parameter such as Attribute.N.Name
}

// attribute is a message attribute before validation.
type attribute struct {
	name     text
	dataType text
	str      text
	binary   text // BinaryValue, still base64-encoded
	isList   bool // StringListValues or BinaryListValues were sent
	index    int
}

// entry holds the parameters for sending, deleting or changing the visibility of one message.
type entry struct {
	id         text
	body       text
	group      text
	dedupID    text
	handle     text
	label      text // see request.recognizeBridge
	delay      integer
	visibility integer

	attributes     []attribute // at most maxSentAttributes+1
	attributeCount int
	system         []attribute
	systemCount    int
	index          int
}

// params holds the decoded parameters of a JSON or Query request. It has fields for every action.
type params struct {
	queueURL   text
	queueName  text
	owner      text // QueueOwnerAWSAccountId
	prefix     text // QueueNamePrefix
	nextToken  text
	attemptID  text // ReceiveRequestAttemptId
	maxResults integer
	max        integer // MaxNumberOfMessages
	wait       integer // WaitTimeSeconds
	move       moveParams

	attributes     []pair
	attributesSent bool
	tags           []pair
	tagCount       int
	tagKeys        []text // tagKeys, accounts and grants are nil if the request omits them
	accounts       []text // AWSAccountIds
	grants         []text // Actions parameter of AddPermission
	label          text
	showInvisible  text // whether a peek includes in-flight messages
	showDelayed    text
	names          []text // AttributeNames and MessageSystemAttributeNames
	messageNames   []text // MessageAttributeNames

	one        entry // per-message parameters of a non-batch action such as SendMessage
	entries    []entry
	entryCount int
}

// reset clears p for reuse. Its slices keep their capacity, but their elements are zeroed so that old request buffers
// can be garbage collected.
func (p *params) reset() {
	one := p.one
	entries := p.entries
	one.reset()
	for i := range entries {
		entries[i].reset()
	}
	if cap(entries) > 2*maxBatchEntries {
		// The Query decoder can grow the slice far beyond the batch limit. Do not keep such a large slice for reuse.
		entries = nil
	}
	*p = params{
		attributes:   resetSlice(p.attributes, maxPairs),
		tags:         resetSlice(p.tags, maxPairs),
		names:        resetSlice(p.names, maxPairs),
		messageNames: resetSlice(p.messageNames, maxPairs),
		one:          one,
		entries:      entries[:0],
	}
}

func (e *entry) reset() {
	*e = entry{
		attributes: resetSlice(e.attributes, 4*maxMessageAttributes),
		system:     resetSlice(e.system, 2*maxMessageAttributes),
	}
}

// resetSlice empties s for reuse and zeroes its elements. It returns nil instead if cap(s) > keep, so that a large
// array can be garbage collected.
func resetSlice[T any](s []T, keep int) []T {
	if cap(s) > keep {
		return nil
	}
	clear(s)
	return s[:0]
}

// addEntry appends an entry to p.entries and returns it.
func (p *params) addEntry() *entry {
	if n := len(p.entries); n < cap(p.entries) {
		p.entries = p.entries[:n+1]
	} else {
		p.entries = append(p.entries, entry{})
	}
	return &p.entries[len(p.entries)-1]
}
