package adminapi

import "testing"

func TestURLEscapesValuesAndLeavesTheOperationUnchanged(t *testing.T) {
	list := ListQueues.With("search", "a&b")
	for _, c := range []struct{ got, want string }{
		{CancelTask.At("a/{b}").At("..").URL(), "/api/v1/queues/a%2F%7Bb%7D/tasks/%2E%2E"},
		{DeleteSession.At("mqtt/a").URL(), "/api/v1/sessions/mqtt%2Fa"},
		{list.With("limit", "1").URL(), "/api/v1/queues?limit=1&search=a%26b"},
		{list.URL(), "/api/v1/queues?search=a%26b"},
		{ListQueues.URL(), "/api/v1/queues"},
	} {
		if c.got != c.want {
			t.Errorf("URL = %s, want %s", c.got, c.want)
		}
	}
}
