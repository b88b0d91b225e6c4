package trigger

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// lambdaFormat is the format lambda. It follows "Using Lambda with Amazon SQS" in the AWS Lambda Developer Guide.
type lambdaFormat struct {
	queue  string
	fifo   bool
	aws    *awswire.Endpoint
	client *core.Client
}

// record is a message in an event.
type record struct {
	MessageID         string                      `json:"messageId"`
	ReceiptHandle     string                      `json:"receiptHandle"`
	Body              string                      `json:"body"`
	Attributes        map[string]string           `json:"attributes"`
	MessageAttributes map[string]messageAttribute `json:"messageAttributes"`
	MD5OfAttributes   string                      `json:"md5OfMessageAttributes,omitempty"`
	MD5OfBody         string                      `json:"md5OfBody"`
	EventSource       string                      `json:"eventSource"`
	EventSourceARN    string                      `json:"eventSourceARN"`
	Region            string                      `json:"awsRegion"`
}

type messageAttribute struct {
	StringValue      string    `json:"stringValue,omitempty"`
	BinaryValue      []byte    `json:"binaryValue,omitempty"`
	StringListValues [0]string `json:"stringListValues"` // AWS reserves the lists, and always sends them
	BinaryListValues [0]string `json:"binaryListValues"`
	DataType         string    `json:"dataType"`
}

func (f lambdaFormat) encode(messages []core.Delivery) (http.Header, []byte, error) {
	var event struct{ Records []record }
	for i := range messages {
		event.Records = append(event.Records, f.record(&messages[i]))
	}
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false) // which would make XML six times as large
	err := encoder.Encode(event)
	return http.Header{"Content-Type": {"application/json"}}, body.Bytes(), err
}

// record returns a message as an SQS consumer gets it.
func (f lambdaFormat) record(m *core.Delivery) record {
	body, encoded := awswire.Body(&m.Stored, f.aws.EncodeMQTT)
	r := record{
		MessageID:         m.ID.String(),
		ReceiptHandle:     string(f.client.AppendHandle(nil, m.Receipt)),
		Body:              string(body),
		Attributes:        f.systemAttributes(m),
		MessageAttributes: map[string]messageAttribute{},
		MD5OfBody:         md5Text(body),
		EventSource:       "aws:sqs",
		EventSourceARN:    f.aws.ARN("", "sqs", f.queue),
		Region:            f.aws.Region(""),
	}
	byName := map[string]core.Attribute{}
	for _, a := range awswire.AppendAttributes(nil, &m.Stored, encoded) {
		byName[a.Name] = a
	}
	var summed []byte
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		a := byName[name]
		summed = awswire.AppendSummed(summed, &a)
		if a.IsBinary() {
			r.MessageAttributes[name] = messageAttribute{BinaryValue: a.Value, DataType: a.Type}
		} else {
			r.MessageAttributes[name] = messageAttribute{StringValue: string(a.Value), DataType: a.Type}
		}
	}
	if summed != nil {
		r.MD5OfAttributes = md5Text(summed)
	}
	return r
}

func (f lambdaFormat) systemAttributes(m *core.Delivery) map[string]string {
	all := map[string]string{
		"ApproximateReceiveCount":          strconv.FormatUint(receiveCount(m), 10),
		"ApproximateFirstReceiveTimestamp": strconv.FormatInt(m.State.FirstReceived, 10),
		"SentTimestamp":                    strconv.FormatInt(m.EnqueuedAt, 10),
		"SenderId":                         f.aws.Account,
		"MessageGroupId":                   string(m.Group),
		"MessageDeduplicationId":           string(bytes.TrimPrefix(m.DedupID, []byte(dedup.ScopedPrefix))),
	}
	if f.fifo {
		all["SequenceNumber"] = string(m.Seq.AppendPadded(nil))
	}
	if m.DeadLetter.Source != "" {
		all["DeadLetterQueueSourceArn"] = f.aws.ARN("", "sqs", m.DeadLetter.Source)
	}
	for a := range m.AttributeViews {
		if a.Kind == core.AttributeSystem && a.Name == "AWSTraceHeader" {
			all["AWSTraceHeader"] = string(a.Value)
		}
	}
	maps.DeleteFunc(all, func(_, value string) bool { return value == "" })
	return all
}

func md5Text(b []byte) string {
	sum := md5.Sum(b)
	return hex.EncodeToString(sum[:])
}

// lambdaResponse holds the members of a function's result that mean something to a trigger.
type lambdaResponse struct {
	ErrorType, ErrorMessage any
	BatchItemFailures       []struct{ ItemIdentifier string }
}

// interpret does not rely on the status or on X-Amz-Function-Error. AWS's runtime interface emulator reports most failures
// with status 200 and no header: an exception as an object with errorType, and a timeout as plain text.
func (lambdaFormat) interpret(leases []lease, r *response) outcome {
	body, err := r.read()
	if err != nil && r.ok() {
		return failed("%s, but %v", r.status(), err)
	}
	body = bytes.TrimSpace(body)
	var returned lambdaResponse
	if bytes.HasPrefix(body, []byte("{")) {
		err = json.Unmarshal(body, &returned)
	}
	switch {
	case returned.ErrorType != nil && returned.ErrorMessage != nil:
		return failed("the function failed").saying("%v: %v", returned.ErrorType, returned.ErrorMessage)
	case returned.ErrorType != nil: // Java omits an empty message
		return failed("the function failed").saying("%v", returned.ErrorType)
	case !r.ok():
		return r.statusFailure()
	case r.Header.Get("X-Amz-Function-Error") != "":
		return failed("the function failed").saying("%v", cmp.Or(returned.ErrorMessage, "no reason was given"))
	case len(body) > 0 && !json.Valid(body):
		return failed("the response is not JSON").saying("%.1000s", body)
	case err != nil:
		return failed("batchItemFailures must be a list of objects with an itemIdentifier")
	}
	return returned.batchOutcome(leases)
}

// batchOutcome applies the rules of "Implementing partial batch responses". An identifier that is missing, empty or unknown
// fails the whole batch.
func (r *lambdaResponse) batchOutcome(leases []lease) outcome {
	if len(r.BatchItemFailures) == 0 {
		return outcome{result: success}
	}
	inBatch := map[string]bool{}
	for _, l := range leases {
		inBatch[l.id] = true
	}
	o := outcome{result: partial, failed: map[string]bool{}}
	for _, item := range r.BatchItemFailures {
		if !inBatch[item.ItemIdentifier] {
			return failed("batchItemFailures has an itemIdentifier that is not in the batch").saying("%.100q", item.ItemIdentifier)
		}
		o.failed[item.ItemIdentifier] = true
	}
	o.problem = fmt.Sprintf("the function reported a failure for %d of %d messages", len(o.failed), len(leases))
	if len(o.failed) == len(leases) {
		o.result = failure
	}
	return o
}
