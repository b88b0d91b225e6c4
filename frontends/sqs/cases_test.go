package sqs

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"html"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// protocol is one of the two SQS protocols: AWS JSON or Query.
type protocol string

const (
	awsJSON protocol = "json"
	query   protocol = "query"
)

// rawCase is a request and its exact expected response in both protocols. Its name starts with a category,
// such as action/, error/ or limit/.
type rawCase struct {
	name        string
	config      Config
	injectedErr error    // error to inject into publish, receive and settle
	given       []string // setup steps; see rawRun.step
	action      string
	in          string              // request parameters as JSON; converted to a form for the Query protocol
	form        string              // if set, the Query protocol sends this form instead of converting rawCase.in
	path        string              // path of the Query request
	raw         map[protocol]string // overrides the entire HTTP request
	only        protocol            // restricts the case to one protocol
	then        []string            // steps to run after the request

	code   string // expected error code, listed in documentedErrors
	text   string // expected error message
	json   string // expected JSON response; not checked if empty
	xml    string // expected content of the XML result element
	void   bool   // expect a successful response with no result fields
	closes bool   // expect the server to close the connection
}

// wireError holds the code, name and HTTP status that clients expect for one SQS error.
type wireError struct {
	code, shape string
	status      int
	receiver    bool
}

// documentedErrors returns the errors that clients expect. It deliberately duplicates errors.go to catch
// mistakes there.
func documentedErrors() []wireError {
	const old, of, coral = "AWS.SimpleQueueService.", "com.amazonaws.sqs#", "com.amazon.coral.service#"
	return []wireError{
		{old + "NonExistentQueue", of + "QueueDoesNotExist", 400, false},
		{"QueueAlreadyExists", of + "QueueNameExists", 400, false},
		{old + "QueueDeletedRecently", of + "QueueDeletedRecently", 400, false},
		{"InvalidParameterValue", coral + "InvalidParameterValueException", 400, false},
		{"MissingParameter", coral + "MissingRequiredParameterException", 400, false},
		{"InvalidAttributeName", of + "InvalidAttributeName", 400, false},
		{"InvalidAttributeValue", of + "InvalidAttributeValue", 400, false},
		{"InvalidMessageContents", of + "InvalidMessageContents", 400, false},
		{"ReceiptHandleIsInvalid", of + "ReceiptHandleIsInvalid", 404, false},
		{old + "MessageNotInflight", of + "MessageNotInflight", 400, false},
		{old + "PurgeQueueInProgress", of + "PurgeQueueInProgress", 403, false},
		{"RequestThrottled", of + "RequestThrottled", 403, false},
		{"OverLimit", of + "OverLimit", 403, false},
		{old + "EmptyBatchRequest", of + "EmptyBatchRequest", 400, false},
		{old + "TooManyEntriesInBatchRequest", of + "TooManyEntriesInBatchRequest", 400, false},
		{old + "BatchEntryIdsNotDistinct", of + "BatchEntryIdsNotDistinct", 400, false},
		{old + "InvalidBatchEntryId", of + "InvalidBatchEntryId", 400, false},
		{old + "BatchRequestTooLong", of + "BatchRequestTooLong", 400, false},
		{"EmptyValue", of + "EmptyValue", 400, false},
		{old + "UnsupportedOperation", of + "UnsupportedOperation", 400, false},
		{"ResourceNotFoundException", of + "ResourceNotFoundException", 404, false},
		{"InvalidAction", coral + "UnknownOperationException", 400, false},
		{"MalformedInput", coral + "SerializationException", 400, false},
		{"AccessDenied", coral + "AccessDeniedException", 403, false},
		{"InvalidClientTokenId", coral + "UnrecognizedClientException", 403, false},
		{"SignatureDoesNotMatch", coral + "InvalidSignatureException", 403, false},
		{"IncompleteSignature", coral + "IncompleteSignatureException", 400, false},
		{"MissingAction", coral + "MissingActionException", 400, false},
		{"MalformedQueryString", coral + "MalformedQueryStringException", 400, false},
		{"UnknownOperationException", coral + "UnknownOperationException", 404, false},
		{"RequestEntityTooLarge", coral + "RequestEntityTooLargeException", 413, false},
		{"RequestTimeout", coral + "RequestTimeoutException", 408, false},
		{"RequestHeadersTooLarge", coral + "RequestHeadersTooLargeException", 431, false},
		{"MalformedHttpRequest", coral + "MalformedHttpRequestException", 400, false},
		{"ServiceUnavailable", coral + "ServiceUnavailableException", 503, true},
		{"InternalFailure", coral + "InternalFailure", 500, true},
	}
}

