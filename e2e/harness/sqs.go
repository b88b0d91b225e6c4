package harness

import (
	"encoding/json"
	"fmt"
	"net"
	"testing"
	"time"
)

// sqsTimeout is the time limit for one request. It is longer than the maximum wait time of a long poll.
const sqsTimeout = 90 * time.Second

// SQSClient is a single-connection SQS client that never retries, so tests know exactly which requests got a
// response. It is not safe for concurrent use.
type SQSClient struct {
	Conn *HTTPConn
	host string
}

// DialSQS connects to the node's SQS listener.
func DialSQS(t *testing.T, n *Node) *SQSClient {
	t.Helper()
	r, err := TryDialSQS(t, n.SQS)
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	return r
}

// TryDialSQS connects an SQS client. Unlike DialSQS, it returns an error instead of failing the test.
func TryDialSQS(t *testing.T, addr string) (*SQSClient, error) {
	r, err := NewSQSClient(addr, sqsTimeout)
	if err == nil {
		t.Cleanup(func() { _ = r.Conn.Close() })
	}
	return r, err
}

// NewSQSClient connects to addr. The timeout applies to connecting and to each later operation. The caller must close
// the connection.
func NewSQSClient(addr string, timeout time.Duration) (*SQSClient, error) {
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return nil, err
	}
	return &SQSClient{Conn: NewHTTPConn(conn, timeout), host: addr}, nil
}

// Write sends a request without waiting for the response.
func (r *SQSClient) Write(action string, in any) error {
	payload, err := json.Marshal(in)
	if err != nil {
		return err
	}
	return r.Conn.Write(SQSRequest(r.host, action, payload))
}

// StatusError is an HTTP response with a status other than 200.
type StatusError struct {
	Status int
	Body   string
}

// Error returns the status and response body.
func (e *StatusError) Error() string { return fmt.Sprintf("status %d: %s", e.Status, e.Body) }

// Call sends a request and decodes the response into its last argument, which may be nil.
//
// It returns a *StatusError if the status is not 200. After any other error, the broker may or may not have processed
// the request.
func (r *SQSClient) Call(action string, in, out any) error {
	if err := r.Write(action, in); err != nil {
		return err
	}
	a, err := r.Conn.Read()
	if err != nil {
		return err
	}
	if a.Status != 200 {
		return &StatusError{a.Status, string(a.Body)}
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(a.Body, out); err != nil {
		return fmt.Errorf("decode the response %q of action %s: %w", a.Body, action, err)
	}
	return nil
}

// SQSAttribute is the JSON form of a message attribute.
type SQSAttribute struct {
	DataType    string
	StringValue string `json:",omitempty"`
	BinaryValue []byte `json:",omitempty"`
}

// SQSSend is a SendMessage request or a SendMessageBatch entry.
type SQSSend struct {
	QueueUrl               string `json:",omitempty"`
	Id                     string `json:",omitempty"`
	MessageBody            string
	DelaySeconds           int                     `json:",omitempty"`
	MessageAttributes      map[string]SQSAttribute `json:",omitempty"`
	MessageGroupId         string                  `json:",omitempty"`
	MessageDeduplicationId string                  `json:",omitempty"`
}

// SQSSendResult is a SendMessage response.
type SQSSendResult struct {
	MessageId        string
	MD5OfMessageBody string
	SequenceNumber   string
}

// SQSMessage is one received message.
type SQSMessage struct {
	MessageId         string
	ReceiptHandle     string
	Body              string
	Attributes        map[string]string
	MessageAttributes map[string]SQSAttribute
}

// CreateQueue creates a queue and returns its URL.
func (r *SQSClient) CreateQueue(t *testing.T, name string, attributes map[string]string) string {
	t.Helper()
	var out struct{ QueueUrl string }
	in := map[string]any{"QueueName": name}
	if attributes != nil {
		in["Attributes"] = attributes
	}
	if err := r.Call("CreateQueue", in, &out); err != nil {
		t.Fatalf("create queue %s: %v", name, err)
	}
	return out.QueueUrl
}

// Send calls SendMessage.
func (r *SQSClient) Send(in SQSSend) (SQSSendResult, error) {
	var out SQSSendResult
	err := r.Call("SendMessage", in, &out)
	return out, err
}

// Receive calls ReceiveMessage and requests all attributes. The limit argument is MaxNumberOfMessages, and
// the wait argument is WaitTimeSeconds.
func (r *SQSClient) Receive(queue string, limit, wait int) ([]SQSMessage, error) {
	var out struct{ Messages []SQSMessage }
	err := r.Call("ReceiveMessage", ReceiveInput(queue, limit, wait), &out)
	return out.Messages, err
}

// ReceiveInput builds a ReceiveMessage request that asks for all attributes.
func ReceiveInput(queue string, limit, wait int) map[string]any {
	return map[string]any{
		"QueueUrl": queue, "MaxNumberOfMessages": limit, "WaitTimeSeconds": wait,
		"MessageSystemAttributeNames": []string{"All"}, "MessageAttributeNames": []string{"All"},
	}
}

// Delete calls DeleteMessage.
func (r *SQSClient) Delete(queue, handle string) error {
	return r.Call("DeleteMessage", map[string]any{"QueueUrl": queue, "ReceiptHandle": handle}, nil)
}

// SetVisibility calls ChangeMessageVisibility.
func (r *SQSClient) SetVisibility(queue, handle string, seconds int) error {
	return r.Call("ChangeMessageVisibility",
		map[string]any{"QueueUrl": queue, "ReceiptHandle": handle, "VisibilityTimeout": seconds}, nil)
}

// Attributes returns the queue's attributes.
func (r *SQSClient) Attributes(t *testing.T, queue string) map[string]string {
	t.Helper()
	var out struct{ Attributes map[string]string }
	in := map[string]any{"QueueUrl": queue, "AttributeNames": []string{"All"}}
	if err := r.Call("GetQueueAttributes", in, &out); err != nil {
		t.Fatalf("get the attributes of queue %s: %v", queue, err)
	}
	return out.Attributes
}

// post sends a request without reading the response. It fails the test on error.
func (r *SQSClient) post(t *testing.T, action string, in any) {
	t.Helper()
	if err := r.Write(action, in); err != nil {
		t.Fatalf("%s: %v", action, err)
	}
}

// StartLongPolls starts the given number of long polls on the queue, each on its own connection. It does not wait for
// the responses, which the caller can read from the returned clients.
func StartLongPolls(t *testing.T, n *Node, queue string, count int) []*SQSClient {
	t.Helper()
	polls := make([]*SQSClient, count)
	for i := range polls {
		polls[i] = DialSQS(t, n)
		polls[i].post(t, "ReceiveMessage", ReceiveInput(queue, 1, 20))
	}
	return polls
}
