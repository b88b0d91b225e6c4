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