func documentedError(code string) (wireError, bool) {
	for _, e := range documentedErrors() {
		if e.code == code {
			return e, true
		}
	}
	return wireError{}, false
}

// rawCases returns all cases.
func rawCases() []rawCase {
	return slices.Concat(actionCases(), messageActionCases(), moveActionCases(), errorCases(), batchErrorCases(), parameterErrorCases(), coreErrorCases(), httpErrorCases(),
		limitCases(), messageLimitCases(), attributeLimitCases(), idLimitCases(), waitLimitCases(), urlCases(), urlPathCases(), settingCases(), featureCases(), firstUseCases(), orderCases(), activeMoveCases(), recordedCases(), regressionCases())
}

// protocols returns the protocols that the case applies to.
func (rc *rawCase) protocols() []protocol {
	if rc.only != "" {
		return []protocol{rc.only}
	}
	return []protocol{awsJSON, query}
}

func TestRequestCases(t *testing.T) {
	tier.NoRace(t)
	startServerDate()
	for _, rc := range rawCases() {
		ranCases.run(t, rc.name, rc.name, func(t *testing.T) { rc.run(t) })
	}
}

// results records which tests have passed or failed. The page docs/reference/sqs.md is generated from test results, and
// this cache spares the generator from running each test a second time.
type results struct {
	mu     sync.Mutex
	passed map[string]bool // keyed by test name
}

var ranCases = &results{passed: map[string]bool{}}

// run reports whether the named test passed. It uses the cached outcome if there is one, and otherwise runs f as a
// subtest of t.
func (r *results) run(t *testing.T, name, subtest string, f func(t *testing.T)) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if passed, ran := r.passed[name]; ran {
		return passed
	}
	ran := false
	passed := t.Run(subtest, func(t *testing.T) { ran = true; f(t) })
	if ran { // t.Run does not call f if the -run flag excludes the subtest
		r.passed[name] = passed
	}
	return passed
}

// run runs the case on a new server for each protocol.
func (rc *rawCase) run(t *testing.T) {
	for _, p := range rc.protocols() {
		t.Run(string(p), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &fixture{t: t, config: rc.config, started: map[string]chan string{}}
				w.engine, w.injectedErr = frontendtest.NewEngine(t), rc.injectedErr
				defer func() {
					w.stop()
					time.Sleep(11 * time.Second) // let fasthttp's worker pool exit; it checks for shutdown every 10 s
				}()
				w.start()
				r := &rawRun{t: t, w: w}
				for _, s := range rc.given {
					r.step(s)
				}
				a, body := r.roundTrip(rc, p)
				rc.check(t, p, a, w.normalize(body), body)
				if a.Close {
					r.hangUp()
				}
				for _, s := range rc.then {
					r.step(s)
				}
			})
		})
	}
}

