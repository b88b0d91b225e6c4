package sns

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestEnvelope(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	subs := map[string]string{"a": b.subscribe(topic, "a"), "b": b.subscribe(topic, "b")}
	const text = "\"é\"\n<\\>\x01"
	id := b.call("Publish", slices.Concat([]string{topic, "Message=" + text, "Subject=s"},
		attribute(1, "n", "Number", "1"), attribute(2, "bin", "Binary", "AP8="))...).get("MessageId")
	for queue, sub := range subs {
		e := b.envelope(queue)
		b.equal("fields", []string{e.Type, e.MessageID, e.TopicArn, e.Subject, e.Message}, []string{"Notification", id, topicARN + "t", "s", text})
		b.equal("attributes", e.MessageAttributes, "map[bin:{Binary AP8=} n:{Number 1}]")
		b.equal("UnsubscribeURL", e.UnsubscribeURL, b.url+"/?Action=Unsubscribe&"+sub)
		must(time.Parse("2006-01-02T15:04:05.000Z", e.Timestamp))
	}
}

// verify checks a signature as a subscriber does.
func (b *broker) verify(e envelope) error {
	b.t.Helper()
	block, _ := pem.Decode([]byte(b.expect(b.visit(e.SigningCertURL), "200").body))
	algorithm := map[string]crypto.Hash{"1": crypto.SHA1, "2": crypto.SHA256}[e.SignatureVersion]
	h := algorithm.New()
	for _, f := range [][2]string{
		{"Message", e.Message},
		{"MessageId", e.MessageID},
		{"Subject", e.Subject},
		{"SubscribeURL", e.SubscribeURL},
		{"Timestamp", e.Timestamp},
		{"Token", e.Token},
		{"TopicArn", e.TopicArn},
		{"Type", e.Type},
	} {
		if f[1] != "" {
			fmt.Fprintf(h, "%s\n%s\n", f[0], f[1])
		}
	}
	key := must(x509.ParseCertificate(block.Bytes)).PublicKey.(*rsa.PublicKey)
	return rsa.VerifyPKCS1v15(key, algorithm, h.Sum(nil), must(base64.StdEncoding.DecodeString(e.Signature)))
}

func TestOtherProtocolsShareTheTopic(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "envelopes")
	b.subscribe(topic, "raw", raw)
	m := core.Message{Body: []byte{0xff}, Attributes: []core.Attribute{{Name: subjectAttribute, Value: []byte("s")}}}
	must(b.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "sns/t", Messages: []core.Message{m}}, nil))
	e := b.envelope("envelopes")
	b.equal("envelope", []any{e.Message, e.Subject, e.MessageAttributes}, "[/w== s map[LeaseMQ.BodyEncoding:{String base64}]]")
	b.holds("raw", "\xff")

	b.queues("bound")
	b.ok(b.client.Bind(t.Context(), core.Binding{Filter: "sns/#", Queue: "bound"}))
	b.call("Publish", topic, "MessageStructure=json", `Message={"default":"for all","sqs":"for queues","http":"for endpoints"}`)
	b.holds("bound", "for all")
	b.holds("raw", "for queues")
	b.equal("message", b.envelope("envelopes").Message, "for queues")
}

func TestFilterPoliciesSelectMessages(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	const policy = `@FilterPolicy={"n":[{"numeric":[">",1]}]}`
	sub := b.subscribe(topic, "attributes", raw, policy)
	b.subscribe(topic, "body", raw, policy, "@FilterPolicyScope=MessageBody")
	b.start(t)
	b.call("Publish", append(attribute(1, "n", "Number", "2"), topic, "Message=text")...)
	b.call("Publish", append(attribute(1, "n", "Number", "1"), topic, `Message={"n":2}`)...)
	b.call("SetSubscriptionAttributes", sub, "AttributeName=FilterPolicy", "AttributeValue=")
	b.call("Publish", topic, "Message=unfiltered")
	b.holds("attributes", "text", "unfiltered")
	b.holds("body", `{"n":2}`)
}

func TestUndeliverableCopiesAreDeadLettered(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	b.queues("dead")
	b.subscribe(topic, "q", raw, redrive("dead"))
	parameters := []string{topic}
	for i := range maxRawAttributes + 1 {
		parameters = append(parameters, attribute(i+1, fmt.Sprint("a", i), "String", "v")...)
		if i >= maxRawAttributes-1 {
			b.call("Publish", append(parameters, fmt.Sprint("Message=", i+1))...)
		}
	}
	b.holds("q", "10")
	b.ok(b.client.Delete(t.Context(), "q"))
	b.call("Publish", topic, "Message=no queue")
	b.holds("dead", "11", "no queue")
}

func TestRawCopyWithTooManyAttributesIsCountedAsSuch(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "q", raw)
	parameters := []string{topic, "Message=x"}
	for i := range maxRawAttributes + 1 {
		parameters = append(parameters, attribute(i+1, fmt.Sprint("a", i), "String", "v")...)
	}
	b.call("Publish", parameters...)
	b.equal("too many attributes", b.client.Discards().Total(discard.TooManyAttributes), int64(1))
	b.equal("too large", b.client.Discards().Total(discard.TooLarge), int64(0))
}

