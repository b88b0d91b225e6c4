package sqs

import (
	"context"
	"encoding/base64"
	"strings"
)

// maxList is the maximum number of queues in a response.
const maxList = 1000

func listQueues(req *request) error {
	return req.list("ListQueues", "QueueUrls", func(ctx context.Context, after string) ([]string, error) {
		return req.client.Queues(ctx, string(req.params.prefix), after, maxList)
	})
}

func listDeadLetterSourceQueues(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	return req.list("ListDeadLetterSourceQueues", "queueUrls", func(ctx context.Context, after string) ([]string, error) {
		return req.client.Sources(ctx, q.Name, after, maxList)
	})
}

// list writes one page of queue URLs to the response.
//
// The names callback supplies the queue names, in order, starting after the name in its "after" argument. Each call
// must return maxList names, or all remaining names if there are fewer.
func (req *request) list(action, member string, names func(ctx context.Context, after string) ([]string, error)) error {
	limit, after, err := req.page()
	if err != nil {
		return err
	}
	// Fetch one extra name to find out whether there is another page.
	found, err := listNames(after, limit+1, names)
	if err != nil {
		return err
	}
	w := &req.response
	w.open(action)
	if more := len(found) > limit; more {
		found = found[:limit]
		// Return NextToken only if the request set MaxResults. A client that did not ask for pagination may fail on a
		// response that has the token.
		if req.params.maxResults.isSet() {
			w.field("NextToken", bytesOf(base64.RawURLEncoding.EncodeToString(bytesOf(found[limit-1]))))
		}
	}
	if len(found) > 0 {
		w.beginList(member)
		base := req.queueURL("")
		for _, name := range found {
			w.element("QueueUrl", bytesOf(base+name))
		}
		w.endList()
	} else {
		w.emptyList(member)
	}
	w.close(action, req.id())
	return nil
}

// page parses the pagination parameters. It returns the page size and the last queue name of the previous page.
func (req *request) page() (limit int, after string, err error) {
	p := &req.params
	limit = maxList
	if p.maxResults.isSet() {
		if p.maxResults.n < 1 || p.maxResults.n > maxList {
			return 0, "", invalidParameter("MaxResults", "MaxResults must be an integer between 1 and 1000.")
		}
		limit = int(p.maxResults.n)
	}
	if len(p.nextToken) > 0 {
		b, err := base64.RawURLEncoding.DecodeString(p.nextToken.view())
		if err != nil || !validQueueName(string(b)) {
			return 0, "", fail(faultInvalidParameter, "Invalid or expired next token.")
		}
		after = string(b)
	}
	return limit, after, nil
}

// listNames returns queue names in order, up to the given limit. It skips names that are not valid in SQS. The callback
// fetches the names one page at a time.
func listNames(after string, limit int, names func(ctx context.Context, after string) ([]string, error)) ([]string, error) {
	var found []string
	for {
		page, err := names(uncancelable(), after)
		if err != nil {
			return nil, err
		}
		for _, name := range page {
			if after = name; validQueueName(name) {
				if found = append(found, name); len(found) == limit {
					return found, nil
				}
			}
		}
		if len(page) < maxList {
			return found, nil
		}
		// Avoid reading names that contain a slash, such as "mqtt/x". Other protocols can create many such queues, but
		// SQS never lists them.
		//
		// If the page ends with "mqtt/x", skip ahead to "mqtt/" plus the byte 0xFF. This key sorts after every name
		// that starts with "mqtt/", because 0xFF is greater than any UTF-8 byte.
		if i := strings.IndexByte(after, '/'); i >= 0 {
			after = after[:i+1] + "\xff"
		}
	}
}
