package admin_test

import (
	"strings"
	"testing"
)

func TestSendAndExplainNameARuleWhoseAuthorLostPermission(t *testing.T) {
	for _, c := range []struct{ rule, destination string }{
		{`"copy_to":["target"]`, `"queue":"target"`},
		{`"forward_to":"target"`, `"queue":"target"`},
		{`"publish_topic":"target"`, `"filter":"target"`},
	} {
		t.Run(c.rule, func(t *testing.T) {
			n := startBroker(t)
			n.do(200, `POST definitions?discard=true {"version":1,
				"users":[{"name":"ann","has_password":true}],
				"permissions":[{"name":"user:ann","rules":["queue all *","topic all #"]}],
				"queues":[{"name":"target"},
					{"name":"in","settings":{`+c.rule+`},"rule_users":[{`+c.destination+`,"user":{"name":"ann"}}]}]}`)
			const send = `POST queues/in/messages {"messages":[{"body":"x"}]}`
			expectWorking := func() {
				t.Helper()
				if got := n.do(200, send) + n.do(200, "GET queues/in/explain"); strings.Contains(got, "lacks permission") {
					t.Errorf("a working rule is reported as stopped: %s", got)
				}
			}
			expectWorking()

			n.do(200, `PUT permissions/user:ann?discard=true {"rules":["queue read in"]}`)
			got := n.do(200, send, `the queue \"in\" passes nothing to \"target\"`)
			if strings.Contains(got, "publishes to the topic") {
				t.Errorf("a stopped rule is reported as working: %s", got)
			}
			n.do(200, "GET queues/in/explain", "forward_denied")

			n.do(200, `PATCH queues/in {"visibility_timeout":"1m"}`) // as the explanation advises
			expectWorking()
		})
	}
}
