package match

import "testing"

func TestVirtualTopicFilter(t *testing.T) {
	for _, c := range []struct{ topics, prefix, queue, want string }{
		{">", "V.*.", "V.a.orders.eu", "orders/eu"},
		{">", "V.*.", "V.a.*.eu.>", "+/eu/#"},
		{">", "V.*.", "V.a", ""},
		{">", "V.*.", "V.a.", ""},
		{">", "V.*.", "V..orders", ""},
		{">", "V.*.", "W.a.orders", ""},
		{">", "V.*.", "V.a.$temp.>", ""},
		{"orders.>", "V.*.*.", "V.a.b.orders.eu", "orders/eu"},
		{"orders.>", "V.", "V.prices", ""},
		{"orders.>", "V.", "V.*.eu", "orders/eu"},
		{"orders.*", "V.", "V.>", "orders/+"},
		{"orders", "V.", "V.orders.>", "orders"},
		{"orders", "V.", "V.orders.*", ""},
	} {
		v, err := ParseVirtualTopic(c.topics, c.prefix)
		if got := v.Filter(c.queue); err != nil || got != c.want {
			t.Errorf("case %+v: got unexpected topic filter %q, error %v", c, got, err)
		}
	}
	for _, c := range [][2]string{{">", "V.*"}, {">", "."}, {">", "V.>."}, {">", "V*."}, {">.a", "V."}, {"$SYS.>", "V."}} {
		if _, err := ParseVirtualTopic(c[0], c[1]); err == nil {
			t.Errorf("invalid rule %q was accepted", c)
		}
	}
}
