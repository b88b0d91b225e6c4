package sqs

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/smithy-go"

	"github.com/leasemq/broker/frontends/frontendtest"
)

const (
	keyID     = "orders-api"
	keySecret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"
)

// signedConfig returns a configuration with two access keys.
func signedConfig() Config {
	return Config{AutoCreate: "messages", AccessKeys: []AccessKey{{ID: keyID, Secret: keySecret}, {ID: "other", Secret: "x"}}}
}

// signedCall describes a request before signing.
type signedCall struct {
	method, path, contentType, target, body string

	id, secret, token, service string
	hash                       string // body hash; computed if empty
	at                         time.Time
}

// callJSON and callQuery return the same SendMessage request, in the JSON and Query protocols respectively.
func callJSON() signedCall {
	return signedCall{
		method: "POST", path: "/", contentType: contentJSON, target: "AmazonSQS.SendMessage", body: `{"QueueUrl":"q","MessageBody":"x"}`,
		id: keyID, secret: keySecret, service: "sqs", at: time.Now(),
	}
}

func callQuery() signedCall {
	return signedCall{
		method: "POST", path: "/000000000000/q", contentType: "application/x-www-form-urlencoded", body: "Action=SendMessage&MessageBody=x",
		id: keyID, secret: keySecret, service: "sqs", at: time.Now(),
	}
}

func (c signedCall) request(t testing.TB, address string) *http.Request {
	t.Helper()
	r, err := http.NewRequest(c.method, "http://"+address+c.path, strings.NewReader(c.body))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", c.contentType)
	if c.target != "" {
		r.Header.Set("X-Amz-Target", c.target)
	}
	return r
}

// bodyHash returns the payload hash to sign.
func (c signedCall) bodyHash() string {
	if c.hash != "" {
		return c.hash
	}
	sum := sha256.Sum256([]byte(c.body))
	return hex.EncodeToString(sum[:])
}

func (c signedCall) credentials() aws.Credentials {
	return aws.Credentials{AccessKeyID: c.id, SecretAccessKey: c.secret, SessionToken: c.token}
}

// signed returns the request with an Authorization header from the AWS SDK's signer.
func (c signedCall) signed(t testing.TB, address string) *http.Request {
	t.Helper()
	r := c.request(t, address)
	if c.hash != "" {
		r.Header.Set("X-Amz-Content-Sha256", c.hash)
	}
	if err := v4.NewSigner().SignHTTP(context.Background(), c.credentials(), r, c.bodyHash(), c.service, "eu-west-3", c.at); err != nil {
		t.Fatal(err)
	}
	return r
}

// presigned returns c as a GET request with a presigned URL.
func (c signedCall) presigned(t testing.TB, address string) *http.Request {
	t.Helper()
	r, err := http.NewRequest("GET", "http://"+address+c.path+"?"+c.body+"&X-Amz-Expires=60", nil)
	if err != nil {
		t.Fatal(err)
	}
	c.body = ""
	signed, header, err := v4.NewSigner().PresignHTTP(context.Background(), c.credentials(), r, c.bodyHash(), c.service, "eu-west-3", c.at)
	if err != nil {
		t.Fatal(err)
	}
	if r, err = http.NewRequest("GET", signed, nil); err != nil {
		t.Fatal(err)
	}
	for name, values := range header {
		if name != "Host" {
			r.Header[name] = values
		}
	}
	return r
}

// exchange writes r to conn unmodified and reads the response.
func exchange(t testing.TB, conn net.Conn, br *bufio.Reader, r *http.Request) (*http.Response, string) {
	t.Helper()
	if err := r.Write(conn); err != nil {
		t.Fatal(err)
	}
	return readResponse(t, br)
}

// authResult is the expected response in either protocol.
type authResult struct {
	status            int
	code, shape, text string
}

// authCase is a test case for signature verification. It can modify the request before or after the request is signed.
type authCase struct {
	name   string
	before func(*signedCall)
	after  func(*http.Request)
	want   authResult
}

