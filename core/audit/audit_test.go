package audit

import (
	"log/slog"
	"net"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func newLog() (*Log, *strings.Builder) {
	out := new(strings.Builder)
	return New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelError})), out
}

func address(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 1} }

func TestFloodsAreLimitedAndCounted(t *testing.T) {
	const attempts = 1200
	for name, c := range map[string]struct {
		entry func(n string) Entry
		want  int
	}{
		"identical":      {func(string) Entry { return Entry{Kind: Denied} }, maxRepeats},
		"changing names": {func(n string) Entry { return Entry{Kind: LoginFailed, User: n} }, maxPerSource},
		"one network":    {func(n string) Entry { return Entry{Kind: Denied, Remote: address("2001:db8::" + n)} }, maxRepeats},
		"many networks":  {func(n string) Entry { return Entry{Kind: Denied, Remote: address("2001:db8:" + n + "::")} }, hardLimit},
		"changes":        {func(string) Entry { return Entry{Kind: Changed} }, attempts},
	} {
		synctest.Test(t, func(t *testing.T) {
			log, out := newLog()
			for i := range attempts {
				log.Record(c.entry(strconv.Itoa(i)))
			}
			written, counted := strings.Count(out.String(), "\n"), log.Counts()[Counter{Kind: c.entry("0").Kind}]
			if written != c.want || counted != attempts {
				t.Errorf("%s: wrote %d and counted %d entries, want %d and %d", name, written, counted, c.want, attempts)
			}
			out.Reset()
			time.Sleep(interval)
			log.Record(c.entry("0"))
			if want := "suppressed=" + strconv.Itoa(attempts-c.want); c.want < attempts && !strings.Contains(out.String(), want) {
				t.Errorf("%s: the first entry of the next rate limit interval is %q, want it to contain %s", name, out, want)
			}
		})
	}
}

func TestFloodDoesNotHideOtherClients(t *testing.T) {
	log, out := newLog()
	for i := range 2 * hardLimit {
		log.Record(Entry{Kind: Denied, User: "mallory", Remote: address("192.0.2." + strconv.Itoa(i%50)), Resource: strconv.Itoa(i)})
	}
	log.Record(Entry{Kind: Denied, User: "bob", Remote: address("192.0.2.1")})
	if !strings.Contains(out.String(), "user=bob") {
		t.Error("bob's denied operation was not logged after a different user hit the rate limit")
	}
}

func TestClientCannotForgeOrInflateEntries(t *testing.T) {
	log, out := newLog()
	log.Record(Entry{Kind: LoginFailed, User: "a\naudit=changed" + strings.Repeat("x", 1<<16)})
	if out.Len() > 2*maxFieldBytes || strings.Count(out.String(), "\n") != 1 {
		t.Errorf("got %.600q, want one short line", out)
	}
}
