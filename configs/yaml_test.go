package configs_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestYAMLValuesAreReadAsWritten(t *testing.T) {
	for written, want := range map[string]string{
		"a\tb":                               "a\tb",
		"1\t0":                               "1\t0",
		"\ta \t b\t# a\tcomment":             "a \t b",
		"'a\u00a0b' # c\u200b":               "a\u00a0b",
		"\"a\u200b\"":                        "a\u200b",
		"|-\n        a\u00a0b":               "a\u00a0b",
		"'a\tb'":                             "a\tb",
		`"a\tb\uffff"`:                       "a\tb\uffff",
		"\ufffd # Z\xfcrich":                 "\ufffd",
		"a\n        b":                       "a b",
		"a\t\n        b":                     "a b",
		"a\tb\n        c\td":                 "a\tb c\td",
		"a\tb\n\n        c":                  "a\tb\nc",
		"'a\n        b'":                     "a b",
		"\"a\n        b\"":                   "a b",
		">-\n        a\tb\n        c":        "a\tb c",
		"|- # \xfc\n        a\tb\n        c": "a\tb\nc",
	} {
		for _, end := range []string{"\n", "\r\n", "\r"} {
			text := strings.ReplaceAll("q:\n    tags:\n      t: "+written+"\n      u: v\n", "\n", end)
			for _, s := range []configs.Sources{
				{File: write(t, "broker.yaml", "queues:"+end+"  "+text)},
				{Set: []string{"queues=" + text}},
			} {
				l, err := tryLoad(s)
				if err != nil {
					t.Errorf("%q: %v", text, err)
				} else if tags := l.Config.Queues[0].Tags; tags["t"] != want || tags["u"] != "v" {
					t.Errorf("%q gives %q, want t=%q and u=v", text, tags, want)
				}
			}
		}
	}
}

func TestYAMLErrorsNameTheirLine(t *testing.T) {
	for line, want := range map[string]string{
		"lisen: a":                              "broker.yaml:5:1: unknown key",
		"listen: Z\xfcrich":                     "broker.yaml:5: invalid UTF-8",
		"listen: 'Z\xfcrich'":                   "broker.yaml:5: invalid UTF-8",
		"listen: \"Z\xfcrich\"":                 "broker.yaml:5: invalid UTF-8",
		"queues: {Z\xfcrich: {}}":               "broker.yaml:5: invalid UTF-8",
		"listen: |\n  Z\xfcrich":                "broker.yaml:6: invalid UTF-8",
		"storage:\n\tdir: a":                    "broker.yaml:6: a tab in the indentation",
		"storage:\n  \tdir: a":                  "broker.yaml:6: a tab in the indentation",
		"storage:\n \tdir: a":                   "broker.yaml:6: a tab in the indentation",
		"storage:\n\t  dir: a":                  "broker.yaml:6: a tab in the indentation",
		"storage:\n  dir: a\n\tmax_size: 1GB":   "broker.yaml:7: a tab in the indentation",
		"storage:\n  dir: a\n  \tmax_size: 1GB": "broker.yaml:7: a tab in the indentation",
		"frontends:\n\t- sqs":                   "broker.yaml:6: a tab in the indentation",
		"frontends:\n  \t- sqs":                 "broker.yaml:6: a tab in the indentation",
		"\tlisten: a":                           "broker.yaml:5: a tab in the indentation",
		"listen:\u00a0a":                        "broker.yaml:5: a no-break space (U+00A0)",
		"listen: a\u00a0# b":                    "broker.yaml:5: a no-break space (U+00A0)",
		"storage:\n\u00a0\u00a0dir: a":          "broker.yaml:6: a no-break space (U+00A0)",
		"queues: {a\u200b: {}}":                 "broker.yaml:5: a zero-width space (U+200B)",
		"listen: \"a\tb\"":                      "broker.yaml:5: a tab in double quotes",
	} {
		for _, end := range []string{"\n", "\r\n"} {
			text := strings.ReplaceAll("# one\n# Z\xfcrich\n# three\ndev: true\n"+line+"\n", "\n", end)
			wantLoadError(t, configs.Sources{File: write(t, "broker.yaml", text)}, want)
		}
	}
}