func authCases() []authCase {
	const hashHeader = "X-Amz-Content-Sha256"
	var (
		good       = authResult{status: 200}
		denied     = authResult{403, "AccessDenied", "AccessDeniedException", "Access to the resource http://"}
		unknown    = authResult{403, "InvalidClientTokenId", "UnrecognizedClientException", "The security token included in the request is invalid."}
		mismatch   = authResult{403, "SignatureDoesNotMatch", "InvalidSignatureException", "The request signature we calculated does not match the signature you provided."}
		incomplete = authResult{400, "IncompleteSignature", "IncompleteSignatureException", "Authorization header requires"}
		expired    = authResult{403, "SignatureDoesNotMatch", "InvalidSignatureException", "Signature expired: "}
		early      = authResult{403, "SignatureDoesNotMatch", "InvalidSignatureException", "Signature not yet current: "}
	)
	withText := func(a authResult, text string) authResult { a.text = text; return a }
	header := func(name, value string) func(*http.Request) {
		return func(r *http.Request) { r.Header.Set(name, value) }
	}
	replace := func(from, to string) func(*http.Request) {
		return func(r *http.Request) {
			r.Header.Set("Authorization", strings.Replace(r.Header.Get("Authorization"), from, to, 1))
		}
	}
	return []authCase{
		{name: "good", want: good},
		{name: "another key", before: func(c *signedCall) { c.id, c.secret = "other", "x" }, want: good},
		{name: "session token", before: func(c *signedCall) { c.token = "temporary" }, want: good},
		{name: "hash in the header", before: func(c *signedCall) { c.hash = c.bodyHash() }, want: good},
		{name: "14 minutes ago", before: func(c *signedCall) { c.at = c.at.Add(-14 * time.Minute) }, want: good},
		{name: "not signed", after: func(r *http.Request) { r.Header.Del("Authorization") }, want: denied},
		{name: "unknown key", before: func(c *signedCall) { c.id = "AKIDUNKNOWN" }, want: unknown},
		{name: "wrong secret", before: func(c *signedCall) { c.secret += "x" }, want: mismatch},
		{name: "secret of another key", before: func(c *signedCall) { c.secret = "x" }, want: mismatch},
		{name: "16 minutes ago", before: func(c *signedCall) { c.at = c.at.Add(-16 * time.Minute) }, want: expired},
		{name: "in 16 minutes", before: func(c *signedCall) { c.at = c.at.Add(16 * time.Minute) }, want: early},
		{name: "for another service", before: func(c *signedCall) { c.service = "sns" }, want: withText(mismatch, "correct service: 'sqs'")},
		{name: "another body", after: func(r *http.Request) {
			r.Body = io.NopCloser(strings.NewReader(strings.Repeat("x", int(r.ContentLength))))
		}, want: mismatch},
		{name: "another host", after: func(r *http.Request) { r.Host = "sqs.example.org" }, want: mismatch},
		{name: "another path", after: func(r *http.Request) { r.URL.Path = "/000000000000/other" }, want: mismatch},
		{name: "another query", after: func(r *http.Request) { r.URL.RawQuery = "a=b" }, want: mismatch},
		{name: "another type", after: header("Content-Type", "text/plain"), want: mismatch},
		{name: "host not signed", after: replace("host;", ""), want: withText(mismatch, "'Host' or ':authority' must be a 'SignedHeader'")},
		{name: "wrong hash", before: func(c *signedCall) { c.hash = strings.Repeat("0", 64) }, want: withText(mismatch, "x-amz-content-sha256")},
		{name: "unsigned body", before: func(c *signedCall) { c.hash = "UNSIGNED-PAYLOAD" }, want: withText(mismatch, "not encrypted")},
		{name: "streaming", before: func(c *signedCall) { c.hash = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" }, want: withText(incomplete, "Streaming and chunked signatures are not supported")},
		{name: "streaming, unsigned", after: header(hashHeader, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"), want: withText(incomplete, "not supported")},
		{name: "no parts", after: header("Authorization", "AWS4-HMAC-SHA256"), want: withText(incomplete, "requires 'Credential' parameter. Authorization header requires 'Signature' parameter.")},
		{name: "no credential", after: replace("Credential=", "C="), want: withText(incomplete, "key=value")},
		{name: "short credential", after: replace("/eu-west-3", ""), want: withText(incomplete, "5 slash-delimited elements")},
		{name: "no date", after: func(r *http.Request) { r.Header.Del("X-Amz-Date") }, want: withText(incomplete, "'X-Amz-Date' or a 'Date'")},
		{name: "malformed date", after: header("X-Amz-Date", "today"), want: withText(incomplete, "ISO-8601")},
		{name: "basic", after: header("Authorization", "Basic eDp5"), want: withText(incomplete, "AWS4-HMAC-SHA256")},
		{name: "SigV4a", after: replace("AWS4-HMAC-SHA256", "AWS4-ECDSA-P256-SHA256"), want: withText(incomplete, "AWS4-HMAC-SHA256")},
		{name: "two signatures", after: func(r *http.Request) { r.Header.Add("Authorization", "AWS4-HMAC-SHA256") }, want: withText(incomplete, "more than once")},
	}
}

func TestSignatureVerification(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig()))
	for protocol, start := range map[string]func() signedCall{"json": callJSON, "query": callQuery} {
		for _, tc := range authCases() {
			t.Run(protocol+" "+tc.name, func(t *testing.T) {
				conn, err := net.Dial("tcp", address)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				br := bufio.NewReader(conn)
				c := start()
				if tc.before != nil {
					tc.before(&c)
				}
				r := c.signed(t, address)
				if tc.after != nil {
					tc.after(r)
				}
				a, body := exchange(t, conn, br, r)
				wantBody := `"__type":"com.amazon.coral.service#` + tc.want.shape + `"`
				if protocol == "query" {
					wantBody = "<Error><Type>Sender</Type><Code>" + tc.want.code + "</Code><Message>"
				}
				queryError := ""
				if tc.want.code == "" {
					wantBody = "MessageId"
				} else if protocol == "json" {
					queryError = tc.want.code + ";Sender"
				}
				text := strings.NewReplacer("&#39;", "'", "&apos;", "'").Replace(body)
				if a.StatusCode != tc.want.status || !strings.Contains(body, wantBody) || !strings.Contains(text, tc.want.text) || a.Header.Get("x-amzn-query-error") != queryError {
					t.Errorf("got %d %q %s\nwant %+v", a.StatusCode, a.Header.Get("x-amzn-query-error"), body, tc.want)
				}
				if strings.Contains(body, keySecret) {
					t.Errorf("the response leaks a secret: %s", body)
				}
				// The connection remains usable, even after a rejected signature.
				if a, body := exchange(t, conn, br, start().signed(t, address)); a.StatusCode != 200 {
					t.Errorf("a valid request on the same connection returned %d %s, want 200", a.StatusCode, body)
				}
			})
		}
	}
}

// The signature must cover the X-Amz-Target header. Otherwise an attacker could change the action of a signed request.
func TestUnsignedActionIsRefused(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig()))
	c := callJSON()
	c.target = ""
	r := c.signed(t, address)
	r.Header.Set("X-Amz-Target", "AmazonSQS.PurgeQueue")
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	a, body := exchange(t, conn, bufio.NewReader(conn), r)
	if a.StatusCode != 403 || !strings.Contains(body, "'x-amz-target' must be a 'SignedHeader'") {
		t.Errorf("got %d %s, want 403 because X-Amz-Target is not signed", a.StatusCode, body)
	}
}

