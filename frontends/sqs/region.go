package sqs

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

// region returns the region of the ARNs in the response.
func (req *request) region() string { return req.server.endpoint.Region(req.requestedRegion()) }

// requestedRegion returns the valid region that the request names in its signature or else in a URL, or "". The client is
// free to choose it, so it must not affect authorization.
func (req *request) requestedRegion() string {
	_, credential, found := bytes.Cut(req.http.Request.Header.Peek("Authorization"), []byte("Credential="))
	if !found {
		credential = req.http.QueryArgs().Peek("X-Amz-Credential")
	}
	// The credential is KEY/DATE/REGION/SERVICE/aws4_request. If signatures are not checked, the key may contain slashes.
	if scope, _, found := bytes.Cut(credential, []byte("/aws4_request")); found {
		scope = scope[:max(0, bytes.LastIndexByte(scope, '/'))]
		if region := string(scope[bytes.LastIndexByte(scope, '/')+1:]); awswire.ValidRegion(region) {
			return region
		}
	}
	return cmp.Or(urlRegion(req.params.queueURL), urlRegion(req.http.Path()), urlRegion(req.http.Host()))
}

// urlRegion returns the region in a URL, host or path, or "". AWS and LocalStack use the hosts sqs.REGION.DOMAIN,
// sns.REGION.DOMAIN and REGION.queue.DOMAIN, and paths that end in /REGION/ACCOUNT/NAME.
func urlRegion(u text) string {
	const maxScanBytes = 512
	rest := u[:min(len(u), maxScanBytes)].view()
	if _, after, found := strings.Cut(rest, "://"); found {
		rest = after
	}
	host, path, _ := strings.Cut(rest, "/")
	first, domain, _ := strings.Cut(host, ".")
	second, _, _ := strings.Cut(domain, ".")
	switch segments := strings.Split(path, "/"); {
	case len(segments) >= 3 && isAmazonRegion(segments[len(segments)-3]):
		return strings.Clone(segments[len(segments)-3])
	case (first == serviceSQS || first == serviceSNS) && isAmazonRegion(second):
		return strings.Clone(second)
	case second == "queue" && isAmazonRegion(first):
		return strings.Clone(first)
	}
	return ""
}

// isAmazonRegion reports whether s has the form of eu-west-1, unlike the Kubernetes namespace in sqs.prod.svc.
func isAmazonRegion(s string) bool {
	return awswire.ValidRegion(s) &&
		strings.Count(s, "-") >= 2 &&
		strings.HasSuffix(strings.TrimRight(s, "0123456789"), "-")
}

// arn returns the ARN of a queue in the request's region.
func (req *request) arn(name string) string {
	return req.server.endpoint.ARN(req.requestedRegion(), serviceSQS, name)
}

// inRegion rewrites the ARNs in an attribute for the request's region.
func (req *request) inRegion(value string) string {
	return req.server.endpoint.InRegion(req.region(), value)
}

// isForeignRegion reports whether a queue's ARN must be refused for its region. AWS requires the region of the request.
// LocalStack does not, so scripts that were written for it can mix regions.
func (req *request) isForeignRegion(arn string) bool {
	c := &req.server.config
	fixedRegion := c.Region != "" && !c.lenient()
	checked := c.Validation == "aws" || fixedRegion
	return checked && isQueueARN(arn) && awswire.SplitARN(arn)[3] != req.region()
}
