package ledger

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

type object = map[string]any

func toJSON(v any) string {
	b, _ := json.Marshal(v) // cannot fail for the types in these tests
	return string(b)
}

// request sends an HTTP request that must succeed, and returns the body of the response.
func (s *site) request(port, method, path, body string, prepare func(*http.Request)) []byte {
	r, err := http.NewRequestWithContext(s.t.Context(), method, "http://localhost:"+port+path, strings.NewReader(body))
	check(s.t, err)
	prepare(r)
	conn := s.dial(port, "")
	defer conn.Close()
	check(s.t, cmp.Or(conn.SetDeadline(time.Now().Add(time.Minute)), r.Write(conn)))
	response, err := http.ReadResponse(bufio.NewReader(conn), r)
	check(s.t, err)
	defer response.Body.Close()
	out, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		s.t.Fatalf("%s %s %.300s: %s %.500s (error %v)", method, path, body, response.Status, out, err)
	}
	return out
}

func (s *site) admin(method, path, body string) []byte {
	return s.request("9325", method, path, body, func(r *http.Request) {
		r.Header.Set("Content-Type", "application/json")
		if s.adminPassword != "" {
			r.SetBasicAuth("admin", s.adminPassword)
		}
	})
}

type restClient struct{ *site }

func (c restClient) post(path string, in object) []byte {
	return c.admin("POST", "/api/v1/"+path, toJSON(in))
}

func (c restClient) send(to address, m message) {
	fields := object{"body": m.body()}
	if m.delay > 0 {
		fields["delay"] = m.delay.String()
	}
	if m.ttl > 0 {
		fields["ttl"] = m.ttl.String()
	}
	if to.topic != "" {
		c.post("topics/messages", object{"topic": to.topic, "messages": []object{fields}})
	} else {
		c.post("queues/"+to.name+"/messages", object{"messages": []object{fields}})
	}
}

func (c restClient) consume(from address, process handler) {
	for {
		var out struct {
			Messages []struct{ Body, Receipt string }
		}
		check(c.t, json.Unmarshal(c.post("queues/"+from.name+"/receive", object{"max": 100, "wait": idleTime.String()}), &out))
		if len(out.Messages) == 0 {
			return
		}
		var settlements []object
		for _, m := range out.Messages {
			settlements = append(settlements, object{"receipt": m.Receipt, "action": choose(process(m.Body), "delete", "release")})
		}
		c.post("queues/"+from.name+"/settle", object{"settlements": settlements})
	}
}

// awsClient uses SQS for queues and SNS for topics. A topic's address is its ARN.
type awsClient struct {
	*site
	key string
}

func (c awsClient) signed(service, body string, header http.Header) []byte {
	return c.request("9324", "POST", "/", body, func(r *http.Request) {
		r.Header = header
		key, hash := aws.Credentials{AccessKeyID: c.key, SecretAccessKey: c.awsSecret}, fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
		check(c.t, v4.NewSigner().SignHTTP(r.Context(), key, r, hash, service, "us-east-1", time.Now()))
	})
}

func (c awsClient) sqs(action string, in object) []byte {
	return c.signed("sqs", toJSON(in), http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}})
}

func (c awsClient) sns(action string, in url.Values) []byte {
	in.Set("Action", action)
	in.Set("Version", "2010-03-31")
	return c.signed("sns", in.Encode(), http.Header{"Content-Type": {"application/x-www-form-urlencoded"}})
}

func queueARN(name string) string { return "arn:aws:sqs:us-east-1:000000000000:" + name }

func (c awsClient) createQueue(name string, attributes object) {
	c.sqs("CreateQueue", object{"QueueName": name, "Attributes": attributes})
}

func (c awsClient) createTopic(name string) address {
	return address{topic: string(regexp.MustCompile(`arn:[^<]+`).Find(c.sns("CreateTopic", url.Values{"Name": {name}})))}
}

// subscribe subscribes a queue with a RedrivePolicy. The attributes are pairs of names and values.
func (c awsClient) subscribe(to address, queue *account, attributes ...string) {
	in := url.Values{"TopicArn": {to.topic}, "Protocol": {"sqs"}, "Endpoint": {queueARN(queue.name)}}
	for i, text := range append(attributes, "RedrivePolicy", toJSON(object{"deadLetterTargetArn": queueARN(queue.deadLetters.name)})) {
		in.Set(fmt.Sprintf("Attributes.entry.%d.%s", i/2+1, choose(i%2 == 0, "key", "value")), text)
	}
	c.sns("Subscribe", in)
}

func (c awsClient) send(to address, m message) {
	if to.topic != "" {
		c.sns("Publish", url.Values{"TopicArn": {to.topic}, "Message": {m.body()}})
		return
	}
	in := object{"QueueUrl": to.name, "MessageBody": m.body()}
	if strings.HasSuffix(to.name, ".fifo") {
		in["MessageGroupId"], in["MessageDeduplicationId"] = "group", m.id
	}
	c.sqs("SendMessage", in)
}

func (c awsClient) consume(from address, process handler) {
	for {
		var out struct {
			Messages []struct{ Body, ReceiptHandle string }
		}
		check(c.t, json.Unmarshal(c.sqs("ReceiveMessage", object{"QueueUrl": from.name, "MaxNumberOfMessages": 10, "WaitTimeSeconds": idleTime.Seconds()}), &out))
		if len(out.Messages) == 0 {
			return
		}
		var done []object
		for i, m := range out.Messages {
			if process(m.Body) {
				done = append(done, object{"Id": fmt.Sprint(i), "ReceiptHandle": m.ReceiptHandle})
			} else {
				c.sqs("ChangeMessageVisibility", object{"QueueUrl": from.name, "ReceiptHandle": m.ReceiptHandle, "VisibilityTimeout": 0})
			}
		}
		if len(done) > 0 {
			c.sqs("DeleteMessageBatch", object{"QueueUrl": from.name, "Entries": done})
		}
	}
}