func TestFullQueueFailsTheWholePublish(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "small", raw)
	b.subscribe(topic, "other", raw)
	must(b.client.Configure(t.Context(), "small", func(c *settings.QueueConfig) error { c.MaxMessages = 1; return nil }))
	b.call("Publish", topic, "Message=a")
	b.equal("status", b.try("PublishBatch", batch(topic, "b", "c")...).status, 503)
	b.holds("other", "a")
}

type rejectBad struct{}

func (rejectBad) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	if strings.HasPrefix(string(m.Body), "bad") {
		return errors.Join(core.ErrRejected, errors.New("bad message"))
	}
	return nil
}

func TestBatchWithTooManyCopiesForOneCommitIsSplit(t *testing.T) {
	b := (&broker{commitBytes: 32 << 10}).start(t)
	topic := b.topic("t")
	for i := range 20 {
		b.subscribe(topic, fmt.Sprint("q", i))
	}
	must(b.client.Configure(t.Context(), "q0", func(c *settings.QueueConfig) error { c.MaxMessages = 18; return nil }))
	parameters := batch(topic, strings.Split("abcdefghij", "")...)
	b.equal("published entries", len(b.call("PublishBatch", parameters...).all("MessageId")), 10)
	b.equal("SenderFault of the entries for a full queue", b.try("PublishBatch", parameters...).all("SenderFault"), "[false false]")
	b.equal("copies", len(b.drain("q19")), 18)
}

func TestRejectedBatchEntryFailsAlone(t *testing.T) {
	b := (&broker{hooks: []core.Interceptor{rejectBad{}}}).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "q", raw)
	r := b.expect(b.try("PublishBatch", batch(topic, "bad1", "a", "bad2", "b")...), "200 InvalidParameter InvalidParameter")
	b.equal("successful and then failed entries", r.get("Id"), "a b bad1 bad2")
	b.expect(b.try("Publish", topic, "Message=bad"), badRequest)
	b.holds("q", "a", "b")
}

type upperCase struct{}

func (upperCase) BeforePublish(_ context.Context, _ core.Principal, to *core.Target, m *core.Message) error {
	if string(m.Body) == "suspect" {
		to.Topic = "quarantine"
	}
	m.Body = bytes.ToUpper(m.Body)
	return nil
}

func TestInterceptorsSeeTheTextForEachProtocol(t *testing.T) {
	b := (&broker{hooks: []core.Interceptor{rejectBad{}, upperCase{}}}).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "q", raw)
	for _, member := range []string{`"sqs":"bad"`, `"http":"bad"`, `"https":"bad"`, `"sqs":"suspect"`} {
		b.expect(b.try("Publish", topic, "MessageStructure=json", `Message={"default":"a",`+member+`}`), badRequest)
	}
	b.call("Publish", topic, "MessageStructure=json", `Message={"default":"a","sqs":"b"}`)
	b.holds("q", "B")
}

func TestMessageStructureRefusesDuplicateKeys(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "q", raw)
	const second = "PublishBatchRequestEntries.member.2."
	for _, members := range []string{`"default":"b"`, `"sqs":"b","s\u0071s":"c"`, `"other":1,"other":1`} {
		message := `{"default":"a",` + members + `}`
		b.expect(b.try("Publish", topic, "MessageStructure=json", "Message="+message), badRequest)

		entries := append(batch(topic, "valid"), second+"Id=b", second+"Message="+message, second+"MessageStructure=json")
		b.expect(b.try("PublishBatch", entries...), badRequest)
	}
	b.call("Publish", topic, "MessageStructure=json", `Message={"default":"a","other":{"default":"b"}}`)
	b.holds("q", "a")
}

func TestFIFOTopic(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t.fifo", "@ContentBasedDeduplication=true")
	b.subscribe(topic, "envelopes.fifo")
	b.subscribe(topic, "standard", raw)
	send := func(text, group string) []string {
		r := b.call("Publish", topic, "Message="+text, "MessageGroupId="+group)
		return []string{r.get("MessageId"), r.get("SequenceNumber")}
	}
	first := send("a", "g")
	b.start(t)
	b.equal("result of a duplicate", send("a", "other"), first)
	e := b.envelope("envelopes.fifo")
	b.equal("envelope", []string{e.MessageID, e.SequenceNumber, e.Signature}, append(first, ""))
	if second := send("b", "g"); second[1] <= first[1] {
		t.Errorf("sequence number %s follows %s", second[1], first[1])
	}
	b.call("SetTopicAttributes", topic, "AttributeName=FifoThroughputScope", "AttributeValue=MessageGroup")
	for _, group := range []string{"g", "h", "g"} {
		send("c", group)
	}
	b.ok(b.client.Delete(t.Context(), fifoQueues+"t.fifo"))
	send("d", "g")
	b.holds("standard", "a", "b", "c", "c", "d")

	b.call("DeleteTopic", topic)
	b.equal("internal queues", must(b.client.Queues(t.Context(), prefix, "", 10)), "[]")
	b.subscribe(b.topic("t.fifo", "@ContentBasedDeduplication=true"), "standard", raw)
	send("d", "g")
	b.holds("standard", "d")
}

