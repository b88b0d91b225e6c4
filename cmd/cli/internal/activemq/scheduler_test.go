package activemq

import (
	"os"
	"strings"
	"testing"
)

func TestDocumentationListsTheSameSchedulerDifferences(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/differences.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## ActiveMQ's scheduler\n")
	_, list, _ := strings.Cut(section, "\n\n- ")
	list, _, _ = strings.Cut(list, "\n\n")
	items := strings.Split(list, "\n- ")
	if len(items) != len(schedulerDifferences) {
		t.Fatalf("the page lists %d differences, and the converter %d", len(items), len(schedulerDifferences))
	}
	for i, d := range schedulerDifferences {
		item := strings.Join(strings.Fields(strings.ReplaceAll(items[i], "`", "")), " ")
		if !strings.EqualFold(item, d.text+".") {
			t.Errorf("the page says %q, and the converter %q", item, d.text)
		}
	}
}
