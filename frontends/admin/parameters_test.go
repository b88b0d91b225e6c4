package admin_test

import "testing"

func TestOptionsWithoutEffectAreRejected(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.create("q.fifo", "")
	for _, c := range []struct{ code, method, path, body string }{
		{"bad_request", "DELETE", "queues/q?if-empty=true", ""},
		{"bad_request", "GET", "queues?limit=1&limit=2", ""},
		{"bad_request", "GET", "queues?prefix=a;b", ""},
		{"bad_request", "GET", "sessions?queue=q", ""},
		{"bad_request", "POST", "queues/q/purge", `{"selector":"a = 1"}`},
		{"invalid_argument", "POST", "queues/q/messages", `{"messages":[{"dedup_id":"d"}]}`},
		{"invalid_argument", "POST", "queues/q.fifo/messages", `{"messages":[{"group":"g","dedup_id":"d","delay":"1s"}]}`},
		{"invalid_argument", "POST", "queues/q/receive", `{"attempt_id":"a"}`},
		{"invalid_argument", "POST", "queues/q/settle", `{"settlements":[{"receipt":"r","action":"delete","delay":"1s"}]}`},
		{"invalid_settings", "PATCH", "queues/q.fifo", `{"delivery_records":"async"}`},
		{"invalid_settings", "PATCH", "queues/q", `{"redelivery":{"multiplier":0.5}}`},
		{"invalid_settings", "PATCH", "queues/q", `{"delay":"1s","unset":["delay"]}`},
	} {
		n.wantError(400, c.code, c.method, "/api/v1/"+c.path, c.body)
	}
}
