package sqs

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
)

// This test runs every action against five queues. The client may read queue "r", write to "w" and manage "m". It has
// all permissions on "a" and none on "hidden". Any result other than AccessDenied counts as allowed.
func TestActionsRequirePermissions(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("queue read r\nqueue write w\nqueue manage m\nqueue all a\n"))
	if err != nil {
		t.Fatal(err)
	}
	e := frontendtest.NewEngine(t, func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } })
	broker := e.Client(core.Principal{Broker: true})
	names := []string{"a", "hidden", "m", "r", "w"}
	for _, name := range names {
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		if name != "r" {
			cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "r", MaxReceives: 1}
		}
		if _, _, err := broker.Declare(t.Context(), name, cfg); err != nil {
			t.Fatal(err)
		}
	}
	url := "http://" + listen(t, newTestServer(t, e, Config{Validation: "relaxed"}))
	roundTrip := func(method, path, action, queue string) string {
		const all = `{"QueueUrl":%[1]q,"QueueName":%[1]q,"MessageBody":"x","ReceiptHandle":"x","VisibilityTimeout":1,"Label":"l",
			"Entries":[{"Id":"1","MessageBody":"x","ReceiptHandle":"x","VisibilityTimeout":1}],"AWSAccountIds":["000000000000"],
			"Actions":["*"],"Attributes":{"VisibilityTimeout":"30"},"Tags":{"a":"b"},"TagKeys":["a"],"SourceArn":"%[2]s%[1]s","TaskHandle":%[3]q}`
		task := base64.StdEncoding.EncodeToString([]byte(`{"taskId":"00000000-0000-8000-8000-000000000001","sourceArn":"` + testARN + queue + `"}`))
		r, err := http.NewRequestWithContext(t.Context(), method, url+path, strings.NewReader(fmt.Sprintf(all, queue, testARN, task)))
		if err != nil {
			t.Fatal(err)
		}
		if action != "" {
			r.Header.Set("X-Amz-Target", targetPrefix+action)
		}
		response := must[*http.Response](t)(http.DefaultClient.Do(r))
		defer response.Body.Close()
		return string(must[[]byte](t)(io.ReadAll(response.Body)))
	}
	may := func(method, path, action string) string {
		var allowed []string
		for _, name := range names {
			if !strings.Contains(roundTrip(method, strings.ReplaceAll(path, "NAME", name), action, name), "AccessDenied") {
				allowed = append(allowed, name)
			}
		}
		return strings.Join(allowed, " ")
	}
	const any, reads, writes, manages = "a m r w", "a r", "a w", "a m"
	want := map[string]string{
		"ChangeMessageVisibility": reads, "ChangeMessageVisibilityBatch": reads, "DeleteMessage": reads, "DeleteMessageBatch": reads,
		"ReceiveMessage": reads, "SendMessage": writes, "SendMessageBatch": writes, "GetQueueAttributes": any, "GetQueueUrl": any,
		"ListDeadLetterSourceQueues": any, "ListMessageMoveTasks": any, "ListQueueTags": any, "CreateQueue": any,
		// The ACL allows StartMessageMoveTask on these queues. The action still fails, because they are not dead-letter
		// queues, but that error counts as allowed.
		"StartMessageMoveTask": "a m w",
	}
	for _, a := range actions {
		if a.name == "ListQueues" || a.name == "DeleteQueue" {
			continue // tested below
		}
		w, ok := want[a.name]
		if !ok {
			w = manages
		}
		if got := may("POST", "/", a.name); got != w {
			t.Errorf("%s is allowed on the queues %q, want %q", a.name, got, w)
		}
	}
	if got := may("GET", peekPath+"/us-east-1/000000000000/NAME", ""); got != reads {
		t.Errorf("peeking is allowed on the queues %q, want %q", got, reads)
	}
	if list := roundTrip("POST", "/", "ListQueues", "") + roundTrip("POST", "/", "ListDeadLetterSourceQueues", "r"); strings.Contains(list, "hidden") || strings.Count(list, "000000000000/a") != 2 {
		t.Errorf("ListQueues and ListDeadLetterSourceQueues returned %s, want both to list queue a and omit the hidden queue", list)
	}
	if got := may("POST", "/", "DeleteQueue"); got != manages {
		t.Errorf("DeleteQueue is allowed on the queues %q, want %q", got, manages)
	}
}

// An edit may replace a key and add permissions between a request's authentication and its authorization.
func TestKeyRevokedDuringARequestGetsNoMessages(t *testing.T) {
	for _, path := range []string{"/", peekPath} {
		e := frontendtest.NewEngine(t)
		broker := e.Client(core.Principal{Broker: true})
		if _, _, err := broker.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		if _, err := broker.Publish(t.Context(), "q", []core.Message{{Body: []byte("confidential")}}, nil); err != nil {
			t.Fatal(err)
		}
		address := listen(t, newTestServer(t, e, signedConfig(), func(h *plugins.Host) {
			h.Track = func(c plugins.Conn) (func(), error) {
				c.Close(plugins.ErrCredentialsRevoked)
				return func() {}, nil
			}
		}))
		call := callJSON()
		call.path, call.target, call.body = path, targetPrefix+"ReceiveMessage", `{"QueueUrl":"q"}`
		response := must[*http.Response](t)(http.DefaultClient.Do(call.signed(t, address)))
		body := string(must[[]byte](t)(io.ReadAll(response.Body)))
		response.Body.Close()
		if response.StatusCode != http.StatusForbidden || strings.Contains(body, "confidential") {
			t.Errorf("POST %s = %d %s, want status 403", path, response.StatusCode, body)
		}
		if left, err := broker.Receive(t.Context(), "q", core.ReceiveOptions{}, nil); len(left) != 1 {
			t.Errorf("after POST %s, another client receives %d messages, %v; want 1", path, len(left), err)
		}
	}
}
