package passwd

import (
	"strings"
	"testing"
)

func TestMisleadingLinesAreReportedAndAdmitNobody(t *testing.T) {
	for _, name := range []string{`"ann"`, "; ann", "//ann", "ann\u200b"} {
		u, err := ParseUsers(strings.NewReader(bcryptLine(t, name, "pw") + "\n" + bcryptLine(t, "O'Brien", "pw")))
		if err != nil {
			t.Fatal(err)
		}
		if len(u.Problems()) != 1 || u.Verify(name, "pw") || !u.Verify("O'Brien", "pw") {
			t.Errorf("%q: got the problems %q, want only this user locked", name, u.Problems())
		}
	}
}
