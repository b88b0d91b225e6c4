package admin_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker"
)

// lacks checks that the response to a request contains none of the parts.
func (n *fullNode) lacks(request string, parts ...string) {
	n.t.Helper()
	body := n.do(200, request)
	for _, part := range parts {
		if strings.Contains(body, part) {
			n.t.Errorf("%s returned %s, which contains %s", request, body, part)
		}
	}
}

func TestNewUserDoesNotRestartTheWorkOfARemovedOne(t *testing.T) {
	n := startWithSubscriptions(t)
	n.do(200, `POST definitions {"version":1,"plugins":{"sns":[{"name":"orders","subscriptions":[
		{"protocol":"http","endpoint":"http://127.0.0.1:1/ann","user":{"name":"ann","listed":true}},
		{"protocol":"http","endpoint":"http://127.0.0.1:1/bob","user":{"name":"bob"}}]}]}}`)
	n.do(200, `POST queues/billing/messages {"messages":[{"body":"kept"}]}`)
	n.do(200, "DELETE users/ann?dry_run=true", `deletes the webhook \"http://127.0.0.1:1\" to SNS topic \"orders\"`)
	n.do(200, "GET definitions", "1/ann")

	n.do(200, "DELETE users/ann?discard=true")
	n.do(200, `POST users {"name":"ann","rules":["queue all *","topic all #"]}`)
	n.do(200, "GET definitions", "1/bob")
	n.lacks("GET definitions", "1/ann")
	n.awaitStopped(4)
	n.do(200, `POST topics/messages {"topic":"news/a","messages":[{"body":"x"}]}`)
	n.do(200, "GET queues/feed", `"messages":0`)
	n.do(200, "GET queues/billing", `"messages":1`)

	n.do(404, "POST users/nobody/adopt")
	n.do(204, "POST users/ann/adopt")
	n.do(404, "POST users/ann/adopt")
	n.do(200, `POST topics/messages {"topic":"news/a","messages":[{"body":"x"}]}`)
	n.do(200, "GET queues/feed", `"messages":1`)
}

func TestRemovingAUserDeletesGrantsAndKeepsDenyRules(t *testing.T) {
	n := startBroker(t)
	n.do(200, `POST users?discard=true {"name":"ann","rules":["queue all a*","queue deny audit"]}`)
	n.do(200, `PUT permissions/group:staff?discard=true {"members":["ann","bob"],"rules":["topic read #","topic deny pay/#"]}`)
	n.do(200, "DELETE users/ann", `rule \"queue all a*\"`, `out of \"group:staff\"`)
	n.do(200, "GET permissions/user:ann", `"rules":["queue deny audit","topic deny pay/#"]`)
	n.do(200, "GET permissions/group:staff", `"members":["bob"]`, "topic read #")
	n.do(404, "GET users/ann") // not disabled
	n.do(404, "DELETE users/ann")

	// A name can have grants without credentials, as after an edit of the password file.
	n.do(200, "DELETE users/bob?discard=true", `out of \"group:staff\"`)
}

func TestRemovingAUserDisablesANameThatAFileGrantsAccess(t *testing.T) {
	acl := filepath.Join(t.TempDir(), "acl")
	text := "user ann\nqueue read q\nuser eve\nqueue deny q\ngroup staff\nmember bob\nqueue read q\n"
	if err := os.WriteFile(acl, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	n := startBroker(t, broker.Set("acl_file", acl))
	for _, name := range []string{"ann", "bob", "eve"} {
		n.do(200, `POST users?discard=true {"name":"`+name+`"}`)
		n.do(200, "DELETE users/"+name)
	}
	n.do(200, "GET users/ann", `"disabled":true`)
	n.do(200, "GET users/bob", `"disabled":true`)
	n.do(404, "GET users/eve")
}

func TestACLStopsWhatAnonymousClientsSetUpEarlier(t *testing.T) {
	n := startBroker(t)
	const arn = "arn:aws:sqs:us-east-1:000000000000:"
	n.aws("Action=CreateQueue&QueueName=dead")
	n.aws(`Action=CreateQueue&QueueName=jobs&Attribute.1.Name=RedrivePolicy&Attribute.1.Value={"maxReceiveCount":1,"deadLetterTargetArn":"` + arn + `dead"}`)
	n.aws("Action=CreateTopic&Name=orders")
	n.aws("Action=Subscribe&TopicArn=arn:aws:sns:us-east-1:000000000000:orders&Protocol=sqs&Endpoint=" + arn + "jobs")
	n.do(201, `POST queues {"name":"operator"}`)
	n.do(201, `POST topics/bindings {"filter":"sns/orders","queue":"operator"}`)
	publish := `POST topics/messages {"topic":"sns/orders","messages":[{"body":"x"}]}`
	n.do(200, publish)

	n.do(200, `PUT permissions/user:ann?discard=true {"rules":["queue read q"]}`)
	n.awaitStopped(2)
	n.do(200, publish)
	n.do(200, "GET queues/jobs", `"messages":1`)
	n.do(200, "GET queues/operator", `"messages":2`)
	n.lacks("GET overview", "unattributed")
}
