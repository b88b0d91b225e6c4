package postgres

import (
	"fmt"
	"strings"
	"testing"
)

func TestAddressOmitsThePassword(t *testing.T) {
	for url, want := range map[string]string{
		"postgres://u:secret@a:1,b:2/db":            "a:1,b:2/db",
		"host=::1 port=1 dbname=db password=secret": "[::1]:1/db",
		"postgres://u:1/secret@a/db":                "",
		"postgres://u@a/db&password=secret":         "",
		"postgres://a/db?user=u?password=secret":    "",
		"postgres://u:secret%zz@a/db":               "",
		"postgres://a/db?password=secret&sslmode=x": "",
	} {
		got, err := Driver{}.Address(url)
		if got != want || (err != nil) != (want == "") || strings.Contains(fmt.Sprint(err), "secret") {
			t.Errorf("Address(%q) = %q, %v, want %q", url, got, err, want)
		}
	}
}
