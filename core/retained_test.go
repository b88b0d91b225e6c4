package core_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/usertest"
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

func TestRetainedPublishMarksItsMessage(t *testing.T) {
	property := func(name, value string) []core.Attribute {
		return []core.Attribute{{Kind: core.AttributeProperty, Name: name, Value: []byte(value)}}
	}
	for name, c := range map[string]struct {
		attributes []core.Attribute
		delay      time.Duration
		marked     bool
		added      int
	}{
		"plain":      {marked: true, added: 1},
		"delayed":    {delay: time.Second, marked: true, added: 1},
		"MQTT":       {attributes: property("mqtt.retain", "true"), marked: true},
		"STOMP true": {attributes: property("retain", "true"), marked: true},
		"STOMP set":  {attributes: property("retain", "set"), marked: true, added: 1},
		"most":       {attributes: slices.Repeat(property("a", "b"), core.MaxAttributes-1), marked: true, added: 1},
		"largest":    {attributes: property("a", strings.Repeat("b", core.MaxAttributeBytes-16)), marked: true, added: 1},
	} {
		withService(t, func(n *serviceNode) {
			ctx := n.t.Context()
			msgs := []core.Message{text("first"), {Body: []byte("last"), Attributes: c.attributes, Delay: c.delay}}
			_, err := n.client.PublishTopic(ctx, core.TopicPublish{Topic: "a", Messages: msgs, Retain: true}, nil)
			n.ok(err)
			time.Sleep(2 * c.delay)
			marked := false
			added := -1
			n.ok(n.client.Retained().Visit(ctx, "a", "", func(_ string, m *core.Stored) bool {
				marked = m.Retain()
				added = len(slices.Collect(m.Attributes)) - len(c.attributes)
				return true
			}))
			if marked != c.marked || added != c.added {
				t.Errorf("%s: Retain() = %t with %d new attributes, want %t with %d", name, marked, added, c.marked, c.added)
			}
		})
	}
}

