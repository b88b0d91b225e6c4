package message

import (
	"encoding/base64"
	"strings"
	"testing"
)

func TestHandleSignatureCoversTheShard(t *testing.T) {
	key := ReceiptKey{1, 2}
	for shard, version := range []byte{1, 2} {
		want := Receipt{Queue: 7, Shard: uint16(shard)}
		handle := string(key.AppendHandle(nil, want))
		raw, _ := base64.StdEncoding.DecodeString(handle)
		if got, err := key.ParseHandle(handle); err != nil || got != want || raw[0] != version {
			t.Fatalf("got %+v in version %d (error %v), want %+v in version %d", got, raw[0], err, want, version)
		}
		for i := range raw {
			raw[i] ^= 2
			if got, err := key.ParseHandle(base64.StdEncoding.EncodeToString(raw)); err == nil {
				t.Errorf("a handle of shard %d with byte %d changed was accepted as %+v", shard, i, got)
			}
			raw[i] ^= 2
		}
	}
}

// urlSafe converts a handle to the form that earlier builds issued.
func urlSafe(handle string) string {
	return strings.NewReplacer("+", "-", "/", "_", "=", "").Replace(handle)
}

func TestHandlesAreStandardBase64AndOldOnesStayValid(t *testing.T) {
	key := ReceiptKey{1, 2}
	for i := range 1000 {
		want := Receipt{Nonce: uint32(i), Shard: uint16(i % 2)}
		handle := string(key.AppendHandle(nil, want))
		if _, err := base64.StdEncoding.DecodeString(handle); err != nil {
			t.Fatalf("handle %s: %v", handle, err)
		}
		for _, text := range []string{handle, urlSafe(handle)} {
			if got, err := key.ParseHandle(text); err != nil || got != want {
				t.Fatalf("%s parsed as %+v (error %v), want %+v", text, got, err, want)
			}
		}
	}
}
