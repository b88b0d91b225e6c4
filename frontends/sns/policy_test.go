package sns

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

const (
	denyPolicy    = `{"Statement":[{"Sid":"NoBob","Effect":"Deny","Principal":{"AWS":"bob"},"Action":"sns:Subscribe"}]}`
	maskingPolicy = `{"Statement":[{"Sid":"Mask","Operation":{"Deidentify":{"MaskConfig":{}}}}]}`
)

func TestNewDenyIsRefusedOnlyWhereItWouldMislead(t *testing.T) {
	for want, b := range map[string]*broker{
		badRequest: {users: []string{"ann"}}, "200": {}, "200 ": {users: []string{"ann"}, dev: true},
	} {
		want = strings.TrimSpace(want)
		topic := b.start(t).topic("t")
		b.expect(b.try("CreateTopic", "Name=a", "@Policy="+denyPolicy), want)
		b.expect(b.try("CreateTopic", "Name=b", "DataProtectionPolicy="+maskingPolicy), want)
		b.expect(b.try("SetTopicAttributes", topic, "AttributeName=Policy", "AttributeValue="+denyPolicy), want)
		b.expect(b.try("PutDataProtectionPolicy", "ResourceArn="+topicARN+"t", "DataProtectionPolicy="+maskingPolicy), want)
		err := b.plugin.Reload(&Config{Topics: []Topic{{Name: "c", Attributes: map[string]string{attrPolicy: denyPolicy}}}})
		b.equal("the configuration is refused", err != nil, want == badRequest)
		_, _, err = b.plugin.Import(t.Context(), []byte(toJSON(exportedTopic{Name: "d", DataProtectionPolicy: maskingPolicy})), false)
		b.equal("the import is refused", err != nil, want == badRequest)
		b.call("Publish", topic, "Message=m")
	}
}

func TestStoredDenyClosesItsTopic(t *testing.T) {
	b := new(broker).start(t)
	topic, bystander := b.topic("t", "@Policy="+denyPolicy), b.topic("bystander")
	masked := b.topic("masked", "DataProtectionPolicy="+maskingPolicy)
	sub := b.subscribe(topic, "q", raw)
	b.users = []string{"ann", "bob"}
	b.start(t).status("")

	for _, action := range []string{
		"Publish", "PublishBatch", "Subscribe", "Unsubscribe", "GetSubscriptionAttributes", "SetSubscriptionAttributes",
		"CreateTopic", "DeleteTopic", "GetTopicAttributes", "SetTopicAttributes", "ListSubscriptionsByTopic",
	} {
		r := b.expect(b.as("bob", action, topic, sub, "Name=t", "AttributeName=DisplayName"), forbidden)
		if !strings.Contains(r.get("Message"), `"NoBob" in its Policy`) {
			t.Errorf("%s: the error %q does not name the statement", action, r.get("Message"))
		}
	}
	b.expect(b.try("Publish", masked, "Message=m"), forbidden)
	b.call("Publish", bystander, "Message=m")
	if got := b.plugin.Warnings(); len(got) != 2 || !strings.Contains(got[1], "topic t is closed") {
		t.Errorf("got the warnings %q, want one for each closed topic", got)
	}

	b.call("SetTopicAttributes", topic, "AttributeName=Policy", "AttributeValue=")
	b.call("PutDataProtectionPolicy", "ResourceArn="+topicARN+"masked", "DataProtectionPolicy=")
	b.call("Publish", topic, "Message=m")
	b.holds("q", "m")
	b.equal("warnings", b.plugin.Warnings(), "[]")
}

func TestClosedQueueCannotBeSubscribed(t *testing.T) {
	b := (&broker{users: []string{"ann"}}).start(t)
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Attributes = map[string]string{attrPolicy: denyPolicy}
	_, _, err := b.client.Declare(t.Context(), "closed", cfg)
	b.ok(err)
	topic := b.topic("t")
	b.expect(b.try("Subscribe", topic, "Protocol=sqs", "Endpoint="+queueARN+"closed"), forbidden)
	b.expect(b.try("Subscribe", topic, "Protocol=sqs", "Endpoint="+queueARN+"open", redrive("closed")), forbidden)
	b.subscribe(topic, "open")
}

func TestPolicyRequiresTLS(t *testing.T) {
	const policy = `{"Statement":{"Effect":"Deny","Action":"SNS:Publish","Condition":{"Bool":{"aws:SecureTransport":"false"}}}}`
	b := (&broker{users: []string{"ann"}}).start(t)
	topic := b.topic("t", "@Policy="+policy)
	insecure := func(action string, parameters ...string) response {
		return b.direct("ann", awswire.Request{Body: []byte(form(action, parameters...)), Signed: true, Insecure: true})
	}
	b.expect(insecure("Publish", topic, "Message=m"), forbidden)
	b.expect(insecure("PublishBatch", batch(topic, "m")...), forbidden)
	b.expect(insecure("GetTopicAttributes", topic), "200")
	b.expect(insecure("Publish", b.topic("bystander"), "Message=m"), "200")
	b.call("Publish", topic, "Message=m") // over loopback
}