// jsonStrings returns the elements of a JSON array, formatted with the numbers from 0 to n-1.
func jsonStrings(format string, n int) string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf(format, i)
	}
	return strings.Join(list, ",")
}

func TestEveryValidPolicyAndMessageIsDelivered(t *testing.T) {
	tier.Integration(t)
	for name, tc := range map[string]struct {
		queues       int
		policy, body string
	}{
		"many values":    {20, jsonStrings(`"w%d"`, 50), jsonStrings(`"x%d"`, 180)},
		"long array":     {2, jsonStrings(`"w%d"`, 150), jsonStrings(`"x%d"`, 20_000)},
		"many operators": {5, jsonStrings(`{"suffix":"w%d"}`, 150), jsonStrings(`"x%d"`, 20_000)},
		"many objects":   {2, `"w49"`, strings.Repeat(`{"":0},`, 35_000) + "0"},
		"large envelope": {200, `"w49"`, `"` + strings.Repeat("x", 250_000) + `"`},
	} {
		for _, user := range []string{"publisher", "reader"} {
			t.Run(name+"/"+user, func(t *testing.T) {
				b := (&broker{users: []string{"publisher", "reader"}}).start(t)
				b.setACL("user publisher\ntopic all sns/#\nqueue all *\nuser reader\ntopic read sns/t\nqueue all q*\n")
				topic, body := b.topic("t"), `{"skus":[`+tc.body+`,"w49"]}`
				subs := make([]string, tc.queues)
				for i := range subs {
					b.queues(fmt.Sprint("q", i))
					subs[i] = b.expect(b.as(user, "Subscribe", topic, "Protocol=sqs", fmt.Sprint("Endpoint=", queueARN, "q", i),
						"@FilterPolicyScope=MessageBody", `@FilterPolicy={"skus":[`+tc.policy+`]}`), "200").get("SubscriptionArn")
				}
				b.call("Publish", topic, `Message={"skus":[`+tc.body+`]}`)
				b.call("Publish", topic, "Message="+body)
				b.call("Unsubscribe", "SubscriptionArn="+subs[0]) // delayed copies must arrive first
				for i, sub := range subs {
					queue := fmt.Sprint("q", i)
					got := b.drain(queue)
					b.equal("copies in "+queue, len(got), 1)
					if i%50 > 0 {
						continue
					}
					var e envelope
					b.ok(json.Unmarshal(got[0].Body, &e))
					if e.Message != body || !strings.HasSuffix(e.UnsubscribeURL, sub) {
						t.Errorf("%s got %d bytes and the URL %s, want the message for its subscription", queue, len(e.Message), e.UnsubscribeURL)
					}
				}
			})
		}
	}
}

func TestSharedFIFOEnvelopeHasItsSequenceNumber(t *testing.T) {
	b := new(broker).start(t)
	topic, queues := b.topic("t.fifo"), []string{"a.fifo", "b.fifo", "c.fifo", "d"}
	for _, queue := range queues {
		b.subscribe(topic, queue)
	}
	want := b.call("Publish", append(attribute(1, "n", "Number", "1"), topic, "Message="+strings.Repeat("x", 5000),
		"MessageGroupId=g", "MessageDeduplicationId=1")...).get("SequenceNumber")
	b.start(t)
	for _, queue := range queues {
		e := b.envelope(queue)
		b.equal("envelope", []any{e.SequenceNumber, e.MessageAttributes}, "["+want+" map[n:{Number 1}]]")
	}
}

func TestMessageWithoutAttributesMatchesNoPolicy(t *testing.T) {
	b := new(broker).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "q", raw, `@FilterPolicy={"store":[{"exists":false}]}`)
	b.call("Publish", topic, "Message=none", "Subject=s")
	b.call("Publish", append(attribute(1, "other", "String", "v"), topic, "Message=other")...)
	b.holds("q", "other")
}

func TestCertificateURLBaseChangesNoOtherURL(t *testing.T) {
	const base = "https://sns.us-east-1.amazonaws.com"
	b := (&broker{config: Config{CertificateURLBase: base + "/"}}).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "q")
	b.call("Publish", topic, "Message=m")
	e := b.envelope("q")
	path, found := strings.CutPrefix(e.SigningCertURL, base+"/Simple")
	if !found || !strings.HasPrefix(e.UnsubscribeURL, b.url) {
		t.Fatalf("got the URLs %s and %s", e.SigningCertURL, e.UnsubscribeURL)
	}
	b.expect(b.visit(b.url+"/Simple"+path), "200")
	if err := (&Config{CertificateURLBase: "sns.example.org"}).Validate(); err == nil {
		t.Error("a URL without a scheme is valid")
	}
}
