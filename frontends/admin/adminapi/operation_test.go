package adminapi

import (
	"net/url"
	"testing"
)

func TestURLEscapesValuesAndLeavesTheOperationUnchanged(t *testing.T) {
	list := Spec(ListQueues).WithQuery(url.Values{"search": {"a&b"}})
	for _, c := range []struct{ got, want string }{
		{Spec(CancelTask).At("a/{b}").At("..").URL(), "/api/v1/queues/a%2F%7Bb%7D/tasks/%2E%2E"},
		{Spec(DeleteSession).At("mqtt/a").URL(), "/api/v1/sessions/mqtt%2Fa"},
		{list.WithQuery(url.Values{"limit": {"1"}}).URL(), "/api/v1/queues?limit=1&search=a%26b"},
		{list.URL(), "/api/v1/queues?search=a%26b"},
		{Spec(ListQueues).URL(), "/api/v1/queues"},
	} {
		if c.got != c.want {
			t.Errorf("URL = %s, want %s", c.got, c.want)
		}
	}
}
