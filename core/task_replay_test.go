package core_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
)

// export returns the bodies of an export, and how many entries it has examined. It calls between after each page.
func (n historyNode) export(f inspect.Filter, between func()) (bodies []string, examined int) {
	n.t.Helper()
	var pos core.ExportPos
	for more := true; more; between() {
		page, next, err := n.operator().ExportHistory(n.t.Context(), "q", f, pos, 70)
		n.ok(err)
		for _, m := range page.Messages {
			bodies = append(bodies, string(m.Body))
		}
		examined += page.Examined
		pos = next
		more = page.More
	}
	return bodies, examined
}

func TestExportOfAHistoryIsInTheOrderOfSending(t *testing.T) {
	smallWindow := func(o *core.Options) { core.SetReplayWindow(o, 100) }
	withHistory(t, settings.QueueConfig{}, smallWindow, func(n historyNode) {
		var sent []string
		var held []core.Delivery
		for i := range 1000 {
			sent = append(sent, fmt.Sprint(i))
			if i < 60 { // a page ends at its limit of bytes
				sent[i] += strings.Repeat(" ", 100<<10)
			}
		}
		n.send(sent...)
		for len(held) < len(sent) {
			held = append(held, n.receive("q", 100)...)
		}
		rand.New(rand.NewPCG(1, 2)).Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
		for some := range slices.Chunk(held, 5) {
			n.settle("q", core.Settlement{}, some...)
		}

		if got, examined := n.export(inspect.Filter{}, func() {}); !slices.Equal(got, sent) || examined != len(sent) {
			n.t.Errorf("the export has examined %d entries, and its %d bodies are not those that were sent", examined, len(got))
		}
		if got, _ := n.export(inspect.Filter{Text: "99"}, func() {}); len(got) != 19 || got[0] != "99" || got[18] != "999" {
			n.t.Errorf("the export with a filter has %q", got)
		}
		got, _ := n.export(inspect.Filter{}, func() {
			n.finish("later")
			n.crash()
		})
		if !slices.Equal(got, sent) {
			n.t.Errorf("with restarts, the %d bodies of the export are not those that were sent", len(got))
		}
	})
}

func TestReorderedGroups(t *testing.T) {
	fifo := settings.QueueConfig{Kind: settings.KindFIFO, ContentDedup: true}
	withHistory(t, fifo, nil, func(n historyNode) {
		send := func(queue, body string, groups ...string) {
			for _, group := range groups {
				_, err := n.client.Publish(n.t.Context(), queue, []core.Message{{Body: []byte(body + group), Group: group}}, nil)
				n.ok(err)
			}
		}
		want := func(o core.MoveOptions, groups ...string) {
			n.t.Helper()
			o.Source = "q"
			o.History = true
			o.Filter.From = 1
			got, err := n.operator().ReorderedGroups(n.t.Context(), o, 10)
			if err != nil || !slices.Equal(got, groups) {
				n.t.Errorf("%+v reorders %q with error %v, want %q", o, got, err, groups)
			}
		}
		send("q", "placed ", "idle", "held", "waiting")
		n.consume("q")
		want(core.MoveOptions{})

		send("q", "cancelled ", "held")
		n.receive("q", 1)
		send("q", "cancelled ", "waiting", "new")
		want(core.MoveOptions{}, "held", "waiting")
		want(core.MoveOptions{Limit: 1})
		want(core.MoveOptions{Limit: 2}, "held")
		want(core.MoveOptions{Filter: inspect.Filter{Group: "idle"}})
		n.crash()
		want(core.MoveOptions{}, "held", "waiting")

		fifo.Delay = time.Minute
		n.declare("delayed", fifo)
		want(core.MoveOptions{Destination: "delayed"})
		send("delayed", "cancelled ", "idle")
		want(core.MoveOptions{Destination: "delayed"}, "idle")

		n.declare("standard", settings.QueueConfig{})
		send("standard", "cancelled ", "idle")
		want(core.MoveOptions{Destination: "standard"})
	})
}

func TestManyExportsOfLargeHistoriesAllEnd(t *testing.T) {
	const entries, exports, maxRounds = 9000, 9, 30 // sorting these entries takes more than one page
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		for range entries / 100 {
			n.publish(slices.Repeat([]core.Message{{Body: []byte("x")}}, 100)...)
		}
		n.consume("q")
		var pos [exports]core.ExportPos
		var exported [exports]int
		step := func(i int) {
			page, next, err := n.operator().ExportHistory(n.t.Context(), "q", inspect.Filter{From: int64(i + 1)}, pos[i], 1000)
			n.ok(err)
			pos[i] = next
			exported[i] += len(page.Messages)
		}
		for i := range exports { // these are abandoned
			_, _, err := n.operator().ExportHistory(n.t.Context(), "q", inspect.Filter{From: int64(100 + i)}, core.ExportPos{}, 1)
			n.ok(err)
		}
		time.Sleep(time.Minute)
		for round := 0; slices.Min(exported[:]) < entries; round++ {
			if round == maxRounds {
				n.t.Fatalf("after %d pages each, the exports have %v entries", round, exported)
			}
			for i := range exports {
				if exported[i] < entries {
					step(i)
				}
			}
		}
	})
}
