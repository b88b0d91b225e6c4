package printable_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/leasemq/broker/internal/printable"
)

func TestShellReadsTheWordsOfACommandUnchanged(t *testing.T) {
	sh, err := exec.LookPath("sh")
	if err != nil {
		t.Skip("there is no shell")
	}
	for _, word := range []string{
		"", "a b", "it's", `"$HOME"`, "a\nb", "é", "*", "!", `\`, "~", "jobs$(echo${IFS}x)", "`echo x`", "';echo x;'",
	} {
		for _, line := range []string{printable.Command("printf", "%s|", word), printable.Hint("printf", "%s|", word)} {
			out, err := exec.Command(sh, "-c", line).Output()
			if err != nil || string(out) != word+"|" {
				t.Errorf("%s printed %q with error %v, want %q", line, out, err, word+"|")
			}
		}
	}
}

func TestHintIsQuotedOnlyAsNeeded(t *testing.T) {
	for words, want := range map[string]string{
		"broker --data=/tmp/a.b":         "'broker --data=/tmp/a.b'",
		"broker queue show -- orders":    "'broker queue show orders'",
		"broker queue show -- --yes":     "'broker queue show -- --yes'",
		"broker queue show -- --":        "'broker queue show -- --'",
		"broker queue move -- a -b":      "'broker queue move -- a -b'",
		"broker queue show -- jobs$(id)": "broker queue show 'jobs$(id)'",
	} {
		if got := printable.Hint(strings.Fields(words)...); got != want {
			t.Errorf("Hint(%s) = %s, want %s", words, got, want)
		}
	}
}
