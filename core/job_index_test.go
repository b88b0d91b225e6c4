package core

import "testing"

func FuzzDecodeJobEntry(f *testing.F) {
	seed := (&jobEntry{id: "ID:1", holder: delayedPublishQueue, topic: "t", user: "ann", ref: Ref{QID: 1, Seq: 2}}).put()
	f.Add(string(seed.Key), seed.Value)
	f.Fuzz(func(t *testing.T, name string, value []byte) {
		j, err := decodeJobEntry(name, value)
		if err != nil {
			return
		}
		edit := j.put()
		if again, err := decodeJobEntry(string(edit.Key), edit.Value); again != j || err != nil {
			t.Errorf("%+v was encoded and decoded as %+v, %v", j, again, err)
		}
	})
}
