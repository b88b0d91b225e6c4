package destination

import "testing"

// Two topics must never share the queue of a durable subscription.
func TestGlobalQueueNamesAreUnambiguous(t *testing.T) {
	for filter, want := range map[string]string{
		"a/+": "a.*", "a/*": "a.%252A", "a/%2B": "a.+", "a/%252B": "a.%2525252B",
		"a/#": "a.>", "a/>": "a.%253E", "a/%23": "a.%2523", "a/%2523": "a.%25252523",
		"a/b": "a.b", "a.b": "a%252Eb", "c%23": "c#", "a/#/b": "a.>.b",
	} {
		want = "dsub/~/" + want + "/x%2Fy"
		if got := globalQueue(filter, "x/y"); got != want {
			t.Errorf("globalQueue(%q) = %q, want %q", filter, got, want)
		}
	}
}
