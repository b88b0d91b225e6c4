package match

import (
	"strings"
	"testing"
)

func TestForeignWildcardsGetTheRightSyntax(t *testing.T) {
	for _, c := range []struct {
		check    func(string) error
		accepted []string
		examples map[string]string
	}{
		{CheckFilterSyntax, []string{"shop/+/#", "fw/v1.2", "/topic/qos0", "a*b"}, map[string]string{
			"shop.*": "shop/+", "shop/*": "shop/+", "/topic/shop.>": "shop/#", "shop.#": "shop/#", "shop/eu-*": "shop/+", "a/#/b": "sensors/#",
		}},
		{CheckDottedSyntax, []string{"shop.*.>", "chat/room", "lang.c#", "a*b"}, map[string]string{
			"shop/#": "shop.>", "shop.#": "shop.>", "shop.+.paid": "shop.*.paid", "shop/*": "shop.*", "shop.eu*": "shop.*",
		}},
		{CheckGlobSyntax, []string{"orders*", "orders.*", "c++"}, map[string]string{"orders.>": "orders.*", "#": "*", "a/+/b": "a/*/b"}},
	} {
		for _, text := range c.accepted {
			if err := c.check(text); err != nil {
				t.Error(err)
			}
		}
		for text, example := range c.examples {
			if err := c.check(text); err == nil || !strings.HasSuffix(err.Error(), " "+example) {
				t.Errorf("%s: got error %v, want one that suggests %s", text, err, example)
			}
		}
	}
}

func TestForeignNamesGetTheRightSpelling(t *testing.T) {
	for want, texts := range map[string][]string{
		`queue "pay"`: {
			"/queue/pay", "/amq/queue/pay", "/queues/pay", "queue://pay?consumer.exclusive=true", "$queue/pay", "$queue/pay/#",
			"http://localhost:9324/000000000000/pay", "http://localhost:9324/queue/pay", "arn:aws:sqs:us-east-1:000000000000:pay",
		},
		`topic "hr/pay"`:                 {"/topic/hr.pay", "topic://hr.pay", "/exchange/amq.topic/hr.pay", "$share/g/hr/pay"},
		`topic "hr/#"`:                   {"/topic/hr.>", "/topic/hr.#", "/topic/hr/#"},
		`topic "sns/pay.fifo"`:           {"arn:aws:sns:us-east-1:000000000000:pay.fifo"},
		`topic "$exchange/amq.direct/k"`: {"/exchange/amq.direct/k"},
	} {
		for _, text := range texts {
			if got := QueueHint(text); !strings.HasSuffix(got, want) || got != TopicHint(text) {
				t.Errorf("%s: got the hints %q and %q, want the %s", text, got, TopicHint(text), want)
			}
		}
	}
	if got := TopicHint("hr.%u"); !strings.HasSuffix(got, `topic "hr/%u"`) {
		t.Errorf("got the hint %q for a dotted topic", got)
	}
	for _, hint := range []string{QueueHint("hr.pay"), QueueHint(""), TopicHint("fw/v1.2"), TopicHint("queue/a"), TopicHint("#")} {
		if hint != "" {
			t.Errorf("got a hint for an ordinary name: %s", hint)
		}
	}
}
