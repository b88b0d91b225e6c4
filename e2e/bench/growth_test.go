package main

import (
	"bytes"
	"context"
	"io"
	"runtime"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/internal/wait"
)

func requireLinux(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("requires /proc and seccomp")
	}
}

func TestGrowthMeasuresTwoSizes(t *testing.T) {
	requireLinux(t)
	var out bytes.Buffer
	if code := run(t.Context(), []string{"growth", "--broker", testBroker, "--rows", "fifo", "--scale", "0.0001"}, &out, &out); code != exitOK {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	wantText(t, out.String(), "| 3 and 300 |", "| Met |")
}

func TestGrowthKillsABrokerAboveTheLimit(t *testing.T) {
	tier.Integration(t)
	requireLinux(t)
	row := growthRow{measure: func(t *trial, ctx context.Context) (_ float64, err error) {
		for err == nil && wait.Sleep(ctx, 10*time.Millisecond) == nil {
			_, err = t.broker.cpu()
		}
		return 0, err
	}}
	g := &growth{broker: testBroker, maxRSS: 1 << 20}
	table, _ := growthTable(g.run(t.Context(), []growthRow{row}, io.Discard))
	wantText(t, table, "Killed: exceeded the memory limit")
}

func TestGrowthVerdicts(t *testing.T) {
	doubles := growthRow{met: func(first, second float64) bool { return second >= 2*first }}
	refused := inBatches(t.Context(), 1000, 10, func(_, _, _ int) error { return refusalf("full") })
	for _, c := range []struct {
		first, second trial
		want          string
		missed        bool
	}{
		{trial{figure: 10}, trial{figure: 20}, "Met", false},
		{trial{figure: 10}, trial{figure: 19}, "Missed", true},
		{trial{}, trial{err: refused}, "Refused: at 0 of 1,000: full", true},
		{trial{err: io.EOF}, trial{figure: 20}, "Failed: EOF", true},
	} {
		c.first.growth, c.second.growth = &growth{}, &growth{}
		table, err := growthTable([]growthResult{{doubles, [2]trial{c.first, c.second}}})
		wantText(t, table, "| "+c.want+" |")
		if (err != nil) != c.missed {
			t.Errorf("%s: got error %v", c.want, err)
		}
	}
}