func TestPresignedGET(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig()))
	for name, tc := range map[string]struct {
		before   func(*signedCall)
		after    func(url.Values)
		status   int
		contains string
	}{
		"good":                    {status: 200, contains: "<MessageId>"},
		"50 seconds ago":          {before: func(c *signedCall) { c.at = c.at.Add(-50 * time.Second) }, status: 200, contains: "<MessageId>"},
		"session token":           {before: func(c *signedCall) { c.token = "a/b+c==" }, status: 200, contains: "<MessageId>"},
		"odd characters":          {before: func(c *signedCall) { c.body = "Action=SendMessage&MessageBody=a%20b%2Bc%2F%C3%BC%26~%2A" }, status: 200, contains: "<MessageId>"},
		"spaces as plus":          {before: func(c *signedCall) { c.body = "Action=SendMessage&MessageBody=a%20b%2Bc" }, after: func(url.Values) {}, status: 200, contains: "<MessageId>"},
		"61 seconds ago":          {before: func(c *signedCall) { c.at = c.at.Add(-61 * time.Second) }, status: 403, contains: "Signature expired"},
		"wrong secret":            {before: func(c *signedCall) { c.secret = "y" }, status: 403, contains: "<Code>SignatureDoesNotMatch</Code>"},
		"unknown key":             {before: func(c *signedCall) { c.id = "AKIDUNKNOWN" }, status: 403, contains: "<Code>InvalidClientTokenId</Code>"},
		"another message":         {after: func(v url.Values) { v.Set("MessageBody", "y") }, status: 403, contains: "<Code>SignatureDoesNotMatch</Code>"},
		"extended expiry":         {after: func(v url.Values) { v.Set("X-Amz-Expires", "600") }, status: 403, contains: "<Code>SignatureDoesNotMatch</Code>"},
		"missing expiry":          {after: func(v url.Values) { v.Set("X-Amz-Expires", "x") }, status: 400, contains: "<Code>IncompleteSignature</Code>"},
		"no signature":            {after: func(v url.Values) { v.Del("X-Amz-Signature") }, status: 400, contains: "<Code>IncompleteSignature</Code>"},
		"no signature parameters": {after: func(v url.Values) { clear(v) }, status: 403, contains: "<Code>AccessDenied</Code>"},
		"more than a week":        {after: func(v url.Values) { v.Set("X-Amz-Expires", "604801") }, status: 400, contains: "604800"},
	} {
		t.Run(name, func(t *testing.T) {
			c := callQuery()
			if tc.before != nil {
				tc.before(&c)
			}
			r := c.presigned(t, address)
			if tc.after != nil {
				v := r.URL.Query()
				tc.after(v)
				r.URL.RawQuery = v.Encode()
			}
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			br := bufio.NewReader(conn)
			for range 2 { // presigned URLs are reusable
				a, body := exchange(t, conn, br, r)
				if a.StatusCode != tc.status || !strings.Contains(body, tc.contains) {
					t.Errorf("got %d %s\nwant %d with %s", a.StatusCode, body, tc.status, tc.contains)
				}
			}
		})
	}
}