// note records whether a top-level test passed, for the generator of docs/reference/sqs.md. Every test cited on that
// page starts with "defer ranCases.note(t)".
func (r *results) note(t *testing.T) {
	if t.Skipped() || strings.Contains(t.Name(), "/") {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.passed[t.Name()] = !t.Failed()
}

// rawRun holds the state of a running case.
type rawRun struct {
	t *testing.T
	w *fixture
}

func (r *rawRun) hangUp() {
	if r.w.conn != nil {
		_ = r.w.conn.Close()
		r.w.conn = nil
	}
}

func (r *rawRun) dial() {
	if r.w.conn == nil {
		r.w.conn = r.w.ln.Dial(r.t)
		r.w.reader = bufio.NewReader(r.w.conn)
	}
}

// step runs one setup or follow-up step. Every request must succeed. The forms are:
//   - "advance DURATION" moves the fake clock forward.
//   - "ACTION JSON" sends a request.
//   - "ACTION JSON => TEXT" also requires TEXT in the response.
//   - "ACTION JSON =/> TEXT" also forbids TEXT in the response.
func (r *rawRun) step(s string) {
	r.t.Helper()
	s, unwanted, _ := strings.Cut(s, " =/> ")
	s, wanted, _ := strings.Cut(s, " => ")
	verb, in, _ := strings.Cut(s, " ")
	if verb == "advance" {
		span, err := time.ParseDuration(in)
		if err != nil {
			r.t.Fatal(err)
		}
		r.hangUp() // reconnect afterward, because the server may close an idle connection during the sleep
		time.Sleep(span)
		synctest.Wait() // for the timers that end at the same instant
		return
	}
	r.dial()
	a, body := exchange(r.t, r.w.conn, r.w.reader, r.w.request("json", []string{verb}, in))
	body = r.w.normalize(body)
	if a.StatusCode != 200 || !strings.Contains(body, wanted) || unwanted != "" && strings.Contains(body, unwanted) {
		r.t.Errorf("step %.200s returned %d %.400s\nwant a successful response that contains %q and does not contain %q", s, a.StatusCode, body, wanted, unwanted)
	}
}

// roundTrip sends the case's request and returns the response.
func (r *rawRun) roundTrip(rc *rawCase, p protocol) (*http.Response, string) {
	r.t.Helper()
	r.dial()
	if raw, ok := rc.raw[p]; ok {
		go func() { _, _ = r.w.conn.Write([]byte(raw)) }() // the write blocks if the server responds without reading the whole request
		return readResponse(r.t, r.w.reader)
	}
	if p == awsJSON {
		return exchange(r.t, r.w.conn, r.w.reader, r.w.request("json", []string{rc.action}, rc.in))
	}
	form := rc.form
	if form == "" {
		form = "Action=" + rc.action + "&Version=2012-11-05"
		if rc.in != "" {
			values := url.Values{}
			flatten(r.t, values, rc.action, "", r.w.tasks.resolve(r.w.handles.resolve(r.w.ids.resolve(rc.in))))
			form += "&" + values.Encode()
		}
	}
	path := rc.path
	if path == "" {
		path = "/"
	}
	return exchange(r.t, r.w.conn, r.w.reader, r.w.request("post", []string{path, "Content-Type=application/x-www-form-urlencoded"}, form))
}

// flatten converts a JSON object to Query parameters and adds them to the form.
func flatten(t *testing.T, form url.Values, action, prefix, object string) {
	t.Helper()
	var members map[string]json.RawMessage
	if err := json.Unmarshal([]byte(object), &members); err != nil {
		t.Fatalf("decode the case's JSON input: %v; input: %.200s", err, object)
	}
	lists := map[string]string{
		"TagKeys": "TagKey", "AttributeNames": "AttributeName", "MessageSystemAttributeNames": "MessageSystemAttributeName",
		"MessageAttributeNames": "MessageAttributeName", "AWSAccountIds": "AWSAccountId", "Actions": "ActionName", "Entries": action + "RequestEntry",
		"StringListValues": "StringListValue", "BinaryListValues": "BinaryListValue",
	}
	for name, value := range members {
		switch {
		case name == "Attributes":
			flattenMap(t, form, prefix+"Attribute", "Name", "Value", value)
		case name == "tags" || name == "Tags":
			flattenMap(t, form, prefix+"Tag", "Key", "Value", value)
		case name == "MessageAttributes" || name == "MessageSystemAttributes":
			flattenMap(t, form, prefix+strings.TrimSuffix(name, "s"), "Name", "Value", value)
		case lists[name] != "":
			var items []json.RawMessage
			if err := json.Unmarshal(value, &items); err != nil {
				t.Fatal(err)
			}
			for i, item := range items {
				flattenValue(t, form, fmt.Sprintf("%s%s.%d", prefix, lists[name], i+1), item)
			}
		default:
			flattenValue(t, form, prefix+name, value)
		}
	}
}

func flattenMap(t *testing.T, form url.Values, prefix, key, value string, object json.RawMessage) {
	t.Helper()
	var members map[string]json.RawMessage
	if err := json.Unmarshal(object, &members); err != nil {
		t.Fatal(err)
	}
	for i, name := range slices.Sorted(maps.Keys(members)) {
		at := fmt.Sprintf("%s.%d.", prefix, i+1)
		form.Set(at+key, name)
		flattenValue(t, form, at+value, members[name])
	}
}

func flattenValue(t *testing.T, form url.Values, name string, value json.RawMessage) {
	t.Helper()
	var s string
	switch {
	case bytes.HasPrefix(value, []byte("{")):
		flatten(t, form, "", name+".", string(value))
	case json.Unmarshal(value, &s) == nil:
		form.Set(name, s)
	default:
		form.Set(name, string(value))
	}
}

// check compares a response with what the case expects. It takes the response body in two forms:
//   - body has placeholders for values that vary between runs.
//   - plain is the text as it was received.
func (rc *rawCase) check(t *testing.T, p protocol, a *http.Response, body, plain string) {
	t.Helper()
	want := wireError{status: 200}
	if rc.code != "" {
		var known bool
		if want, known = documentedError(rc.code); !known {
			t.Fatalf("the case expects error code %s, which is missing from documentedErrors", rc.code)
		}
	}
	if a.StatusCode != want.status {
		t.Fatalf("got %d %.600s\nwant %d", a.StatusCode, body, want.status)
	}
	if a.Close != rc.closes {
		t.Errorf("the response has Connection: close = %v, want %v", a.Close, rc.closes)
	}
	id := a.Header.Get("x-amzn-RequestId")
	if uuids.FindString(id) != id || len(id) != 36 {
		t.Errorf("x-amzn-RequestId is %q, want a UUID", id)
	}
	side := "Sender"
	if want.receiver {
		side = "Receiver"
	}
	queryError, contentType := "", "text/xml"
	if p == awsJSON {
		contentType = "application/x-amz-json-1.0"
		if rc.code != "" {
			queryError = rc.code + ";" + side
		}
	} else if rc.code != "UnknownOperationException" && !strings.Contains(plain, "<RequestId>"+id+"</RequestId>") {
		t.Errorf("request ID %s is missing from the response body %s", id, plain)
	}
	if got := a.Header.Get("x-amzn-query-error"); got != queryError {
		t.Errorf("x-amzn-query-error is %q, want %q", got, queryError)
	}
	if got := a.Header.Get("Content-Type"); got != contentType {
		t.Errorf("Content-Type is %q, want %q", got, contentType)
	}
	temporary := want.status == 503 || want.status == 408 || rc.code == "RequestThrottled"
	for _, header := range []string{"Retry-After", "x-amz-retry-after"} {
		if hint := a.Header.Get(header); (hint != "") != temporary {
			t.Errorf("%s is %q with status %d; want the header if and only if the failure is temporary", header, hint, want.status)
		}
	}
	switch {
	case rc.code != "" && p == awsJSON:
		rc.checkJSONError(t, want, body)
	case rc.code != "":
		rc.checkXMLError(t, side, body)
	default:
		rc.checkSuccess(t, p, body)
	}
}

func (rc *rawCase) checkJSONError(t *testing.T, want wireError, body string) {
	t.Helper()
	var got map[string]string
	if err := json.Unmarshal([]byte(body), &got); err != nil {
		t.Fatalf("decode JSON error response: %v; body: %s", err, body)
	}
	if members := map[string]string{"__type": want.shape, "message": rc.text}; !maps.Equal(got, members) {
		t.Errorf("got  %v\nwant %v", got, members)
	}
}

func (rc *rawCase) checkXMLError(t *testing.T, side, body string) {
	t.Helper()
	if rc.code == "UnknownOperationException" {
		if body != "<UnknownOperationException/>\n" {
			t.Errorf("got body %s, want only <UnknownOperationException/>", body)
		}
		return
	}
	m := regexp.MustCompile(`(?s)^<\?xml version="1\.0"\?><ErrorResponse xmlns="http://queue\.amazonaws\.com/doc/2012-11-05/"><Error><Type>(.*)</Type><Code>(.*)</Code><Message>(.*)</Message><Detail/></Error><RequestId>request</RequestId></ErrorResponse>$`).FindStringSubmatch(body)
	if m == nil {
		t.Fatalf("malformed error response: %s", body)
	}
	text := rc.text
	// For a missing queue, rc.text holds the message of the JSON protocol. The Query protocol words it differently.
	if rc.code == "AWS.SimpleQueueService.NonExistentQueue" {
		text = strings.Replace(text, textNoQueue, "The specified queue does not exist for this wsdl version.", 1)
	}
	if m[1] != side || m[2] != rc.code || html.UnescapeString(m[3]) != text {
		t.Errorf("got  %s %s %s\nwant %s %s %s", m[1], m[2], html.UnescapeString(m[3]), side, rc.code, text)
	}
}

func (rc *rawCase) checkSuccess(t *testing.T, p protocol, body string) {
	t.Helper()
	want := rc.json
	switch {
	case rc.json == "" && rc.xml == "" && !rc.void:
		if strings.Contains(body, "Failed") || strings.Contains(body, "BatchResultErrorEntry") {
			t.Errorf("got %.600s, want no failed batch entries", body)
		}
		return
	case p == query:
		want = `<?xml version="1.0"?><` + rc.action + `Response xmlns="http://queue.amazonaws.com/doc/2012-11-05/">`
		if !rc.void {
			want += rc.xmlResult()
		}
		want += "<ResponseMetadata><RequestId>request</RequestId></ResponseMetadata></" + rc.action + "Response>"
	}
	if body != want {
		t.Errorf("got  %s\nwant %s", body, want)
	}
}

func (rc *rawCase) xmlResult() string {
	if rc.xml == "" {
		return "<" + rc.action + "Result/>"
	}
	return "<" + rc.action + "Result>" + rc.xml + "</" + rc.action + "Result>"
}

func replace(in, value string) string { return strings.ReplaceAll(in, "$", value) }
