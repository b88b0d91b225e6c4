package match_test

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core/match"
)

// paths returns all names of up to three of the given levels, in order.
func paths(levels ...string) (all []string) {
	for _, a := range levels {
		all = append(all, a)
		for _, b := range levels {
			all = append(all, a+"/"+b)
			for _, c := range levels {
				all = append(all, a+"/"+b+"/"+c)
			}
		}
	}
	slices.Sort(all)
	return all
}

// checkSeek checks that a seek from topic advances, but not past the topic wanted, which may be empty.
func checkSeek(t *testing.T, filter, topic, wanted string) {
	next, ok := match.Seek(filter, topic)
	if ok && next <= topic || wanted != "" && (!ok || next > wanted) {
		t.Fatalf("Seek(%q, %q) = %q, %t; a later match is %q", filter, topic, next, ok, wanted)
	}
}

func TestSeekSkipsNoMatch(t *testing.T) {
	topics := paths("", "!", "$a", "%", "0", "a", "a-", "a0")
	for _, filter := range paths("", "$a", "a", "a-", "+", "#") {
		if match.CheckFilter(filter) != nil {
			continue
		}
		wanted := ""
		for _, topic := range slices.Backward(topics) {
			if match.Matches(filter, topic) {
				wanted = topic
			} else {
				checkSeek(t, filter, topic, wanted)
			}
		}
	}
}

func FuzzSeek(f *testing.F) {
	f.Add("a/+/c/#", "a/b-/d", "a/b/c")
	f.Fuzz(func(t *testing.T, filter, topic, wanted string) {
		valid := match.CheckFilter(filter) == nil && match.CheckTopic(topic) == nil && match.CheckTopic(wanted) == nil
		if valid && topic < wanted && !match.Matches(filter, topic) && match.Matches(filter, wanted) {
			checkSeek(t, filter, topic, wanted)
		}
	})
}
