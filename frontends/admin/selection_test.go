package admin_test

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// found returns the result of a search.
func (n *node) found(queue, query string) (list adminapi.MessageList) {
	n.t.Helper()
	n.want(200, "GET", queuePath(queue, "messages")+"?"+query, "", &list)
	return list
}

// deleteMatches runs a task that deletes what a filter selects, and returns the bodies that are left.
func (n *node) deleteMatches(queue, filter string) (left []string) {
	n.t.Helper()
	n.want(201, "POST", queuePath(queue, "tasks"), `{"delete":true,"filter":`+filter+`}`, nil)
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(time.Millisecond) {
		var list adminapi.TaskList
		n.want(200, "GET", queuePath(queue, "tasks"), "", &list)
		if list.Tasks[0].State == "completed" {
			break
		}
		if time.Now().After(deadline) {
			n.t.Fatalf("the task %+v has not completed", list.Tasks[0])
		}
	}
	for _, m := range n.found(queue, "").Messages {
		left = append(left, m.Body)
	}
	return left
}

func TestRefNamesOneStoredMessage(t *testing.T) {
	n := start(t)
	for _, c := range []struct{ queue, settings, option string }{
		{"standard", "", `"group":""`},
		{"delayed", "", `"delay":"1h"`},
		{"priority", `"priority":true`, `"priority":7`},
		{"steps.fifo", `"content_dedup":true`, `"group":"g"`},
	} {
		n.create(c.queue, c.settings)
		messages := fmt.Sprintf(`{"messages":[{"body":"a",%[1]s},{"body":"b",%[1]s},{"body":"c",%[1]s}]}`, c.option)
		n.want(200, "POST", queuePath(c.queue, "messages"), messages, nil)
		ref := n.found(c.queue, "").Messages[1].Ref
		onAnotherShard := "1" + strings.TrimPrefix(ref, "0")
		if got := n.found(c.queue, "ref="+onAnotherShard).Messages; len(got) != 0 {
			t.Errorf("%s: the ref %s found %+v", c.queue, onAnotherShard, got)
		}
		if left := n.deleteMatches(c.queue, `{"ref":["`+ref+`"]}`); !slices.Equal(left, []string{"a", "c"}) {
			t.Errorf("%s: %q are left, want a and c", c.queue, left)
		}
	}
	for _, filter := range []string{`{"ref":[]}`, `{"ref":[""]}`, `{"ref":["7"]}`, `{"ref":["65536-1"]}`, `{"loose_text":" "}`} {
		n.wantError(400, "invalid_argument", "POST", queuePath("standard", "tasks"), `{"delete":true,"filter":`+filter+`}`)
	}
}

func TestAsOfLeavesOutLaterMessages(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.want(200, "POST", queuePath("q", "messages"), `{"messages":[{"body":"{\"Id\":1}"},{"body":"other"}]}`, nil)
	if got := n.found("q", "text="+url.QueryEscape(`"id": 1`)).Messages; len(got) != 0 {
		t.Errorf("the exact text found %+v", got)
	}
	asOf := n.found("q", "").AsOf
	for n.engine.Now() <= int64(asOf) {
		time.Sleep(time.Millisecond)
	}
	n.want(200, "POST", queuePath("q", "messages"), `{"messages":[{"body":"{\"id\":1}"}]}`, nil)
	text, _ := asOf.MarshalText()
	left := n.deleteMatches("q", fmt.Sprintf(`{"loose_text":"\"id\": 1","as_of":%q}`, text))
	if want := []string{"other", `{"id":1}`}; !slices.Equal(left, want) {
		t.Errorf("%q are left, want %q", left, want)
	}
}

func TestDryRunOfARedriveCountsWhatWouldStay(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.want(200, "POST", queuePath("q", "messages"), `{"messages":[{"body":"a"}]}`, nil)
	var preview adminapi.TaskPreview
	n.want(200, "POST", queuePath("q", "tasks"), `{"dry_run":true,"filter":{"text":"a"}}`, &preview)
	if preview.Matched != 1 || preview.Skipped != 1 {
		t.Errorf("preview = %+v, want one match, which is skipped", preview)
	}
}
