package errtest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestEveryCoreErrorIsClassified(t *testing.T) {
	exempt := []string{
		// Wrapped in a classified error, or converted by the caller.
		"ErrRate", "ErrNotBridge", "ErrInvalidCarried", "ErrInvalidPath", "ErrEncoding", "ErrSyntax", "ErrTopic",
		"ErrFilter", "ErrInUse", "ErrClaimed", "ErrNoClaim",
		"ErrSpaceShare", "ErrMemoryShare", // these wrap ErrQuota
		// Reasons for the end of a connection.
		"ErrClientLeft", "ErrExhausted",
		"ErrInterceptorPanic",             // an internal error, which the core logs
		"ErrClocksDisagree",               // only the REST API resets the clock
		"ErrInjected",                     // always together with a classified error
		"ErrNoControls", "ErrNotInMemory", // only the routes for tests get these
		// Only the REST API and the code that schedules repeats get these.
		"ErrNoHistory", "ErrNoSchedule", "ErrUpgradePending",
	}
	classified, err := os.ReadFile("errtest.go")
	if err != nil {
		t.Fatal(err)
	}
	known := append(regexp.MustCompile(`Err\w+`).FindAllString(string(classified), -1), exempt...)
	declaration := regexp.MustCompile(`(?m)^(?:var |\t)(Err[A-Z]\w*) +(?:error +)?= `)
	found := 0
	err = filepath.WalkDir("../../../core", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, m := range declaration.FindAllStringSubmatch(string(source), -1) {
			found++
			if !slices.Contains(known, m[1]) {
				t.Errorf("%s declares %s; add it to a list in errtest.go", path, m[1])
			}
		}
		return err
	})
	if err != nil || found < len(Requests()) {
		t.Fatalf("found %d errors in the core, want at least %d: %v", found, len(Requests()), err)
	}
}
