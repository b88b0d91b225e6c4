package destination

import (
	"strings"
	"testing"
)

// Two topics must never share the queue of a durable subscription.
func TestGlobalQueueNamesAreUnambiguous(t *testing.T) {
	for filter, want := range map[string]string{
		"a/+": "a.*", "a/*": "a.%252A", "a/%2B": "a.+", "a/%252B": "a.%252B",
		"a/#": "a.>", "a/>": "a.%253E", "a/%23": "a.#", "a/%2523": "a.%2523",
		"a/b": "a.b", "a.b": "a%252Eb", "c%23": "c#", "a/#/b": "a.>.b",
	} {
		want = "dsub/~/" + want + "/x%2Fy"
		if got := globalQueue("", filter, "x/y"); got != want {
			t.Errorf("globalQueue(%q) = %q, want %q", filter, got, want)
		}
	}
}

func TestUsersNeverShareADurableQueue(t *testing.T) {
	long := strings.Repeat("x", 100)
	names := []string{"a", "b", "a/b", "a%2Fb", "~", "%7E", "~/a", "a/~", long, long + "x", strings.TrimSuffix(userScope(long), "/")}
	seen := map[string]bool{}
	for _, user := range append(names, "") {
		for _, id := range names {
			c := &Conn{clientKey: userScope(user) + escapeName(id)}
			for _, name := range names {
				for _, queue := range []string{c.DurableQueue(name), globalQueue(user, id, name)} {
					if seen[queue] {
						t.Fatalf("user %q reaches the queue %q a second time, with %q and %q", user, queue, id, name)
					}
					seen[queue] = true
				}
			}
		}
	}
}
