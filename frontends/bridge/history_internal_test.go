package bridge

import "testing"

func FuzzHistory(f *testing.F) {
	f.Add([]byte("0123456701234567\x01abcd"))
	f.Add([]byte("short"))
	f.Fuzz(func(t *testing.T, input []byte) {
		for _, name := range []string{"a", "a" + olderSuffix} {
			var h retainedHistory
			if err := h.decode(name, input); err == nil && 4*(len(h.recent)+len(h.older)) > len(input) {
				t.Errorf("got %+v from %d bytes", h, len(input))
			}
		}
	})
}
