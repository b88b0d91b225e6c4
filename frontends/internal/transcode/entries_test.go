package transcode_test

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/internal/transcode"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// mapContent encodes pairs of names and values as the content of an OpenWire map message.
func mapContent(pairs ...any) []byte {
	b := openwire.AppendCount(nil, len(pairs)/2)
	for i := 0; i < len(pairs); i += 2 {
		b = openwire.AppendValue(must(openwire.AppendName(b, pairs[i].(string))), pairs[i+1])
	}
	return b
}

func entriesOfMap(content []byte) string {
	return transcode.Entries(&sendOpenWire(openwire.Message{Kind: openwire.TypeMapMessage, Content: content}).Stored)
}

func TestEntriesOfAMapAreReadable(t *testing.T) {
	content := mapContent("item", "tea\n", "id", int64(1<<53+1), "price", float32(1.1), "paid", true,
		"size", openwire.Char('L'), "raw", []byte{1, 255}, "note", nil)
	const want = `"item": "tea\n"
"id": 9007199254740993
"price": 1.1
"paid": true
"size": 'L'
"raw": 0x01ff
"note": null`
	if got := entriesOfMap(content); got != want {
		t.Errorf("from OpenWire: got %s, want %s", got, want)
	}
	section := must(transcode.ToAMQP{}.Body(transcode.Map, content))
	if got := transcode.Entries(&store(must(parseAMQP(section, 0))).Stored); got != want {
		t.Errorf("from AMQP: got %s, want %s", got, want)
	}
	if got := transcode.Entries(&store(core.Message{Body: section}).Stored); got != "" {
		t.Errorf("a body of plain bytes has the entries %s", got)
	}
	if got := entriesOfMap(content[:len(content)-3]); got != "" {
		t.Errorf("a malformed map has the entries %s", got)
	}
}

func TestEntriesAreCutOff(t *testing.T) {
	var pairs []any
	for _, name := range "abcdefghijklmnop" {
		pairs = append(pairs, string(name), strings.Repeat("é", 20_000))
	}
	got := entriesOfMap(mapContent(pairs...))
	if len(got) > 17<<10 || !strings.Contains(got, "…\n\"b\": ") || !strings.HasSuffix(got, "…") || !utf8.ValidString(got) {
		t.Errorf("got %d bytes, want about 16 KiB of text with several entries and an ellipsis", len(got))
	}
}

func FuzzEntries(f *testing.F) {
	f.Add(must(transcode.ToAMQP{}.Body(transcode.Map, mapContent("a", "b", "c", float32(1)))))
	f.Fuzz(func(t *testing.T, payload []byte) {
		if m, err := parseAMQP(payload, 0); err == nil && !utf8.ValidString(transcode.Entries(&store(m).Stored)) {
			t.Error("the entries are not UTF-8")
		}
	})
}