// Unauthenticated clients must not be able to make the server buffer large bodies.
func TestLargeUnauthenticatedBodyIsNotRead(t *testing.T) {
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig()))
	for name, head := range map[string]string{
		"announced": fmt.Sprintf("Content-Length: %d\r\n\r\n", maxDiscardBytes+1),
		"chunked":   "Transfer-Encoding: chunked\r\n\r\n",
		"too large": "Content-Length: 1073741824\r\n\r\n",
	} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// Send only the start of the body. fasthttp reads up to 8 KiB of a body before it calls the handler, so send
		// just enough to get the handler called.
		body := strings.Repeat("x", 9<<10)
		if name == "chunked" {
			body = "2000\r\n" + strings.Repeat("x", 0x2000) + "\r\n"
		}
		if _, err := io.WriteString(conn, "POST / HTTP/1.1\r\nHost: h\r\n"+head+body); err != nil {
			t.Fatal(err)
		}
		a, response := readResponse(t, bufio.NewReader(conn))
		if a.StatusCode != 403 || !a.Close || !strings.Contains(response, "<Code>AccessDenied</Code>") {
			t.Errorf("%s: got status %d, close=%v, body %s; want 403 AccessDenied and a closed connection", name, a.StatusCode, a.Close, response)
		}
	}
}

