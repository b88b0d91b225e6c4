package command

import (
	"maps"
	"testing"
)

func TestCommasInPairs(t *testing.T) {
	for argument, want := range map[string]map[string]string{
		"team=a,env=b":          {"team": "a", "env": "b"},
		"list=a,b, c":           {"list": "a,b, c"},
		"subject=CN=ann,O=b":    {"subject": "CN=ann,O=b"},
		`json={"a":"b,c=d"}`:    {"json": `{"a":"b,c=d"}`},
		"url=http://h/?a=1,b=2": {"url": "http://h/?a=1,b=2"},
		`accept=text/html\,q=1`: {"accept": "text/html,q=1"},
		"team=a, env=b":         nil,
		"team=a,b,env=c":        nil,
		"=a":                    nil,
		" =a":                   nil,
	} {
		got, err := ParsePairs("--tags", []string{argument})
		if !maps.Equal(got, want) || (err != nil) != (want == nil) {
			t.Errorf("%s: got %v and the error %v, want %v", argument, got, err, want)
		}
	}
}
