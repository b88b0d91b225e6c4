package trigger

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
)

func respond(status int, body string) func(http.ResponseWriter, call) {
	return func(w http.ResponseWriter, c call) {
		text := body
		if len(c.records) > 0 {
			text = strings.ReplaceAll(body, "$ID", c.records[0].MessageID)
		}
		w.Header().Set("Location", "/elsewhere")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, text)
	}
}

func endless(w http.ResponseWriter, _ call) {
	for chunk := []byte(strings.Repeat(" ", 64<<10)); ; {
		if _, err := w.Write(chunk); err != nil {
			return
		}
	}
}

func TestOnlySuccessDeletesAMessage(t *testing.T) {
	const lambda, plain = formatLambda, "http"
	for name, c := range map[string]struct {
		format  string
		handle  func(http.ResponseWriter, call)
		problem string // empty for success
	}{
		"no content":       {plain, respond(204, ""), ""},
		"error in a 200":   {plain, respond(200, `{"errorType": "x", "errorMessage": "y"}`), ""},
		"endless 200":      {plain, endless, "larger than 64 MiB"},
		"large 200":        {plain, respond(200, strings.Repeat("x", 8<<20)), ""},
		"redirect":         {plain, respond(307, ""), "status 307"},
		"client error":     {plain, respond(404, ""), "status 404"},
		"server error":     {plain, respond(500, ""), "status 500"},
		"timeout":          {plain, hang, "within the timeout"},
		"disconnect":       {plain, disconnect, "no response"},
		"cut response":     {plain, func(w http.ResponseWriter, _ call) { w.Header().Set("Content-Length", "9") }, "incomplete"},
		"empty":            {lambda, respond(200, ""), ""},
		"null":             {lambda, respond(200, "null"), ""},
		"string":           {lambda, respond(200, `"done"`), ""},
		"list":             {lambda, respond(200, `[{"errorType": "x"}]`), ""},
		"own object":       {lambda, respond(200, `{"statusCode": 500, "errorMessage": "x"}`), ""},
		"empty list":       {lambda, respond(200, `{"batchItemFailures": []}`), ""},
		"null list":        {lambda, respond(200, `{"batchItemFailures": null}`), ""},
		"exception":        {lambda, respond(200, `{"errorMessage": "bad", "errorType": "ValueError"}`), "ValueError: bad"},
		"without message":  {lambda, respond(200, `{"errorType": "java.lang.Error"}`), "java.lang.Error"},
		"function timeout": {lambda, respond(200, "Task timed out after 2.00 seconds"), "Task timed out"},
		"exit":             {lambda, respond(502, `{"errorMessage": "gone", "errorType": "Runtime.ExitError"}`), "Runtime.ExitError"},
		"proxy error":      {lambda, respond(502, "null"), "status 502"},
		"truncated JSON":   {lambda, respond(200, `{"batchItemFailures": [`), "not JSON"},
		"failed item":      {lambda, respond(200, `{"batchItemFailures": [{"itemIdentifier": "$ID"}]}`), "1 of 1"},
		"other case":       {lambda, respond(200, `{"BatchItemFailures": [{"ItemIdentifier": "$ID"}]}`), "1 of 1"},
		"empty identifier": {lambda, respond(200, `{"batchItemFailures": [{"itemIdentifier": ""}]}`), "not in the batch"},
		"null identifier":  {lambda, respond(200, `{"batchItemFailures": [{"itemIdentifier": null}]}`), "not in the batch"},
		"bad key":          {lambda, respond(200, `{"batchItemFailures": [{"id": "$ID"}]}`), "not in the batch"},
		"unknown item":     {lambda, respond(200, `{"batchItemFailures": [{"itemIdentifier": "x"}]}`), "not in the batch"},
		"list of strings":  {lambda, respond(200, `{"batchItemFailures": ["$ID"]}`), "list of objects"},
		"endless result":   {lambda, endless, "larger than 6 MiB"},
		"error header": {
			lambda, func(w http.ResponseWriter, _ call) { w.Header().Set("X-Amz-Function-Error", "Unhandled") }, "function failed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.declare("q", 1)
			f.send("q", "job")
			w := f.startWorker(c.handle)
			trigger := Trigger{Queue: "q", URL: w.url(), Format: c.format}
			if name == "timeout" {
				trigger.Timeout = time.Second
			}
			f.start(trigger)
			if dead := f.drained("q"); (dead == nil) != (c.problem == "") || len(w.received()) != 1 {
				t.Fatalf("got the dead letters %q after %d calls", dead, len(w.received()))
			}
			if c.problem == "" {
				return
			}
			if text := f.awaitFinding("q", "trigger_failing"); !strings.Contains(text, c.problem) {
				t.Errorf("the explanation lacks %q: %s", c.problem, text)
			}
		})
	}
}

func attribute(name, typ, value string) core.Attribute {
	return core.Attribute{Kind: core.AttributeUser, Name: name, Type: typ, Value: []byte(value)}
}

