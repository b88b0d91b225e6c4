package awswire

import (
	"cmp"
	"strings"
)

// DefaultRegion applies if neither the configuration nor the request names a region.
const DefaultRegion = "us-east-1"

const maxRegionBytes = 64

// ValidRegion reports whether s consists of 1 to 64 lowercase letters, digits and hyphens. Such a name needs no escaping in
// an ARN, a URL, a header or JSON.
func ValidRegion(s string) bool {
	return s != "" && len(s) <= maxRegionBytes && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
}

// partition returns the second field of the ARNs in a region.
func partition(region string) string {
	for _, p := range [...]struct{ prefix, name string }{
		{"cn-", "aws-cn"},
		{"us-gov-", "aws-us-gov"},
		{"eusc-", "aws-eusc"},
		{"us-iso-", "aws-iso"},
		{"us-isob-", "aws-iso-b"},
		{"eu-isoe-", "aws-iso-e"},
		{"us-isof-", "aws-iso-f"},
	} {
		if strings.HasPrefix(region, p.prefix) {
			return p.name
		}
	}
	return "aws"
}

// Region returns the region in effect for a client that names the given one, which must be valid or empty. A region only
// changes how ARNs are written: all regions have the same queues and topics.
func (e *Endpoint) Region(requested string) string {
	return cmp.Or(e.FixedRegion, requested, e.SigningRegion, DefaultRegion)
}

// ARN returns the ARN of a resource of a service such as "sns". For the region, see [Endpoint.Region].
func (e *Endpoint) ARN(region, service, resource string) string {
	region = e.Region(region)
	return "arn:" + partition(region) + ":" + service + ":" + region + ":" + e.Account + ":" + resource
}

// UserARN returns the ARN of a user. The name of an anonymous client is empty.
func (e *Endpoint) UserARN(region, name string) string {
	return "arn:" + partition(e.Region(region)) + ":iam::" + e.Account + ":user/" + cmp.Or(name, "anonymous")
}

// AccountARN returns the ARN that stands for an account in a policy.
func (e *Endpoint) AccountARN(region, account string) string {
	return "arn:" + partition(e.Region(region)) + ":iam::" + account + ":root"
}

// InRegion rewrites the ARNs of the broker's queues and topics in text, which is an ARN or a JSON document, for a client in
// the given region. It changes nothing if the region is fixed.
func (e *Endpoint) InRegion(region, text string) string {
	if e.FixedRegion != "" {
		return text
	}
	var out strings.Builder
	for s := range strings.SplitAfterSeq(text, `"`) {
		if strings.HasPrefix(s, "arn:") {
			p := SplitARN(s)
			if len(p) == 6 &&
				(p[2] == "sqs" || p[2] == "sns") &&
				ValidRegion(p[3]) &&
				p[3] != region &&
				p[4] == e.Account {
				s = e.ARN(region, p[2], p[5])
			}
		}
		out.WriteString(s)
	}
	return out.String()
}

// Mismatch returns a suffix for an error message that names the setting with which an ARN disagrees. It returns "" if there
// is no such setting, or if the ARN is malformed.
func (e *Endpoint) Mismatch(arn string) string {
	switch p := SplitARN(arn); {
	case len(p) < 6 || e.Lenient:
	case e.FixedRegion != "" && p[3] != e.FixedRegion:
		return " (sqs.region is " + e.FixedRegion + ": use that region, or remove the setting to accept all regions)"
	case p[4] != e.Account:
		return e.AccountMismatch()
	}
	return ""
}

// AccountMismatch returns the suffix of the error message for a URL or ARN of another account.
func (e *Endpoint) AccountMismatch() string {
	return " (sqs.account is " + e.Account + ": use that account, or change the setting)"
}
