package sns

import (
	"encoding/xml"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// invalidRequest has valid parameters except for one.
type invalidRequest struct {
	action     string
	parameters []string
	want, word string // the status and code, and a word of the message
}

func (b *broker) refuses(requests []invalidRequest) {
	b.t.Helper()
	for _, tc := range requests {
		r := b.try(tc.action, tc.parameters...)
		if got := fmt.Sprint(r.status, " ", r.get("Code")); got != tc.want || !strings.Contains(r.get("Message"), tc.word) {
			b.t.Errorf("%s %.80q: got %s %q, want %s with %q", tc.action, tc.parameters, got, r.get("Message"), tc.want, tc.word)
		}
	}
}

const missing = topicARN + "missing"

func with(parameters ...string) []string { return parameters }

func letters(n int) string { return strings.Repeat("x", n) }

func set(of, name, value string) []string {
	return with(of, "AttributeName="+name, "AttributeValue="+value)
}

func TestInvalidTopicRequests(t *testing.T) {
	b := new(broker).start(t)
	topic, fifo, resource := b.topic("t", "Tags.member.1.Key=k", "Tags.member.1.Value=v"), b.topic("t.fifo"), "ResourceArn="+topicARN+"t"
	tags := with(resource)
	for i := range maxTags {
		tags = append(tags, fmt.Sprintf("Tags.member.%d.Key=%[1]d", i+1))
	}
	b.refuses([]invalidRequest{
		{"CreatePlatformApplication", nil, "400 InvalidAction", ""},
		{"CreateTopic", with("Name="), badRequest, "Name"},
		{"CreateTopic", with("Name=a/b"), badRequest, "Name"},
		{"CreateTopic", with("Name=" + letters(257)), badRequest, "Name"},
		{"CreateTopic", with("Name=n.fifo"), badRequest, "Name"},
		{"CreateTopic", with("Name=n", "@FifoTopic=true"), badRequest, "Name"},
		{"CreateTopic", with("Name=n", "@Unknown=1"), badRequest, "Attribute"},
		{"CreateTopic", with("Name=t", "@DisplayName=other"), badRequest, "exists"},
		{"CreateTopic", with("Name=t", "Tags.member.1.Key=k", "Tags.member.1.Value=other"), badRequest, "exists"},
		{"DeleteTopic", with("TopicArn=t"), badRequest, "TopicArn"},
		{"ListTopics", with("NextToken=!"), badRequest, "NextToken"},
		{"GetTopicAttributes", nil, badRequest, "TopicArn"},
		{"GetTopicAttributes", with("TopicArn=" + missing), notFound, ""},
		{"GetTopicAttributes", with("TopicArn=arn:aws:sns:us-east-1:111111111111:t"), notFound, ""},
		{"GetTopicAttributes", with("TopicArn=arn:aws:sns:eu west:000000000000:t"), badRequest, "TopicArn"},
		{"SetTopicAttributes", set(fifo, "FifoTopic", "false"), badRequest, "AttributeName"},
		{"SetTopicAttributes", set(topic, "ContentBasedDeduplication", "true"), badRequest, ""},
		{"SetTopicAttributes", set(topic, "SignatureVersion", "3"), badRequest, "SignatureVersion"},
		{"SetTopicAttributes", set(topic, "MaximumMessageSize", "1023"), badRequest, "MaximumMessageSize"},
		{"SetTopicAttributes", set(topic, "Policy", "[]"), badRequest, "Policy"},
		{"SetTopicAttributes", set(topic, "DeliveryPolicy", `{"http":{"defaultHealthyRetryPolicy":{"numRetries":101}}}`), badRequest, "numRetries"},
		{"SetTopicAttributes", set(fifo, "ArchivePolicy", `{"MessageRetentionPeriod":1}`), badRequest, "not supported"},
		{"TagResource", tags, "400 TagLimitExceeded", ""},
		{"TagResource", with(resource, "Tags.member.1.Key=a", "Tags.member.2.Key=a"), badRequest, "keys"},
		{"TagResource", with(resource, "Tags.member.1.Key="+letters(129)), badRequest, "Tags"},
		{"UntagResource", with("ResourceArn="+missing, "TagKeys.member.1=a"), "404 ResourceNotFound", ""},
		{"ListTagsForResource", with("ResourceArn=" + missing), "404 ResourceNotFound", ""},
		{"AddPermission", with(topic, "Label=l", "AWSAccountId.member.1=1", "ActionName.member.1=Fly"), badRequest, "action"},
		{"RemovePermission", with("TopicArn="+missing, "Label=l"), notFound, ""},
		{"PutDataProtectionPolicy", with(resource, "DataProtectionPolicy=text"), badRequest, "DataProtectionPolicy"},
	})
	b.equal("topics", len(b.call("ListTopics").all("TopicArn")), 2)
	b.equal("tags", b.call("ListTagsForResource", resource).get("Key"), "k")
}

func TestInvalidSubscriptionRequests(t *testing.T) {
	b := new(broker).start(t)
	topic, fifo := b.topic("t"), b.topic("t.fifo")
	sub := b.subscribe(topic, "q")
	to := func(protocol, endpoint string, more ...string) []string {
		return append(with(topic, "Protocol="+protocol, "Endpoint="+endpoint), more...)
	}
	const unknownID = "t:00000000-0000-0000-0000-000000000000"
	b.refuses([]invalidRequest{
		{"Subscribe", to("sqs", queueARN+"q", "TopicArn="+missing), notFound, ""},
		{"Subscribe", to("pigeon", "x"), badRequest, "protocol"},
		{"Subscribe", to("lambda", "x"), badRequest, "not supported"},
		{"Subscribe", to("sms", "+15550100"), badRequest, "development mode"},
		{"Subscribe", to("email", "nobody"), badRequest, "Email"},
		{"Subscribe", to("sqs", "q"), badRequest, "ARN"},
		{"Subscribe", to("sqs", queueARN+"q.fifo"), badRequest, "FIFO"},
		{"Subscribe", to("sqs", queueARN+"sns/fifo/t"), badRequest, "reserved"},
		{"Subscribe", to("sqs", queueARN+"n", redrive("sns/http/x")), badRequest, "reserved"},
		{"Subscribe", to("sqs", queueARN+"q", raw), badRequest, "exists"},
		{"Subscribe", to("sqs", queueARN+"q.fifo", fifo, redrive("dead")), badRequest, "FIFO"},
		{"Subscribe", to("https", "http://192.0.2.1"), badRequest, "protocol"},
		{"Subscribe", to("http", "http://192.0.2.1", fifo), badRequest, "protocol"},
		{"Subscribe", to("http", "http://127.0.0.1:1"), badRequest, "sns.allowed_endpoints"},
		{"ConfirmSubscription", with(topic, "Token=zz"), badRequest, "oken"},
		{"ConfirmSubscription", with(topic, fmt.Sprintf("Token=%x", sub[len(sub)-idBytes:])), badRequest, "oken"},
		{"Unsubscribe", with("SubscriptionArn=" + missing), badRequest, "Subscription"},
		{"ListSubscriptions", with("NextToken=!"), badRequest, "NextToken"},
		{"ListSubscriptionsByTopic", with("TopicArn=" + missing), notFound, ""},
		{"GetSubscriptionAttributes", with("SubscriptionArn=" + topicARN + unknownID), notFound, ""},
		{"SetSubscriptionAttributes", set(sub, "Unknown", "1"), badRequest, "AttributeName"},
		{"SetSubscriptionAttributes", set(sub, "RawMessageDelivery", "yes"), badRequest, "RawMessageDelivery"},
		{"SetSubscriptionAttributes", set(sub, "FilterPolicyScope", "All"), badRequest, "FilterPolicyScope"},
		{"SetSubscriptionAttributes", set(sub, "FilterPolicy", `{"a":[]}`), badRequest, "FilterPolicy"},
		{"SetSubscriptionAttributes", set(sub, "FilterPolicy", `{"a":{"b":[1]}}`), badRequest, "nested"},
		{"SetSubscriptionAttributes", set(sub, "RedrivePolicy", `{"deadLetterTargetArn":"q"}`), badRequest, "RedrivePolicy"},
	})
	b.equal("subscriptions", b.call("ListSubscriptions").get("Endpoint"), queueARN+"q")
}

func TestInvalidPublishRequests(t *testing.T) {
	b := new(broker).start(t)
	topic, fifo, small := b.topic("t"), b.topic("t.fifo"), b.topic("small", "@MaximumMessageSize=1024")
	b.subscribe(topic, "q")
	send := func(more ...string) []string { return append(with(topic, "Message=m"), more...) }
	const badValue = "400 ParameterValueInvalid"
	b.refuses([]invalidRequest{
		{"Publish", send("Subject=\xff"), "400 MalformedQueryString", ""},
		{"Publish", with("Message=m"), badRequest, "TopicArn"},
		{"Publish", with("Message=m", "PhoneNumber=+15550100"), badRequest, "PhoneNumber"},
		{"Publish", send("TopicArn=" + missing), notFound, ""},
		{"Publish", with(topic), "400 ValidationError", "message"},
		{"Publish", send("Message="), badRequest, "Empty"},
		{"Publish", send("Message=" + letters(defaultMaxBytes+1)), badRequest, "too long"},
		{"Publish", append(send(small, "Message="+letters(1017)), attribute(1, "a", "String", "b")...), badRequest, "too long"},
		{"Publish", send("Subject=" + letters(101)), badRequest, "Subject"},
		{"Publish", send("Subject=a\nb"), badRequest, "Subject"},
		{"Publish", send("MessageStructure=json"), badRequest, "JSON"},
		{"Publish", send("MessageStructure=json", `Message={"sqs":"a"}`), badRequest, "default"},
		{"Publish", send("MessageDeduplicationId=d"), badRequest, "MessageDeduplicationId"},
		{"Publish", send(fifo, "MessageDeduplicationId=d"), badRequest, "MessageGroupId"},
		{"Publish", send(fifo, "MessageGroupId=g"), badRequest, "MessageDeduplicationId"},
		{"Publish", send("MessageGroupId=a b"), badRequest, "MessageGroupId"},
		{"Publish", send(attribute(1, "a..b", "String", "v")...), badValue, "name"},
		{"Publish", send(attribute(1, "a b", "String", "v")...), badValue, "name"},
		{"Publish", send(attribute(1, subjectAttribute, "String", "v")...), badValue, "reserved"},
		{"Publish", send(attribute(1, "a", "Text", "v")...), badValue, "type"},
		{"Publish", send(attribute(1, "a", "String", "")...), badValue, "empty"},
		{"Publish", send(attribute(1, "a", "Number", "one")...), badValue, "number"},
		{"Publish", send(attribute(1, "a", "Binary", "!")...), badValue, "base64"},
		{"Publish", send(append(attribute(1, "a", "String", "v"), attribute(2, "a", "String", "v")...)...), badValue, "repeated"},
		{"PublishBatch", batch(topic), "400 EmptyBatchRequest", ""},
		{"PublishBatch", batch(topic, strings.Split("abcdefghijk", "")...), "400 TooManyEntriesInBatchRequest", ""},
		{"PublishBatch", batch(topic, "a", "a"), "400 BatchEntryIdsNotDistinct", ""},
		{"PublishBatch", batch(topic, "a", "b.c"), "400 InvalidBatchEntryId", ""},
		{"PublishBatch", batch(topic, letters(81)), "400 InvalidBatchEntryId", ""},
		{"PublishBatch", append(batch(small, "a", "b"), "PublishBatchRequestEntries.member.2.Message="+letters(1024)), "400 BatchRequestTooLong", ""},
	})
	b.holds("q")
	b.call("Publish", append(send(small, "Message="+letters(1016), "Subject="+letters(100)), attribute(1, "a", "String", "b")...)...)
}

func TestSignatureMustBeScopedToTheRequestsService(t *testing.T) {
	b := (&broker{users: []string{"ann"}}).start(t)
	for service, body := range map[string]string{
		"sns": form("ListTopics"), "sqs": "Action=ListQueues&Version=2012-11-05", "sts": "Action=GetCallerIdentity&Version=2011-06-15",
	} {
		for _, scope := range []string{"sns", "sqs", "sts", "s3"} {
			want := "403 SignatureDoesNotMatch"
			if scope == service {
				want = "200"
			}
			b.expect(b.post("ann", scope, body), want)
			b.expect(b.post("ann", scope, strings.Split(body, "&")[0]), want) // without the version
		}
		b.equal("status of an unsigned request", b.post("", "", body).status, 403)
	}
	b.expect(b.post("ann", "sts", "Action=AssumeRole&Version=2011-06-15"), "400 InvalidAction")
}

func TestPublicURLsAllowNoOtherRequest(t *testing.T) {
	b := (&broker{users: []string{"ann"}}).start(t)
	topic := b.topic("t")
	sub := b.subscribe(topic, "q", raw)
	for _, path := range []string{
		"/?" + form("DeleteTopic", topic), "/?" + form("Unsubscribe", sub), "/?Action=Unsubscribe&" + form("DeleteTopic", topic),
		"/?Action=ConfirmSubscription&" + form("Publish", topic, "Message=forged"), awswire.CertificatePrefix + "x.pem?" + form("DeleteTopic", topic),
	} {
		if r := b.visit(b.url + path); r.status != 403 && r.status != 404 {
			t.Errorf("GET %s: got %v, want a refusal", path, r)
		}
	}
	req, err := http.NewRequest(http.MethodGet, b.url+"/?"+form("ConfirmSubscription"), nil)
	b.ok(err)
	req.Header.Set(awswire.DeliveryHeader, typeNotification)
	b.equal("status of a delivery to the broker itself", b.do(req).status, 403)
	b.call("Publish", topic, "Message=m")
	b.holds("q", "m")
}

func TestPermissions(t *testing.T) {
	b := (&broker{users: []string{"admin", "writer", "reader", "other", "stranger"}}).start(t)
	const acl = "user admin\ntopic all sns/#\nqueue all *\nuser writer\ntopic write sns/t\nuser other\ntopic read sns/t\nuser reader\nqueue all own\n"
	b.setACL(acl + "topic read sns/t\n")
	topic, resource := b.topic("t"), "ResourceArn="+topicARN+"t"
	b.queues("own")
	subscribe := []string{topic, "Protocol=sqs", "Endpoint=" + queueARN + "own", raw}
	sub := "SubscriptionArn=" + b.expect(b.as("reader", "Subscribe", subscribe...), "200").get("SubscriptionArn")
	for _, tc := range []struct {
		allowed, action string
		parameters      []string
	}{
		{"writer reader other admin", "CreateTopic", []string{"Name=t"}},
		{"admin", "CreateTopic", []string{"Name=new"}},
		{"admin", "DeleteTopic", []string{"TopicArn=" + topicARN + "missing"}},
		{"writer reader other admin", "GetTopicAttributes", []string{topic}},
		{"admin", "SetTopicAttributes", []string{topic, "AttributeName=DisplayName"}},
		{"admin", "TagResource", []string{resource, "Tags.member.1.Key=k"}},
		{"writer admin", "Publish", []string{topic, "Message=m"}},
		{"writer admin", "PublishBatch", batch(topic, "b")},
		{"reader admin", "Subscribe", subscribe},
		{"reader admin", "GetSubscriptionAttributes", []string{sub}},
	} {
		for _, user := range b.users {
			r, want := b.as(user, tc.action, tc.parameters...), slices.Contains(strings.Fields(tc.allowed), user)
			if r.status == 200 != want || !want && r.get("Code") != "AuthorizationError" {
				t.Errorf("%s as %s: got %v, want success: %v", tc.action, user, r, want)
			}
		}
	}
	b.holds("own", "m", "m", "b", "b")
	for user, want := range map[string]string{"admin": "2 1", "reader": "1 1", "other": "1 0", "stranger": "0 0"} {
		topics, subscriptions := b.as(user, "ListTopics").all("TopicArn"), b.as(user, "ListSubscriptions").all("Endpoint")
		b.equal("topics and subscriptions that "+user+" sees", fmt.Sprint(len(topics), len(subscriptions)), want)
	}
	b.expect(b.as("other", "Unsubscribe", sub), forbidden)
	b.expect(b.as("other", "SetSubscriptionAttributes", sub, "AttributeName=RawMessageDelivery", "AttributeValue=false"), forbidden)
	b.expect(b.as("reader", "SetSubscriptionAttributes", sub, "AttributeName=RedrivePolicy", "AttributeValue="+redrive("foreign")[len("@RedrivePolicy="):]), forbidden)
	b.start(t).setACL(acl)
	b.call("Publish", topic, "Message=revoked")
	b.holds("own")
	b.expect(b.as("reader", "Unsubscribe", sub), "200")
}

func TestQuotas(t *testing.T) {
	b := (&broker{users: []string{"ann"}}).start(t)
	b.quotas.Store(&quota.Policy{Default: quota.Limits{quota.Subscriptions: 1}})
	topic := b.topic("t")
	sub := b.subscribe(topic, "q")
	b.start(t)
	b.expect(b.try("Subscribe", topic, "Protocol=sqs", "Endpoint="+queueARN+"more"), "403 SubscriptionLimitExceeded")
	b.call("SetSubscriptionAttributes", sub, "AttributeName=RawMessageDelivery", "AttributeValue=true")
	b.call("DeleteTopic", topic)
	b.subscribe(b.topic("t"), "more")
}

// FuzzRequest checks that every request gets well-formed XML, and that what it stores can be loaded again.
func FuzzRequest(f *testing.F) {
	topic := "TopicArn=" + topicARN + "t"
	f.Add(form("CreateTopic", "Name=n.fifo", "@FifoTopic=true", `@DeliveryPolicy={"http":{"defaultThrottlePolicy":{"maxReceivesPerSecond":1}}}`, "Tags.member.1.Key=<"))
	f.Add(form("Subscribe", topic, "Protocol=sqs", "Endpoint="+queueARN+"n", `@FilterPolicy={"a":[1]}`, redrive("q")))
	f.Add(form("Publish", append(attribute(1, "a", "String.Array", "[1]"), topic, "MessageStructure=json", `Message={"default":"a","sqs":"b"}`)...))
	f.Add(form("PublishBatch", batch(topic, "a", "\x00")...))
	f.Add(form("AddPermission", topic, "Label=l", "AWSAccountId.member.1=1", "ActionName.member.1=Publish"))
	f.Add(form("Unsubscribe", "SubscriptionArn="+topicARN+"t:"+strings.Repeat("é", 2000)) + "&a=%")
	f.Fuzz(func(t *testing.T, body string) {
		b := (&broker{endpoints: new(endpoint)}).start(t)
		b.subscribe(b.topic("t"), "q")
		in := awswire.Request{Body: []byte(body)}
		fields, err := b.engine.Client(core.Principal{}).Call(t.Context(), pluginName, in.Fields())
		b.ok(err)
		out, err := awswire.ParseResponse(fields)
		b.ok(err)
		if xml.Unmarshal(out.Body, new(struct{})) != nil || (out.Status == 200) != (out.Code == "") {
			t.Fatalf("malformed response: %d %q", out.Status, out.Body)
		}
		before := b.call("ListTopics").body + b.call("ListSubscriptions").body
		b.start(t)
		b.equal("state after a restart", b.call("ListTopics").body+b.call("ListSubscriptions").body, before)
	})
}

func TestOnlyLenientValidationSubscribesAQueueWithoutItsARN(t *testing.T) {
	strict, lenient := (&broker{}).start(t), (&broker{validation: "elasticmq"}).start(t)
	lenient.queues("q")
	topic := lenient.topic("t")
	for _, endpoint := range []string{"http://localhost:4566/000000000000/q", "http://aws:4576/queue/q", topicARN + "q", "q"} {
		strict.expect(strict.try("Subscribe", strict.topic("t"), "Protocol=sqs", "Endpoint="+endpoint), badRequest)

		sub := "SubscriptionArn=" + lenient.call("Subscribe", topic, "Protocol=sqs", "Endpoint="+endpoint).get("SubscriptionArn")
		lenient.equal("endpoint", lenient.call("GetSubscriptionAttributes", sub).attribute("Endpoint"), queueARN+"q")
		lenient.call("Publish", topic, "Message="+endpoint)
		lenient.equal("message", lenient.envelope("q").Message, endpoint)
		lenient.call("Unsubscribe", sub)
	}
	lenient.expect(lenient.try("Subscribe", topic, "Protocol=sqs", "Endpoint=http://localhost:4566/"), badRequest)
}
