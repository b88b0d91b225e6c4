package filter

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

func TestParsedBytesCoversTheDocument(t *testing.T) {
	for _, item := range []string{`0.5`, `[]`, `{"":0}`, `{"a.b.c.d":"\"{"}`, `{"a\u002eb\u002ec":1}`, `{"a":{"b":[1,"x"],"c":true}}`} {
		body := []byte(`{"a":[` + strings.Repeat(item+",", 10_000) + `0]}`)
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		d := ParseBody(body)
		runtime.GC()
		runtime.ReadMemStats(&after)
		runtime.KeepAlive(d)
		if used, estimate := int(after.HeapAlloc-before.HeapAlloc), ParsedBytes(body); d == nil || estimate < used || used > 15*len(body) {
			t.Errorf("%d bytes of items like %s use %d bytes, and the estimate is %d", len(body), item, used, estimate)
		}
	}
}

func TestLongPathsAreNotCopiedForEachKey(t *testing.T) {
	var keys strings.Builder
	for i := range 5000 {
		fmt.Fprintf(&keys, `"%d":[1],`, i)
	}
	for _, members := range []string{keys.String(), `"$or":[` + strings.Repeat(`{"a":[1]},`, 5000) + `{"a":[1]}],`} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Parse(`{"`+strings.Repeat("k", 100_000)+`":{`+members+`"z":[1]}}`, true)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > 32<<20 {
			t.Errorf("got error %v after allocating %d MiB, want a refusal after at most 32 MiB", err, allocated>>20)
		}
	}
}
