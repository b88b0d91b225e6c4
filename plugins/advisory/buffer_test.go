package advisory

import (
	"testing"

	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/match"
)

func TestFloodNeitherSuppressesNorDelaysOthers(t *testing.T) {
	peer := new(event.Peer)
	for name, c := range map[string]struct {
		maxRate      int
		flood, other event.Event
	}{
		"rate":      {10, event.Event{User: "eve", Peer: peer}, event.Event{User: "bob", Peer: peer}},
		"buffer":    {1e6, event.Event{User: "eve", Peer: peer}, event.Event{User: "bob", Peer: peer}},
		"anonymous": {1e6, event.Event{Peer: peer}, event.Event{Queue: "b"}},
		"expiries":  {1, event.Event{Queue: "a"}, event.Event{Queue: "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			b, flooded := newEventBuffer(c.maxRate), 0
			for e := c.flood; b.add(new(e)) == nil; e.Consumers++ {
				flooded++
			}
			if err := b.add(&c.other); err != nil {
				t.Fatal(err)
			}
			for seen, found := 0, false; seen < flooded || !found; {
				switch e := b.next(t.Context()); {
				case e == &c.other:
					found = true
				case e.Consumers != seen || !found && seen >= maxPrompt:
					t.Fatalf("got event %d at position %d; the other event was delivered: %t", e.Consumers, seen, found)
				default:
					seen++
				}
			}
			if len(b.waiting) != 0 {
				t.Errorf("counts remain: %v", b.waiting)
			}
		})
	}
}

// A name that made the topic invalid would suppress the advisories about its client.
func TestControlCharactersInTopicLevelsAreEncoded(t *testing.T) {
	if got, want := escape("ö/\n\x7f\u202e"), "ö%2F%0A%7F%E2%80%AE"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAdvisoryTopicEndsWithTheDottedName(t *testing.T) {
	for _, name := range []string{"a.b", "a/b.100%", "$a.c#.+", "a%2Fb"} {
		want, _, _ := match.ParseDotted("ActiveMQ.Advisory.Consumer.Topic." + name)
		if got := (destination{kind: "Topic", name: name}).topic("Consumer"); got != want {
			t.Errorf("the advisory topic of %s is %s, want %s", name, got, want)
		}
	}
}
