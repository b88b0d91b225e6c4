package push

import "testing"

func TestPendingRequestsLimitsPendingRequests(t *testing.T) {
	for name, c := range map[string]struct{ requests, size int }{
		"count": {maxPendingRequests, 0},
		"size":  {3, maxPendingBytes / 2},
	} {
		var b PendingRequests
		for i := range c.requests {
			if !b.HasCapacity() {
				t.Fatalf("%s: no capacity after %d requests", name, i)
			}
			b.Begin(c.size)
		}
		if b.HasCapacity() || b.Idle() {
			t.Errorf("%s: a full backlog has capacity or is idle", name)
		}
		b.End(c.size)
		if !b.HasCapacity() {
			t.Errorf("%s: no capacity after a request has ended", name)
		}
	}
}

// A response may have missed the write that was in progress, so only the write after that is sure to have sent it.
func TestPendingRequestsCountsResponsesUntilTheyAreSent(t *testing.T) {
	var b PendingRequests
	b.Responded(MaxResponseBytes)
	b.flushed(MaxResponseBytes)
	if b.HasCapacity() {
		t.Error("responses that may still be buffered do not count")
	}
	b.flushed(MaxResponseBytes)
	if !b.HasCapacity() {
		t.Error("buffered messages count as responses")
	}
	b.Responded(MaxResponseBytes)
	b.flushed(0)
	if !b.HasCapacity() {
		t.Error("responses count although the write buffer is empty")
	}
}
