package filewatch

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestAFileIsReportedOnlyAfterItsWriterClosesIt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "acl")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	const closeRound = 4
	round := 0
	Run(ctx, slog.Default(), func() []string { return []string{path} }, func(sums map[string]Sum) {
		round++
		if _, reported := sums[path]; reported != (round > closeRound) {
			t.Fatalf("in round %d, the file is reported: %t", round, reported)
		}
		switch round {
		case 1:
			_, err = f.WriteString("queue read *\n")
		case closeRound:
			err = f.Close()
		case closeRound + 1:
			cancel()
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}
