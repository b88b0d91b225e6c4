package admin_test

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	bindingsPath = "/api/v1/topics/bindings"
	topicsPath   = "/api/v1/topics/messages"
	retainedPath = "/api/v1/topics/retained"
)

func (n *node) bind(filter, queue string) {
	n.want(201, "POST", bindingsPath, fmt.Sprintf(`{"filter":%q,"queue":%q}`, filter, queue), nil)
}

// bindings collects all pages of a binding list.
func (n *node) bindings(query string) []string {
	out := []string{}
	for after := ""; ; {
		var list adminapi.BindingList
		n.want(200, "GET", bindingsPath+"?"+query+"&after="+url.QueryEscape(after), "", &list)
		for _, b := range list.Bindings {
			if b.Origin != "admin" {
				n.t.Errorf("the origin of %+v is not admin", b)
			}
			out = append(out, b.Filter+" "+b.Queue)
		}
		if after = list.Next; after == "" {
			return out
		}
	}
}

func TestTopicReachesBoundQueues(t *testing.T) {
	n := start(t)
	n.create("a", "")
	n.create("b/c", "")
	n.bind("orders/#", "a")
	n.bind("orders/#", "a") // binding is idempotent
	n.bind("+/new", "a")
	n.bind("orders/new", "b/c")
	if got, want := n.bindings("limit=1"), []string{"+/new a", "orders/# a", "orders/new b/c"}; !slices.Equal(got, want) {
		t.Errorf("bindings are %q, want %q", got, want)
	}
	if got, want := n.bindings("queue=a&limit=1"), []string{"+/new a", "orders/# a"}; !slices.Equal(got, want) {
		t.Errorf("bindings of queue a = %q, want %q", got, want)
	}
	var res adminapi.TopicResponse
	n.want(200, "POST", topicsPath, `{"topic":"orders/new","messages":[{"body":"one"},{"body":"two"}]}`, &res)
	if len(res.Messages) != 2 || res.Messages[0].Queues != 2 || res.Messages[1].Queues != 2 {
		t.Fatalf("publish response = %+v, want 2 messages, each routed to 2 queues", res)
	}
	for _, queue := range []string{"a", "b/c"} {
		var list adminapi.MessageList
		n.want(200, "GET", queuePath(queue, "messages"), "", &list)
		if len(list.Messages) != 2 || list.Messages[0].ID != res.Messages[0].ID || list.Messages[0].Topic != "orders/new" || list.Messages[1].Body != "two" {
			t.Errorf("queue %s holds %+v, want the published messages %+v", queue, list, res)
		}
	}
	unbind := bindingsPath + "?queue=a&filter=" + url.QueryEscape("+/new")
	n.want(204, "DELETE", unbind, "", nil)
	n.wantError(404, "no_binding", "DELETE", unbind, "")
	n.want(200, "POST", topicsPath, `{"topic":"x/new","messages":[{"body":"lost"}]}`, &res)
	if res.Messages[0].Queues != 0 {
		t.Errorf("an unbound topic matched %d queues, want 0", res.Messages[0].Queues)
	}
}

func TestFullQueueFailsTopicPublish(t *testing.T) {
	n := start(t)
	n.create("q", `"max_messages":1`)
	n.bind("t", "q")
	var res adminapi.TopicResponse
	n.want(200, "POST", topicsPath, `{"topic":"t","messages":[{"body":"one"}]}`, &res)
	n.want(507, "POST", topicsPath, `{"topic":"t","messages":[{"body":"two"}]}`, nil)
}

