package node_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestMaxMessageSizeAppliesToTheAPIAndToEachBatchEntry(t *testing.T) {
	n := run(t, broker.Set("max_message_size", "2KiB"), broker.Set("auto_create", "messages"))
	body := strings.Repeat("x", 2048)
	out, err := sqsClient(n).SendMessageBatch(t.Context(), &sqs.SendMessageBatchInput{
		QueueUrl: new("q"),
		Entries:  []types.SendMessageBatchRequestEntry{{Id: new("fits"), MessageBody: &body}, {Id: new("large"), MessageBody: new(body + "x")}},
	})
	noError(t, err)
	if len(out.Successful) != 1 || *out.Successful[0].Id != "fits" {
		t.Errorf("the batch returned %+v, want only the first entry to succeed", out)
	}
	for text, want := range map[string]bool{body: true, body + "x": false} {
		code, response := callAdmin(t, n, "POST", "/api/v1/queues/q/messages", fmt.Sprintf(`{"messages":[{"body":%q}]}`, text))
		if (code < 300) != want {
			t.Errorf("publishing %d bytes returned %d %s, want success = %v", len(text), code, response, want)
		}
	}
}

func TestSettingsThatCannotTakeEffectAreRefused(t *testing.T) {
	n := run(t, broker.Set("max_message_size", "2KiB"), broker.Set("queues", "{q: {}}"))
	wantError(t, reloadPolicies(t, n, "[{match: q, max_message_size: 3KiB}]"), "raise the top-level max_message_size")
	wantError(t, reloadPolicies(t, n, "[{match: q, apply_to: [durable], overflow: close}]"), "only to non-durable")
	for request, want := range map[string]string{`{"max_message_size":2049}`: "node's limit", `{"overflow":"close"}`: "drop-oldest"} {
		code, response := callAdmin(t, n, "PATCH", "/api/v1/queues/q", request)
		if code != http.StatusBadRequest || !strings.Contains(response, want) {
			t.Errorf("PATCH %s returned %d %s, want 400 with %q", request, code, response, want)
		}
	}
	_, err := broker.Run(t.Context(), broker.Set("max_message_size", "8MiB"), broker.Set("node.memory_limit", "128MiB"))
	wantError(t, err, "raise node.memory_limit")
}

func TestLargeMessagesNeedResources(t *testing.T) {
	for key, want := range map[string]string{"node.memory_limit": "6400MiB", "cluster.log_size": "400MiB"} {
		_, err := broker.Run(t.Context(), broker.Set("max_message_size", "100MiB"), broker.Set(key, "399MiB"))
		wantError(t, err, "100MiB needs a "+key+" of at least "+want)
	}
	run(t, broker.Set("max_message_size", "100MiB"), broker.Set("node.memory_limit", "6400MiB"))
}

func TestPoliciesLimitMQTTSessionsByName(t *testing.T) {
	n := run(t, broker.WithFrontends("mqtt"), broker.Set("policies",
		`[{match: "mqtt/#", overflow: close}, {match: "mqtt/#", max_messages: 7, overflow: drop-oldest}]`))
	defer mqttAs(t, n, "ann", "dev", "\x00").exchange(mqttSubscribeQoS1, mqttGrantedQoS1).Close()
	wantSetting(t, n, "mqtt/dev", "max_messages", "7 policy mqtt/#")
	wantSetting(t, n, "mqtt/dev", "overflow", "drop-oldest policy mqtt/#")
	wantSetting(t, n, "mqtt/~qos0/1", "overflow", "close policy mqtt/#")
}

func TestSubscriberGetsTheBufferThatItAsksForUpToTheLimit(t *testing.T) {
	n := run(t, broker.WithFrontends("stomp"), broker.Set("policies", "[{match: t, max_messages: 500000}]"))
	defer stompAs(t, n, "ann", "").exchange("SUBSCRIBE\nid:1\ndestination:/topic/t\nx-max-length:200000\nreceipt:r\n\n\x00", "RECEIPT").Close()
	queue := getAdmin[adminapi.ConnectionList](t, n, "connections").Connections[0].Consumers[0].Queue
	wantSetting(t, n, queue, "max_messages", "200000 explicit")
	for policies, want := range map[string]string{
		"[{match: t, max_messages: 500000}]":     "200000 explicit",
		"[{match: t, max_messages: 150000}]":     "150000 policy t",
		"[{match: t, retention: 1h}]":            "100000 explicit",
		"[{match: other, max_messages: 500000}]": "100000 explicit",
		"[]":                                     "100000 explicit",
	} {
		noError(t, reloadPolicies(t, n, policies))
		wantSetting(t, n, queue, "max_messages", want)
	}
}
