package message

import (
	"testing"

	"github.com/leasemq/broker/core/selector"
)

// An environment that has served other selectors and messages gives the same results, for the same work, as a new one.
func TestSelectorLookupsDoNotDependOnEarlierOnes(t *testing.T) {
	names := []string{
		"JMSMessageID", "a", "missing", "JMSReplyTo", "JMSCorrelationID", "priority", "b", "JMSType", selector.Destination,
	}
	used := NewSelectorEnv()
	for first := range names {
		for i, text := range []string{"1", "22"} {
			m := Message{Topic: "t/" + text, Priority: Priority(i)}
			for _, name := range []string{"a", "b", "c", HeaderReplyTo, HeaderCorrelationID, HeaderType} {
				m.Attributes = append(m.Attributes, Attribute{Name: name, Value: []byte(name + text)})
			}
			rec := AppendRecord(nil, &m, ID{byte(i + 1)}, m.CountedBytes(), 1, 0)
			if err := used.Load(rec); err != nil {
				t.Fatal(err)
			}
			for j := range 2 * len(names) {
				name := names[(first+j)%len(names)]
				for _, name := range []string{name, selector.JMSName + name} {
					fresh := NewSelectorEnv()
					if err := fresh.Load(rec); err != nil {
						t.Fatal(err)
					}
					want, wantFound := fresh.Value(name)
					used.Steps = 0
					got, found := used.get(name)
					if got != want || found != wantFound || used.Steps != fresh.Steps {
						t.Errorf("%q = %v, %t with %d steps left; want %v, %t with %d",
							name, got, found, used.Steps, want, wantFound, fresh.Steps)
					}
				}
			}
		}
	}
}
