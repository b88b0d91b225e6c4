package awswire

import (
	"cmp"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/plugins"
)

const (
	// DeliveryHeader is in every request that SNS sends to an endpoint. The broker's own HTTP listeners refuse such
	// requests, so that a subscription cannot reach them through another node or a proxy.
	DeliveryHeader = "X-Amz-Sns-Message-Type"
	// CertificatePrefix starts the path of the certificate with which subscribers verify SNS messages.
	CertificatePrefix = "/SimpleNotificationService-"
)

// Endpoint describes the AWS endpoint of a node. The plugins fill it in during Init, and only read it afterward.
type Endpoint struct {
	FixedRegion   string // sqs.region; if empty, the region follows the request
	SigningRegion string // sqs.signing_region; may be empty
	Account       string
	URLBase       string // sqs.url_base without a trailing slash; may be empty
	Lenient       bool   // ARNs of other regions and accounts are accepted
	EncodeMQTT    bool   // sqs.mqtt_payload is base64; see Body
	SNS           bool   // the SNS plugin is enabled
	// SNSTraffic holds the SNS plugin's counters, to which the SQS frontend adds the failed SNS requests. It may be nil.
	SNSTraffic *traffic.Counters
	// EnforcesPolicies reports whether the [Restrictions] of queues and topics apply, which they do on a broker that has
	// access keys and is not in development mode.
	EnforcesPolicies func() bool
}

// SharedEndpoint returns the node's Endpoint.
func SharedEndpoint(host plugins.Host) *Endpoint {
	return plugins.Share(host, func() *Endpoint {
		return &Endpoint{Account: "000000000000", EnforcesPolicies: func() bool { return false }}
	})
}

// Request is an authenticated SNS request. It travels as the fields of core.Client.Call, possibly to another shard.
type Request struct {
	ID, Path, Query, Body []byte // Query and Body are still escaped
	URLBase               []byte // the scheme and host at which subscribers reach the broker
	Trace                 []byte // the header X-Amzn-Trace-Id, if it is valid
	Signed                bool   // the request has a signature, which has been verified if the broker has access keys
	// Public means that the client is not authenticated, and may only fetch the certificate or follow a URL from a message.
	Public   bool
	Region   string // the valid region that the request names, or ""
	Insecure bool   // aws:SecureTransport is false
}

// Fields returns r as the request of a call. New fields may only be appended, because shards can run different versions.
func (r *Request) Fields() [][]byte {
	return [][]byte{
		r.ID, r.Path, r.Query, r.Body, r.URLBase, r.Trace, flag(r.Signed), flag(r.Public), []byte(r.Region),
		flag(r.Insecure),
	}
}

func flag(set bool) []byte {
	if set {
		return []byte{1}
	}
	return nil
}

// ParseRequest is the inverse of [Request.Fields]. The error is core.ErrInvalidArgument.
func ParseRequest(f [][]byte) (Request, error) {
	if len(f) < 8 {
		return Request{}, core.ErrInvalidArgument
	}
	r := Request{f[0], f[1], f[2], f[3], f[4], f[5], len(f[6]) > 0, len(f[7]) > 0, "", false}
	if len(f) > 8 && ValidRegion(string(f[8])) {
		r.Region = string(f[8])
	}
	r.Insecure = len(f) > 9 && len(f[9]) > 0
	return r, nil
}

// Response is the result of a [Request].
type Response struct {
	Status       int    // HTTP status
	Action, Code string // for metrics; Action is empty if it is unknown, and Code if there was no error
	ContentType  string
	Body         []byte

	Received, Refused int    // messages that the request published, and those of them that were not accepted
	Reason            string // why the request failed, or a line for each failed message; without secrets
}

// Fields returns r as the response of a call.
func (r *Response) Fields() [][]byte {
	return [][]byte{
		number(r.Status), []byte(r.Action), []byte(r.Code), []byte(r.ContentType), r.Body,
		number(r.Received), number(r.Refused), []byte(r.Reason),
	}
}

func number(n int) []byte { return strconv.AppendInt(nil, int64(n), 10) }

// ParseResponse is the inverse of [Response.Fields].
func ParseResponse(f [][]byte) (Response, error) {
	if len(f) < 8 {
		return Response{}, core.ErrInvalidArgument
	}
	status, err := strconv.Atoi(string(f[0]))
	received, receivedErr := strconv.Atoi(string(f[5]))
	refused, refusedErr := strconv.Atoi(string(f[6]))
	err = cmp.Or(err, receivedErr, refusedErr)
	return Response{status, string(f[1]), string(f[2]), string(f[3]), f[4], received, refused, string(f[7])}, err
}

// XML builds the body of a Query response.
type XML []byte

// Open appends a start tag.
func (x *XML) Open(name string) { *x = append(append(append(*x, '<'), name...), '>') }

// Close appends an end tag.
func (x *XML) Close(name string) { *x = append(append(append(*x, "</"...), name...), '>') }

// Text appends an element that holds text.
func (x *XML) Text(name, value string) {
	x.Open(name)
	*x = AppendXML(*x, []byte(value))
	x.Close(name)
}

// Group appends an element whose children hold text. The arguments are their alternating names and values.
func (x *XML) Group(name string, children ...string) {
	x.Open(name)
	for i := 0; i+1 < len(children); i += 2 {
		x.Text(children[i], children[i+1])
	}
	x.Close(name)
}

// Result returns the response of an action, given the content of its result element. If that is nil, there is no such
// element.
func Result(namespace, action string, content XML, requestID []byte) []byte {
	x := append(make(XML, 0, 320+len(content)), "<"+action+`Response xmlns="`+namespace+`">`...)
	if content != nil {
		x.Open(action + "Result")
		x = append(x, content...)
		x.Close(action + "Result")
	}
	x.Group("ResponseMetadata", "RequestId", string(requestID))
	x.Close(action + "Response")
	return x
}
