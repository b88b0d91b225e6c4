package admin_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestDeadLetteringWithoutADeadLetterQueueKeepsTheMessage(t *testing.T) {
	n := start(t)
	n.create("orders", "")
	n.want(http.StatusOK, "POST", queuePath("orders", "messages"), `{"messages":[{"body":"dead"},{"body":"retried"}]}`, nil)
	receive := func(queue string) []adminapi.Message {
		var got adminapi.MessageList
		n.want(http.StatusOK, "POST", queuePath(queue, "receive"), `{"max":10,"wait":"10s"}`, &got)
		return got.Messages
	}
	got := receive("orders")
	n.want(http.StatusOK, "POST", queuePath("orders", "settle"), fmt.Sprintf(
		`{"settlements":[{"receipt":%q,"action":"dead_letter"},{"receipt":%q,"action":"reject"}]}`,
		got[0].Receipt, got[1].Receipt), nil)
	for i, queue := range []string{"ActiveMQ.DLQ", "orders"} {
		if kept := receive(queue); len(kept) != 1 || kept[0].ID != got[i].ID {
			t.Errorf("%s has %+v, want only message %s", queue, kept, got[i].ID)
		}
	}
}
