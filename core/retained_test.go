package core_test

import (
	"fmt"
	"testing"

	"github.com/leasemq/broker/core"
)

func retain(t *testing.T, n *node, topics ...string) {
	t.Helper()
	for _, topic := range topics {
		p := core.TopicPublish{Topic: topic, Retain: true, Messages: []core.Message{{Body: []byte(topic)}}}
		if _, err := n.client.PublishTopic(t.Context(), p, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// Listing all retained messages page by page must read each message only once. RetainedAfter has to jump to the
// requested topic instead of scanning from the start.
func TestRetainedPagingSkipsEarlierTopics(t *testing.T) {
	n, s := openCounted(t)
	for i := range 1000 {
		retain(t, n, fmt.Sprintf("a/%03d", i))
	}
	s.records.Store(0)
	var got []string
	err := n.client.RetainedAfter(t.Context(), "a/#", "a/997", func(topic string, _ *core.Stored) bool {
		got = append(got, topic)
		return true
	})
	if err != nil || fmt.Sprint(got) != "[a/998 a/999]" {
		t.Errorf("topics after a/997 = %q, %v; want a/998 and a/999", got, err)
	}
	if n := s.records.Load(); n != 2 {
		t.Errorf("read %d records, want 2", n)
	}
}

// Empty topic levels are significant: "a/" differs from "a".
func TestRetainedTopicWithEmptyLevel(t *testing.T) {
	n, _ := openCounted(t)
	retain(t, n, "a", "a/", "/", "/b")
	for filter, want := range map[string]string{
		"a/": "[a/]", "a": "[a]", "/": "[/]", "a/#": "[a a/]", "a/+": "[a/]", "/#": "[/ /b]", "#": "[/ /b a a/]",
	} {
		got := []string{}
		if err := n.client.Retained(t.Context(), filter, func(topic string, _ *core.Stored) bool {
			got = append(got, topic)
			return true
		}); err != nil || fmt.Sprint(got) != want {
			t.Errorf("filter %q matched the retained topics %q (error %v), want %s", filter, got, err, want)
		}
	}
}