func TestHealthNeedsNoSignature(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig()))
	a, err := http.Get("http://" + address + "/health")
	if err != nil {
		t.Fatal(err)
	}
	defer a.Body.Close()
	if a.StatusCode != 200 {
		t.Errorf("an unsigned health check returned %d, want 200", a.StatusCode)
	}
}

func TestSignatureSettings(t *testing.T) {
	defer ranCases.note(t)
	o := signedConfig()
	o.SessionTokens, o.SigningRegion = "refuse", "eu-west-3"
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), o))
	for name, tc := range map[string]struct {
		edit func(*signedCall)
		code string
	}{
		"good":          {func(*signedCall) {}, ""},
		"session token": {func(c *signedCall) { c.token = "temporary" }, "InvalidClientTokenId"},
	} {
		c := callJSON()
		tc.edit(&c)
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		a, body := exchange(t, conn, bufio.NewReader(conn), c.signed(t, address))
		if got, _, _ := strings.Cut(a.Header.Get("x-amzn-query-error"), ";"); got != tc.code {
			t.Errorf("%s: got %d %s, want error code %q", name, a.StatusCode, body, tc.code)
		}
	}
	o.SigningRegion = "us-east-1"
	address = listen(t, newTestServer(t, frontendtest.NewEngine(t), o))
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if a, body := exchange(t, conn, bufio.NewReader(conn), callJSON().signed(t, address)); a.StatusCode != 403 || !strings.Contains(body, "valid region") {
		t.Errorf("a request signed for another region returned %d %s, want 403 with a region error", a.StatusCode, body)
	}
}

func TestSecretsAreNotPrinted(t *testing.T) {
	key := AccessKey{ID: keyID, Secret: keySecret}
	for _, form := range []string{"%v", "%+v", "%#v", "%s"} {
		if got := fmt.Sprintf(form, []any{key, Config{AccessKeys: []AccessKey{key}}}); strings.Contains(got, keySecret) {
			t.Errorf("formatting with %s reveals the secret: %s", form, got)
		}
	}
}

func TestSDKSigns(t *testing.T) {
	defer ranCases.note(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serverTLS, clientTLS := testCertificate(t)
	s := newTestServer(t, frontendtest.NewEngine(t), signedConfig())
	serve(t, s, tls.NewListener(ln, serverTLS))
	for scheme, address := range map[string]string{"http": listen(t, s), "https": ln.Addr().String()} {
		transport := &http.Transport{TLSClientConfig: clientTLS}
		t.Cleanup(transport.CloseIdleConnections)
		client := func(id, secret, token string) *sdk.Client {
			return sdk.New(sdk.Options{
				BaseEndpoint: aws.String(scheme + "://" + address),
				Region:       "us-east-1",
				Credentials:  credentials.NewStaticCredentialsProvider(id, secret, token),
				HTTPClient:   &http.Client{Transport: transport},
				Retryer:      aws.NopRetryer{},
			})
		}
		good := client(keyID, keySecret, "")
		url := createSDK(t, good, "q-"+scheme, nil)
		must[*sdk.SendMessageOutput](t)(good.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")}))
		must[*sdk.ReceiveMessageOutput](t)(client(keyID, keySecret, "token").ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{QueueUrl: url, WaitTimeSeconds: 20}))
		for want, c := range map[string]*sdk.Client{"SignatureDoesNotMatch": client(keyID, "wrong", ""), "InvalidClientTokenId": client("nobody", keySecret, "")} {
			_, err := c.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
			var api smithy.APIError
			if !errors.As(err, &api) || api.ErrorCode() != want {
				t.Errorf("the request over %s returned %v, want error code %s", scheme, err, want)
			}
		}
	}
}

// Any web page can make a visitor's browser send a request to the broker, even without JavaScript. A broker that does
// not require signatures must therefore reject requests that the browser marks as coming from another origin.
func TestCrossSiteRequestsAreRejected(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{}))
	for site, want := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/?Action=ListQueues", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Sec-Fetch-Site", site)
		if a, body := exchange(t, conn, bufio.NewReader(conn), r); a.StatusCode != want {
			t.Errorf("a request with Sec-Fetch-Site %q returned %d %s, want %d", site, a.StatusCode, body, want)
		}
	}
}

