package core

import (
	"crypto/sha256"
	"testing"
)

func TestDedupEntryOfOlderVersionSurvivesScopeChange(t *testing.T) {
	const oldEntryBytes = 33
	old, err := decodeDedup(dedupEntry{seq: 9, sentAt: 1, group: 7}.append(nil)[:oldEntryBytes])
	if err != nil {
		t.Fatal(err)
	}
	for oldKey, newScope := range map[string]DedupScope{"\x00id": DedupGroup, "g\x00id": DedupQueue} {
		sum := sha256.Sum256([]byte(oldKey))
		entries := dedupOverlay{dedupKey(sum[:16]): {dedupEntry: old}}
		retry := pendingMessage{at: 2}
		retry.assignLane(&Message{Group: "g", DedupID: "id"}, &QueueConfig{Kind: KindFIFO, DedupScope: newScope})
		if got, _, err := entries.findOriginal(new(dedupIndex), 1, &retry, 2); err != nil || got == nil || got.seq != 9 {
			t.Errorf("looking up a retried send whose original is stored under key %q returned %v, %v; want sequence number 9", oldKey, got, err)
		}
	}
}
