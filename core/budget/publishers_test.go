package budget

import (
	"strconv"
	"testing"
)

func TestPublisherUsageFindsALateFloodAmongManyUsers(t *testing.T) {
	var b PublisherUsage
	for i := range 1000 {
		b.Add(strconv.Itoa(i), 10)
	}
	for i := range 1000 {
		b.Add("ann", 1)
		b.Add("ann", 1)
		b.Add(strconv.Itoa(i), 1)
	}
	b.Resize(13_000 / 2)
	if user, size := b.Largest(); user != "ann" || size < 900 || size > 1000 {
		t.Errorf("the largest part is %d of %q, want nearly 1000 of ann", size, user)
	}
	if len(b.parts) > maxTrackedUsers || b.Of("999") > 6 {
		t.Errorf("got %d parts, and %d for a user who holds at most 6", len(b.parts), b.Of("999"))
	}
}