// In a DNS rebinding attack, the attacker points their own domain at the broker's address. A browser then treats the
// attacker's page and the broker as the same origin.
//
// Only the Host header, which still names the attacker's domain, reveals the attack. The broker must reject every
// request with an unknown Host, regardless of the other headers.
func TestDNSRebindingIsRejected(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{URLBase: "http://queues.example.org"}))
	for _, c := range []struct {
		host, header string
		want         int
	}{
		{"evil.example:9324", "Origin", 403},
		{"evil.example:9324", "Accept-Language", 403},
		{"evil.example:9324", "User-Agent", 403},
		{"host.docker.internal:9324", "User-Agent", 200},
		{"queues.example.org", "Origin", 200},
		{"localhost:9324", "Origin", 200},
	} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+c.host+"/?Action=ListQueues", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set(c.header, "en")
		if a, body := exchange(t, conn, bufio.NewReader(conn), r); a.StatusCode != c.want {
			t.Errorf("request to host %s with header %s returned %d %s, want %d", c.host, c.header, a.StatusCode, body, c.want)
		}
	}
}

// Over plain HTTP, browsers send no Sec-Fetch headers to a non-loopback address, and scripts can set most other headers.
func TestBrowsersAreToldFromSDKs(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{}))
	const signed, browser = "Authorization: AWS4-HMAC-SHA256 x\r\n", "User-Agent: Mozilla/5.0\r\n"
	for _, c := range []struct {
		method, host, action, headers string
		want                          int
	}{
		{"POST", "sqs.prod:9324", "ListQueues", signed, 200},
		{"POST", "sqs.prod:9324", "ListQueues", signed + "Origin: http://sqs.prod:9324\r\n", 403},
		{"POST", "sqs.prod:9324", "ListQueues", signed + "Origin: null\r\n", 403},
		{"POST", "sqs.prod:9324", "ListQueues", "", 403},
		{"GET", "sqs.prod:9324", "ListQueues", signed + "User-Agent: aws-sdk-go\r\n", 403},
		{"POST", "10.0.0.1:9324", "ListQueues", "Origin: http://evil.example\r\n", 403},
		{"POST", "10.0.0.1:9324", "ListQueues", "Origin: http://10.0.0.1:9324\r\n", 200},
		{"GET", "10.0.0.1:9324", "CreateQueue&QueueName=q", browser, 403},
		{"GET", "10.0.0.1:9324", "ListQueues", browser, 200},
		{"GET", "10.0.0.1:9324", "CreateQueue&QueueName=q", "", 200},
		{"GET", "sqs", "ListQueues", strings.Repeat("A: b\r\n", 98), 200},
		{"GET", "sqs", "ListQueues", strings.Repeat("A: b\r\n", 99), 431},
	} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(conn, "%s /?Action=%s HTTP/1.1\r\nHost: %s\r\nContent-Length: 0\r\n%s\r\n", c.method, c.action, c.host, c.headers)
		if a, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || a.StatusCode != c.want {
			t.Errorf("%+.60v: got %v, %v", c, a, err)
		}
		conn.Close()
	}
}

// A client may leave the body out of its signature (UNSIGNED-PAYLOAD) if it uses TLS, because TLS already protects the
// body from tampering.
func TestUnsignedBodyIsAcceptedOverTLS(t *testing.T) {
	defer ranCases.note(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serverTLS, clientTLS := testCertificate(t)
	s := newTestServer(t, frontendtest.NewEngine(t), signedConfig())
	serve(t, s, tls.NewListener(ln, serverTLS))
	conn, err := tls.Dial("tcp", ln.Addr().String(), clientTLS)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c := callJSON()
	c.hash = "UNSIGNED-PAYLOAD"
	if a, body := exchange(t, conn, bufio.NewReader(conn), c.signed(t, ln.Addr().String())); a.StatusCode != 200 {
		t.Errorf("a request with an unsigned body returned %d %s over TLS, want 200", a.StatusCode, body)
	}
}
