package admin

import (
	"errors"
	"runtime"
	"strings"
	"testing"
)

func TestErrorGetsTheLineOfWhatItMentions(t *testing.T) {
	file := jsonFile(`{"a/b": [
{"name": "x"},
{"name": "x",
 "rules": ["one",
  "two"],
 "settings": {"dead_letter": {
  "queue": 1}}}]}`)
	for message, want := range map[string]string{
		`queue "x"`:             "line 3",
		"rules is wrong":        "line 4",
		"rules[1] is wrong":     "line 5",
		`rule "two"`:            "line 5",
		"dead_letter.queue: no": "line 7",
		`unknown "dead_letter"`: "line 6",
	} {
		if got := file.locate("/a~1b/1", errors.New(message)).Error(); got != want+": "+message {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

// Allocation stands in for time, which depends on the machine.
func TestLocatingAnErrorTakesLinearWork(t *testing.T) {
	const n = 9000
	long := strings.Repeat("k", n)
	for name, value := range map[string]string{
		"deep":     strings.Repeat("[", n) + strings.Repeat("]", n),
		"long key": `{"` + long + `":[` + strings.Repeat("0,", n) + "0]}",
		"strings":  "[" + strings.Repeat(`"",`, n) + "0]",
	} {
		file := jsonFile(`{"queues":` + value + "}")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_ = file.locate("/queues", errors.New(long))
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; used > 500*uint64(len(file)) {
			t.Errorf("%s: allocated %d bytes for a file of %d", name, used, len(file))
		}
	}
}