func TestHTTPRequestCarriesTheMessage(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	f.publish("q", core.Message{
		Body: []byte("{}"), ContentType: "application/json", Group: "g",
		Attributes: []core.Attribute{attribute("plain", "String", "a b"), attribute("odd: é", "Binary", " 5%\r\nX: y")},
	}, core.Message{Body: []byte("\xff")}, core.Message{Body: []byte("text")}, core.Message{})
	w := f.startWorker(nil)
	f.start(Trigger{Queue: "q", URL: w.url(), Headers: "Authorization=Bearer%20token,Host=worker.example.org"})
	byBody := map[string]call{}
	for _, c := range w.awaitCalls(t, 4) {
		byBody[c.body] = c
	}
	first := byBody["{}"]
	for name, want := range map[string]string{
		"Content-Type": "application/json", "Authorization": "Bearer token",
		"Leasemq-Queue": "q", "Leasemq-Receive-Count": "1", "Leasemq-Group": "g",
		"Leasemq-Attribute-plain": "a b", "Leasemq-Attribute-odd%3A%20%C3%A9": "%205%25%0D%0AX:%20y",
	} {
		if got := first.Header.Get(name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if first.Host != "worker.example.org" || first.Header.Get("Leasemq-Message-Id") == "" {
		t.Errorf("got the host %q and the headers %v", first.Host, first.Header)
	}
	types := byBody["\xff"].Header.Get("Content-Type") + ", " + byBody["text"].Header.Get("Content-Type")
	if types != "application/octet-stream, text/plain; charset=utf-8" {
		t.Errorf("the default content types are %s", types)
	}
}

func TestLambdaEventMatchesThatOfAWS(t *testing.T) {
	f := newFixture(t)
	f.declare("q.fifo", 1)
	f.publish("q.fifo", core.Message{
		Body: []byte("<hello>"), Group: "g", DedupID: "d", Origin: core.OriginSQS,
		Attributes: []core.Attribute{attribute("b", "Binary", "\x01"), attribute("a", "Number", "7")},
	}, core.Message{Body: []byte("\xff"), Group: "g", DedupID: "e"})
	w := f.startWorker(nil)
	f.start(Trigger{Queue: "q.fifo", URL: w.url(), Format: formatLambda})
	c := w.awaitCalls(t, 1)[0]

	r := c.records[0]
	text := fmt.Sprintf(`{
		"messageId": %q, "receiptHandle": %q, "body": "<hello>", "md5OfBody": "089f50113aced7db714d7a1b4c0897e0",
		"attributes": {"ApproximateReceiveCount": "1", "SenderId": "000000000000", "MessageGroupId": "g",
			"MessageDeduplicationId": "d", "SentTimestamp": %q, "ApproximateFirstReceiveTimestamp": %q, "SequenceNumber": %q},
		"messageAttributes": {
			"a": {"stringValue": "7", "stringListValues": [], "binaryListValues": [], "dataType": "Number"},
			"b": {"binaryValue": "AQ==", "stringListValues": [], "binaryListValues": [], "dataType": "Binary"}},
		"md5OfMessageAttributes": "9f1d57fa999d3dd2ded7cf83bc5d08cb",
		"eventSource": "aws:sqs", "eventSourceARN": "arn:aws:sqs:us-east-1:000000000000:q.fifo", "awsRegion": "us-east-1"}`,
		r.MessageID, r.ReceiptHandle,
		r.Attributes["SentTimestamp"], r.Attributes["ApproximateFirstReceiveTimestamp"], r.Attributes["SequenceNumber"])
	var want any
	var got map[string][]any
	must(t, json.Unmarshal([]byte(text), &want))
	must(t, json.Unmarshal([]byte(c.body), &got))
	if !reflect.DeepEqual(got["Records"][0], want) || r.Attributes["ApproximateFirstReceiveTimestamp"] == "0" {
		t.Errorf("got %s", c.body)
	}
	if binary := c.records[1]; binary.Body != "/w==" || len(binary.MessageAttributes) != 1 {
		t.Errorf("a binary body must be in base64, with an attribute that says so; got %+v", binary)
	}
}

func TestBatchesHaveASizeLimit(t *testing.T) {
	f := newFixture(t)
	f.declare("q", 1)
	for _, size := range []int{1 << 20, 1 << 20, 1 << 20, 1 << 20, 8 << 20} {
		f.send("q", strings.Repeat(`"`, size-100))
	}
	w := f.startWorker(nil)
	f.start(Trigger{Queue: "q", URL: w.url(), Format: formatLambda})
	f.drained("q")
	var sizes []int
	for _, c := range w.received() {
		sizes = append(sizes, len(c.records))
	}
	if !slices.Equal(sizes, []int{2, 2, 1}) {
		t.Errorf("got batches of %v messages", sizes)
	}
}

// Whatever the response, it is a success only if it is JSON or empty, and it fails only messages of the batch.
func FuzzLambdaResponse(f *testing.F) {
	f.Add(`{"batchItemFailures": [{"itemIdentifier": "b"}]}`)
	f.Add(`{"errorType": {"a": 1}, "errorMessage": null}`)
	f.Fuzz(func(t *testing.T, body string) {
		r := &response{Response: &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}}
		o := lambdaFormat{}.interpret([]lease{{id: "a"}, {id: "b"}}, r)
		trimmed := strings.TrimSpace(body)
		understood := trimmed == "" || json.Valid([]byte(trimmed))
		if o.result != failure && !understood || o.result == partial && len(o.failed) != 1 {
			t.Errorf("got %+v", o)
		}
	})
}
