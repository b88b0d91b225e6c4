package admin_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestCopyKeepsWhatNewMessagesCannotHave(t *testing.T) {
	const shown = `{"name":"a b","type":"String","value":"1"},{"name":"empty","type":"String"}`
	n := start(t)
	n.create("q", "")
	line := `{"body":"x","protocol":"stomp","attributes":[` + shown + `,{"kind":"system","name":"hidden","value":"2"}]}`
	n.expect(http.StatusOK, "POST "+queuePath("q", "import")+" "+line, "Content-Type: "+adminapi.LinesContentType)
	var list adminapi.MessageList
	n.want(http.StatusOK, "GET", queuePath("q", "messages"), "", &list)
	request := func(body, attributes, ref string) string {
		return fmt.Sprintf(`{"copy_of":{"queue":"q","ref":%q},"messages":[{"body":%q,"attributes":[%s]}]}`, ref, body, attributes)
	}
	ref := list.Messages[0].Ref

	for _, c := range []struct {
		body                 string
		attributes, warnings int
	}{{"x", 3, 0}, {"edited", 2, 1}} {
		var res adminapi.PublishResponse
		n.want(http.StatusOK, "POST", queuePath("q", "messages"), request(c.body, shown, ref), &res)
		var exported adminapi.ExportList
		n.want(http.StatusOK, "GET", queuePath("q", "export")+"?id="+res.Messages[0].ID, "", &exported)
		m := exported.Messages[0]
		if m.Body != c.body || m.Protocol != "stomp" || len(m.Attributes) != c.attributes || len(res.Warnings) != c.warnings {
			t.Errorf("got the copy %+v with the warnings %q, want %+v", m, res.Warnings, c)
		}
	}
	added := shown + `,{"name":"c d","value":"3"}`
	n.wantError(http.StatusBadRequest, "invalid_argument", "POST", queuePath("q", "messages"), request("x", added, ref))
	n.wantError(http.StatusBadRequest, "invalid_argument", "POST", queuePath("q", "messages"), request("x", shown, "0-1"))
}

func TestCopyIntoAnotherGroupDropsHeadersThatNameTheOldOne(t *testing.T) {
	n := start(t)
	n.create("q", "")
	line := `{"body":"x","group":"old","attributes":[{"kind":"system","name":"hidden","value":"old"}]}`
	n.expect(http.StatusOK, "POST "+queuePath("q", "import")+" "+line, "Content-Type: "+adminapi.LinesContentType)
	var list adminapi.MessageList
	n.want(http.StatusOK, "GET", queuePath("q", "messages"), "", &list)
	for group, kept := range map[string]int{"old": 1, "new": 0} {
		const request = `{"copy_of":{"queue":"q","ref":%q},"messages":[{"body":"x","group":%q}]}`
		var res adminapi.PublishResponse
		n.want(http.StatusOK, "POST", queuePath("q", "messages"), fmt.Sprintf(request, list.Messages[0].Ref, group), &res)
		var exported adminapi.ExportList
		n.want(http.StatusOK, "GET", queuePath("q", "export")+"?id="+res.Messages[0].ID, "", &exported)
		if m := exported.Messages[0]; len(m.Attributes) != kept || len(res.Warnings) != 1-kept {
			t.Errorf("got the copy %+v with the warnings %q for the group %s", m, res.Warnings, group)
		}
	}
}