func TestRetainedPublishWithoutRoomForTheMarkIsRefused(t *testing.T) {
	withService(t, func(n *serviceNode) {
		m := core.Message{Body: []byte("m"), Attributes: slices.Repeat([]core.Attribute{{Kind: core.AttributeProperty, Name: "a"}}, message.MaxStoredAttributes)}
		p := core.TopicPublish{Topic: "a", Messages: []core.Message{m}, Retain: true}
		if _, err := n.client.PublishTopic(n.t.Context(), p, nil); !errors.Is(err, core.ErrTooLarge) {
			t.Errorf("got %v, want ErrTooLarge", err)
		}
	})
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
	err := n.client.Retained().Visit(t.Context(), "a/#", "a/997", func(topic string, _ *core.Stored) bool {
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
		if err := n.client.Retained().Visit(t.Context(), filter, "", func(topic string, _ *core.Stored) bool {
			got = append(got, topic)
			return true
		}); err != nil || fmt.Sprint(got) != want {
			t.Errorf("filter %q matched the retained topics %q (error %v), want %s", filter, got, err, want)
		}
	}
}

func retainAll(t *testing.T, c *core.Client, m core.Message, topics ...string) {
	t.Helper()
	for chunk := range slices.Chunk(topics, 100) {
		tx := c.Begin()
		for _, topic := range chunk {
			if err := tx.PublishTopic(core.TopicPublish{Topic: topic, Retain: true, Messages: []core.Message{m}}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := tx.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// deviceTopics returns the sorted topics of n devices at four sites.
func deviceTopics(n int) (topics []string) {
	for i := range n {
		topics = append(topics, fmt.Sprintf("site/%s/d%d/state", []string{"", "a", "a-b", "a0"}[i%4], i))
	}
	slices.Sort(topics)
	return topics
}

func TestRetainedSearchSkipsOtherTopics(t *testing.T) {
	n, s := openCounted(t)
	topics := append(deviceTopics(2000), "$x/a/d7/state", "site", "site-b/a/d7", "site/a", "site/a0/d7", "site/a0/d7-b/state")
	slices.Sort(topics)
	retainAll(t, n.client, core.Message{Body: []byte("x")}, topics...)
	for filter, maxReads := range map[string]int64{
		"site/+/d7/state": 20, "+/+/d7/+": 20, "+/+/d7/#": 20, "+/a/d5/state": 20, "site/+": 20, "+": 20, "+/none/#": 20,
		"site/a/#": 520, "+/a/+/state": 520, "+/+/+/none": 2020, "#": 2020,
	} {
		for _, after := range []string{"", "site/a", topics[1200]} {
			s.records.Store(0)
			var got []string
			err := n.client.Retained().Visit(t.Context(), filter, after, func(topic string, _ *core.Stored) bool {
				got = append(got, topic)
				return true
			})
			want := slices.DeleteFunc(slices.Clone(topics), func(topic string) bool { return topic <= after || !match.Matches(filter, topic) })
			if err != nil || !slices.Equal(got, want) {
				t.Errorf("%q after %q = %q, %v; want %q", filter, after, got, err, want)
			}
			if reads := s.records.Load(); reads > maxReads {
				t.Errorf("%q after %q read %d records, want at most %d", filter, after, reads, maxReads)
			}
		}
	}
}

func TestRetainedSearchSkipsForbiddenTopics(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("pattern read site/+/%u/#\npattern read all/#\npattern deny all/b\npattern write #"))
	if err != nil {
		t.Fatal(err)
	}
	s := new(countingStore)
	n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
		s.Store, o.Store = o.Store, s
		usertest.Of(o).Access = func() *access.Policy { return policy }
	}}
	n.open()
	defer n.close()
	topics := append(deviceTopics(400), "a", "all/a", "all/b", "all/c", "z")
	retainAll(t, n.engine.Client(core.Principal{Broker: true}), core.Message{Body: []byte("x")}, topics...)
	s.records.Store(0)
	var got []string
	err = n.engine.Client(core.Principal{Name: "d7"}).Retained().Visit(t.Context(), "#", "", func(topic string, _ *core.Stored) bool {
		got = append(got, topic)
		return true
	})
	const want = "[all/a all/c site/a0/d7/state]"
	if reads := s.records.Load(); err != nil || fmt.Sprint(got) != want || reads > 25 {
		t.Errorf("got %q, %v after %d reads; want %s after at most 25", got, err, reads, want)
	}
}

func TestRetainedSweepReadsOnlyDueRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, s := openCounted(t)
		expectStored := func(want int) {
			t.Helper()
			got := 0
			err := s.Store.Records("retained/", "", func(string, []byte) bool {
				got++
				return true
			})
			if err != nil || got != want {
				t.Fatalf("%d retained messages are stored (error %v), want %d", got, err, want)
			}
		}
		topics := deviceTopics(2000)
		for range 2 { // the second round uses the ranges that the first has emptied
			retainAll(t, n.client, core.Message{Body: []byte("x"), TTL: 20 * time.Minute}, topics...)
			retainAll(t, n.client, core.Message{Body: []byte("x"), TTL: time.Second}, "z")
			time.Sleep(130 * time.Second)
			for expired, i := range []int{256, 255, 0, 1999} {
				s.records.Store(0)
				retainAll(t, n.client, core.Message{Body: []byte("x"), TTL: time.Second}, topics[i])
				time.Sleep(2 * time.Minute)
				if reads := s.records.Load(); reads > 300 {
					t.Errorf("expiring message %d read %d records, want at most 300", i, reads)
				}
				expectStored(len(topics) - expired - 1)
			}
			time.Sleep(12 * time.Minute)
			expectStored(0)
		}
	})
}

// stalledSeeks is a Store whose SeekRecords reads at once, but returns only when resume is closed.
type stalledSeeks struct {
	core.Store
	resume chan struct{}
}

func (s stalledSeeks) SeekRecords(prefix, from string, visit func(string, []byte) (string, bool)) error {
	defer func() { <-s.resume }()
	return s.Store.SeekRecords(prefix, from, visit)
}

func TestRetainedPublishesContinueWhileUsageIsCounted(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		n.limit(quota.Limits{quota.RetainedBytes: math.MaxInt64})
		topics, m := deviceTopics(600), core.Message{Body: []byte("x")}
		used := func(user string) int64 { return n.engine.Quotas().Used(user, quota.RetainedBytes) }
		retainAll(t, n.as("ann"), m, topics[3:]...)
		want := used("ann")
		retainAll(t, n.as("ann"), m, topics[:3]...)

		tune, resume := n.tune, make(chan struct{})
		n.tune = func(o *core.Options) {
			tune(o)
			o.Store = stalledSeeks{o.Store, resume}
		}
		n.crash()
		retainAll(t, n.as("bob"), m, topics[0])
		retainAll(t, n.as("ann"), core.Message{}, topics[1])
		n.expect(n.engine.DeleteRetained(t.Context(), topics[2:3]), nil)
		retainAll(t, n.as("ann"), m, topics[3], topics[599])
		close(resume)
		synctest.Wait()
		if used("ann") != want || used("bob") == 0 {
			t.Errorf("ann uses %d bytes and bob %d, want %d and more than 0", used("ann"), used("bob"), want)
		}
	})
}
