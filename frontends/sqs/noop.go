package sqs

import (
	"bytes"
	"context"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"
)

// NewNoop returns a Server that has the HTTP settings of New's, and answers the
// hot actions of AWS JSON with canned valid answers, without looking at the
// body: what the HTTP library leaves to a broker. It keeps no message. Unless written
// is nil it is called before the answers to what a broker writes: sends and deletes.
func NewNoop(o Options, written func() error) (*Server, error) {
	s, err := newServer(sameDoor(door{}), func() int64 { return 0 }, o)
	if err != nil {
		return nil, err
	}
	canned := cannedAnswers()
	s.handler = func(_ context.Context, rc *fasthttp.RequestCtx) {
		target := rc.Request.Header.Peek("X-Amz-Target")
		name := string(bytes.TrimPrefix(target, []byte(targetPrefix)))
		req := s.requests.Get().(*request)
		req.http = rc
		req.beginResponse()
		if err := req.answerCanned(name, canned, written); err != nil {
			req.fail(asFailure(err))
		}
		req.finish()
		req.reset()
		s.requests.Put(req)
	}
	return s, nil
}

// answerCanned reads the body, as every server has to, and does not decode it.
func (req *request) answerCanned(name string, canned map[string]string, written func() error) error {
	if err := req.readBody(); err != nil {
		return err
	}
	if name == "CreateQueue" || name == "GetQueueUrl" {
		return req.writeQueueURL(name, "noop")
	}
	body, ok := canned[cannedName(name, req.body)]
	if !ok {
		return fail(faultUnknownAction, "The action %s is not supported by this server.", name)
	}
	if written != nil && name != "ReceiveMessage" {
		if err := written(); err != nil {
			return err
		}
	}
	req.response.b = append(req.response.b, body...)
	return nil
}

// cannedName tells the receive of a batch from that of one message.
func cannedName(action string, body []byte) string {
	if action == "ReceiveMessage" && bytes.Contains(body, []byte(`"MaxNumberOfMessages":10`)) {
		return "ReceiveMessage10"
	}
	return action
}

// cannedAnswers has an answer of each hot action, of realistic size.
func cannedAnswers() map[string]string {
	const (
		id     = "5fea7756-0ea4-451a-a703-a558b933e274"
		handle = "AQAAAAAAAAABAAAAAAAAAAEAAAAAAAAAAAAAAAABAAAAAAABAAAAAUmWAtLQx3h0ZXN0"
	)
	body := strings.Repeat("x", cannedBodyBytes)
	var sum digest
	sum.set([]byte(body))
	md5 := string(sum[:])
	message := `{"MessageId":"` + id + `","ReceiptHandle":"` + handle + `","MD5OfBody":"` + md5 + `","Body":"` + body + `"}`
	var messages, sent, settled []string
	for i := range maxBatchEntries {
		n := strconv.Itoa(i)
		messages = append(messages, message)
		sent = append(sent, `{"Id":"`+n+`","MD5OfMessageBody":"`+md5+`","MessageId":"`+id+`"}`)
		settled = append(settled, `{"Id":"`+n+`"}`)
	}
	return map[string]string{
		"SendMessage":        `{"MD5OfMessageBody":"` + md5 + `","MessageId":"` + id + `"}`,
		"ReceiveMessage":     `{"Messages":[` + message + `]}`,
		"DeleteMessage":      "",
		"SendMessageBatch":   `{"Successful":[` + strings.Join(sent, ",") + `]}`,
		"ReceiveMessage10":   `{"Messages":[` + strings.Join(messages, ",") + `]}`,
		"DeleteMessageBatch": `{"Successful":[` + strings.Join(settled, ",") + `]}`,
	}
}

// cannedBodyBytes is the size of the message of a canned receive.
const cannedBodyBytes = 200
