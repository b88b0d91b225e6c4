package sqs

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// The error for other AWS services. Its status is 400, because some SDKs retry a 501.
const (
	codeUnserved = "UnsupportedService"
	textUnserved = "LeaseMQ serves only SQS and SNS, and GetCallerIdentity of STS. Use another endpoint for %s."
)

// signedService returns the service in the scope of the request's signature, or "". It does not verify the signature.
func (req *request) signedService() string {
	authorization := string(req.http.Request.Header.Peek("Authorization"))
	query := req.http.QueryArgs()
	presigned := query.Has("AWSAccessKeyId") && !query.Has("SignatureVersion")
	if strings.HasPrefix(authorization, "AWS ") || presigned {
		return "s3" // its own signature scheme, which boto3 uses for presigned URLs
	}
	scope, _, ok := strings.Cut(authorization+string(query.Peek("X-Amz-Credential")), "/aws4_request")
	if !ok {
		return ""
	}
	return scope[strings.LastIndexByte(scope, '/')+1:]
}

// unservedService returns the name of the other AWS service that a failed request was meant for, or "".
func (req *request) unservedService() string {
	const maxNameBytes = 64
	target := string(req.http.Request.Header.Peek("X-Amz-Target"))
	version := string(req.queryValue("Version"))
	service := req.signedService()
	if api, _, ok := strings.Cut(target, "."); ok && service == "" {
		service = api
	}
	switch {
	case strings.HasPrefix(target, targetPrefix), version == versionSQS, version == versionSNS, version == versionSTS:
		return ""
	case version == "" && req.queryValue("Action") != nil: // written by hand
		return ""
	case service == serviceSQS, service == serviceSNS, service == serviceSTS:
		return ""
	case len(service) > maxNameBytes, !awswire.ValidName(service):
		return ""
	}
	return service
}

// refuseService writes the error for another AWS service. An SDK shows the message only if the response is in that
// service's own protocol.
func (req *request) refuseService(service string, cause *failure) {
	message := fmt.Sprintf(textUnserved, service)
	req.activity.Report(activity.Event{
		Kind:   activity.Refused,
		Detail: req.namedAction(),
		Reason: codeUnserved + ": " + message,
	})
	in := &req.http.Request.Header
	out := &req.http.Response.Header
	var element awswire.XML
	element.Group("Error", "Type", "Sender", "Code", codeUnserved, "Message", message)
	contentType := contentXML
	body := req.response.b[:0]
	switch {
	case strings.HasPrefix(service, "s3") && service != "s3tables" && service != "s3vectors":
		body = append(body, element...)
	case service == "ec2":
		body = fmt.Appendf(body, "<Response><Errors>%s</Errors><RequestID>%s</RequestID></Response>", element, req.id())
	case service == "route53", service == "cloudfront",
		req.queryValue("Action") != nil && req.queryValue("Version") != nil:
		body = fmt.Appendf(body, "<ErrorResponse>%s<RequestId>%s</RequestId></ErrorResponse>", element, req.id())
	case in.Peek("Smithy-Protocol") != nil, bytes.Contains(in.ContentType(), []byte("cbor")):
		out.Set("Smithy-Protocol", "rpc-v2-cbor")
		contentType = "application/cbor"
		body = appendCBORMap(body, "__type", codeUnserved, "message", message)
	default:
		out.Set("X-Amzn-ErrorType", codeUnserved)
		contentType = contentJSON
		body = fmt.Appendf(body, `{"__type":%q,"message":%q}`, codeUnserved, message)
	}
	out.SetStatusCode(fasthttp.StatusBadRequest)
	out.SetContentType(contentType)
	req.response.b = body
	if cause.fault == faultTooLarge || cause.fault == faultTimeout {
		closeAfter(req.http) // the body has not been read to its end
	}
}

// appendCBORMap appends a small map, given as alternating keys and values, in the encoding of RFC 8949.
func appendCBORMap(b []byte, texts ...string) []byte {
	const shortMap, textWith16BitLength = 0xA0, 0x79
	b = append(b, shortMap|byte(len(texts)/2))
	for _, s := range texts {
		b = binary.BigEndian.AppendUint16(append(b, textWith16BitLength), uint16(len(s)))
		b = append(b, s...)
	}
	return b
}
