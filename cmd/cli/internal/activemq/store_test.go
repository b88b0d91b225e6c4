package activemq

import (
	"strings"
	"testing"
)

func TestJournalWithoutSyncsStillSurvivesAKill(t *testing.T) {
	for _, attribute := range []string{`enableJournalDiskSyncs="false"`, `journalDiskSyncStrategy="never"`} {
		result, err := convert(t, Options{}, "activemq.xml",
			"<broker><persistenceAdapter><kahaDB "+attribute+"/></persistenceAdapter></broker>")
		if err != nil {
			t.Fatal(err)
		}
		if config := result.Files[ConfigFile]; !strings.Contains(config, "sync: interval") {
			t.Errorf("%s: want sync: interval in\n%s", attribute, config)
		}
	}
}
