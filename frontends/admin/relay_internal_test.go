package admin

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlySlowRoutesWaitLongForThePrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 5 * time.Minute
		s, err := New(nil, Options{
			Logger:  slog.New(slog.DiscardHandler),
			Primary: func() (string, bool) { return "http://primary", true },
			DialPrimary: func(context.Context, string, string) (net.Conn, error) {
				standby, primary := net.Pipe()
				go func() {
					defer primary.Close()
					_, _ = http.ReadRequest(bufio.NewReader(primary))
					time.Sleep(delay)
					_, _ = io.WriteString(primary, "HTTP/1.1 204 No Content\r\n\r\n")
				}()
				return standby, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, rt := range s.definitionRoutes() {
			want := http.StatusServiceUnavailable
			if rt.Action == "definitions.import" || rt.Action == "definitions.apply" || rt.Action == "definitions.export" {
				want = http.StatusNoContent
			}
			ctx := context.WithValue(t.Context(), callerKey{}, &caller{remote: new(net.TCPAddr)})
			w := httptest.NewRecorder()
			rt.handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil))
			if w.Code != want {
				t.Errorf("%s returned %d, want %d", rt.Action, w.Code, want)
			}
		}
		time.Sleep(delay)
	})
}
