package cli

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
)

func TestImportWithLostResponseSaysHowToRecover(t *testing.T) {
	b, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	direct := b.Addr("admin")
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: direct})
	proxy.ModifyResponse = func(res *http.Response) error {
		if res.Request.URL.Query().Has("dry_run") {
			return nil
		}
		return io.ErrUnexpectedEOF
	}
	lossy := httptest.NewServer(proxy)
	defer lossy.Close()

	const file = `{"version":1,"users":[{"name":"ann","has_password":true}],"access_keys":["key"]}`
	for _, step := range []struct{ address, command, want string }{
		{lossy.URL, "definitions import - --yes", `user ann\n +access key key\n.*--generate.*--replace`},
		{direct, "definitions import -", "nothing to change"},
		{direct, "user set ann --generate", "generated credential"},
		{direct, "user key add key --replace", "generated credential"},
	} {
		var out strings.Builder
		run(t.Context(), strings.Fields(step.command+" --admin "+step.address), command.Streams{In: strings.NewReader(file), Out: &out, Err: &out}, broker.Standard()...)
		wantMatches(t, out.String(), step.want)
	}
}
