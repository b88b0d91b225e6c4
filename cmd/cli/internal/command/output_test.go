package command

import (
	"strings"
	"testing"
)

func TestWideCellDoesNotWidenOtherRows(t *testing.T) {
	members := strings.Repeat("member,", 4000)
	list := Table{Header: []string{"NAME", "MEMBERS", "RULES"}}
	list.Add("group:g", members, "queue read a")
	for range 100 {
		list.Add("user:u", "-", "queue read b")
	}
	var out strings.Builder
	if err := list.Write(&out); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(out.String(), members+"  queue read a\n") || out.Len() > 2*len(members) {
		t.Errorf("got %d bytes, want the %d of the members once, and short rows", out.Len(), len(members))
	}
}
