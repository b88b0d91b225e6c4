package cli

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

func TestExportPrintsTheBrokersLinesWithoutControlCharacters(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"messages":[{"body":"é<\n`+"\x7f\u009b\u202e"+`!"},{"body":"b","newer_field":1}],"examined":2}`)
	}))
	defer api.Close()
	var out bytes.Buffer
	code := run(t.Context(), []string{"queue", "export", "q", "--admin", api.URL}, command.Streams{Out: &out, Err: io.Discard})
	want := `{"body":"é<\n\u007f\u009b\u202e!"}` + "\n" + `{"body":"b","newer_field":1}` + "\n"
	if code != command.ExitOK || out.String() != want {
		t.Errorf("exit code %d, stdout %q; want 0 and %q", code, &out, want)
	}
}
