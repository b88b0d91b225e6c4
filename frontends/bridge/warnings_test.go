package bridge

import (
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWarningsFollowTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{Link: &Link{Name: "out"}, remote: &Remote{Name: "hub"}, status: status{log: slog.New(slog.DiscardHandler)}}
		l.status.failed = func(string, string) {}
		p := &Plugin{links: []*link{l}}
		expect := func(want string) {
			t.Helper()
			if got, _, _ := strings.Cut(strings.Join(p.Warnings(), ""), ";"); got != want {
				t.Errorf("got the warning %q, want %q", got, want)
			}
		}
		expect("")
		l.status.disconnect(io.EOF)
		expect("bridge link hub/out is disconnected")
		l.status.connect("mqtt://hub", false)
		l.status.block("q", io.EOF)
		expect("bridge link hub/out is blocked")
		l.status.unblock("q")
		l.status.miss(io.EOF)
		expect("bridge link hub/out may have missed messages in the last hour")
		time.Sleep(gapNotice)
		expect("")
	})
}