func TestRetainedValues(t *testing.T) {
	n := start(t)
	for _, topic := range []string{"a/b", "a", "a/c", "d"} {
		n.want(200, "POST", topicsPath, fmt.Sprintf(`{"topic":%q,"retain":true,"messages":[{"body":"of %s","attributes":[{"name":"n","value":"v"}]}]}`, topic, topic), nil)
	}
	read := func(query string) []string {
		out := []string{}
		for after := ""; ; {
			var list adminapi.RetainedList
			n.want(200, "GET", retainedPath+"?limit=1&"+query+"&after="+url.QueryEscape(after), "", &list)
			for _, v := range list.Retained {
				if v.Message.Body != "of "+v.Topic || v.Message.Topic != v.Topic || len(v.Message.Attributes) != 1 {
					t.Errorf("retained message of topic %s = %+v, want the published body, topic and attribute", v.Topic, v.Message)
				}
				out = append(out, v.Topic)
			}
			if after = list.Next; after == "" {
				return out
			}
		}
	}
	n.want(200, "POST", topicsPath, `{"topic":"a/c","retain":true,"messages":[{}]}`, nil)
	for query, want := range map[string]string{"": "a a/b d", "filter=a/%23": "a a/b", "filter=d": "d", "filter=%2B/b": "a/b", "filter=a/c": ""} {
		if got := strings.Join(read(query), " "); got != want {
			t.Errorf("retained topics for %q = %q, want %q", query, got, want)
		}
	}
}

func TestRetainedPageHasByteLimit(t *testing.T) {
	tier.NoRace(t)
	n := start(t)
	body := strings.Repeat("x", 9<<20)
	for _, topic := range []string{"a", "b"} {
		n.want(200, "POST", topicsPath, fmt.Sprintf(`{"topic":%q,"retain":true,"messages":[{"body":%q}]}`, topic, body), nil)
	}
	var list adminapi.RetainedList
	n.want(200, "GET", retainedPath, "", &list)
	if len(list.Retained) != 1 || list.Next != "a" {
		t.Errorf("got %d messages and cursor %q, want 1 message and cursor \"a\"", len(list.Retained), list.Next)
	}
}

func TestInvalidTopicRequests(t *testing.T) {
	n := start(t)
	n.create("q", "")
	for _, c := range []struct {
		status             int
		code, method, path string
		body               string
	}{
		{400, "invalid_topic", "POST", bindingsPath, `{"filter":"a/#/b","queue":"q"}`},
		{400, "invalid_topic", "POST", bindingsPath, `{"filter":"/topic/shop.>","queue":"q"}`},
		{400, "invalid_topic", "GET", retainedPath + "?filter=shop.*", ""},
		{400, "invalid_topic", "POST", bindingsPath, `{"queue":"q"}`},
		{404, "no_queue", "POST", bindingsPath, `{"filter":"a","queue":"none"}`},
		{404, "no_queue", "POST", bindingsPath, `{"filter":"a"}`},
		{400, "bad_request", "POST", bindingsPath, `{"filter":"a","queue":"q","qos":1}`},
		{404, "no_queue", "GET", bindingsPath + "?queue=none", ""},
		{400, "bad_request", "GET", bindingsPath + "?limit=1001", ""},
		{404, "no_queue", "DELETE", bindingsPath + "?filter=a", ""},
		{404, "no_queue", "DELETE", bindingsPath + "?filter=a&queue=none", ""},
		{404, "no_binding", "DELETE", bindingsPath + "?queue=q", ""},
		{400, "invalid_topic", "POST", topicsPath, `{"topic":"a/+","messages":[{"body":"x"}]}`},
		{400, "invalid_topic", "POST", topicsPath, `{"messages":[{"body":"x"}]}`},
		{400, "bad_request", "POST", topicsPath, `{"topic":"a","messages":[]}`},
		{400, "invalid_argument", "POST", topicsPath, `{"topic":"a","messages":[{"priority":10}]}`},
		{400, "invalid_argument", "POST", topicsPath, `{"topic":"a","messages":[{"attributes":[{"value":"v"}]}]}`},
		{400, "invalid_topic", "GET", retainedPath + "?filter=a%2B", ""},
		{400, "bad_request", "GET", retainedPath + "?limit=101", ""},
		{404, "no_route", "GET", topicsPath, ""},
	} {
		n.wantError(c.status, c.code, c.method, c.path, c.body)
	}
	var e adminapi.ErrorResponse
	n.want(400, "POST", topicsPath, `{"topic":"a/+","messages":[{"body":"x"}]}`, &e)
	if got, want := e.Error.Message, `topic or filter is not valid: "a/+": `+
		"use 1 to 65535 bytes of UTF-8 in at most 128 levels, without +, # or control characters"; got != want {
		t.Errorf("the message is %q, want %q", got, want)
	}
}
