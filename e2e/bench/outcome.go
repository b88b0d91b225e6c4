package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// metric is a quantity that the "compare" command reports. The value is its label, including the unit.
type metric string

const (
	metricRate        metric = "Messages/s"
	metricCPU         metric = "CPU per message (µs)"
	metricSendP50     metric = "Send p50 (ms)"
	metricSendP99     metric = "Send p99 (ms)"
	metricP50         metric = "End-to-end p50 (ms)"
	metricP99         metric = "End-to-end p99 (ms)"
	metricP999        metric = "End-to-end p99.9 (ms)"
	metricIdle        metric = "KiB per connection"
	metricWrites      metric = "Bytes written per body byte"
	metricRSS         metric = "Final RSS (MB)"
	metricRSSBefore   metric = "RSS after 64 KiB bodies (MB)"
	metricBacklogRate metric = "Backlog growth (MB/s)"
	metricBesideRate  metric = "Durable producer's messages/s"
)

// measurement holds the results of one run.
type measurement struct {
	*result
	before, beside *result // The results of the "before" and "beside" command lines, or nil.
	version        string
	warmup         *warmup // Nil unless a JVM was warmed up before this run.
	early          bool    // The server confirmed a stored message sooner than its device can write.
}

// values returns every metric that the run measured.
func (m measurement) values() map[metric]float64 {
	v := map[metric]float64{
		metricRate: m.PerSecond, metricCPU: m.Cost.ServerCPU, metricWrites: m.Cost.WriteAmplification,
		metricIdle: float64(m.Idle.PerConnection) / (1 << 10), metricRSS: float64(m.ServerMemory.RSS) / 1e6,
	}
	for _, l := range m.Latency {
		switch l.Step {
		case "send":
			v[metricSendP50] = l.P50
			v[metricSendP99] = l.P99
		case "end-to-end":
			v[metricP50] = l.P50
			v[metricP99] = l.P99
			v[metricP999] = l.P999
		}
	}
	if m.Options.unacknowledged {
		delete(v, metricSendP50)
		delete(v, metricSendP99)
	}
	if m.before != nil {
		v[metricRSSBefore] = float64(m.before.ServerMemory.RSS) / 1e6
	}
	if m.beside != nil {
		v[metricBesideRate] = m.beside.PerSecond
		v[metricBacklogRate] = m.beside.PerSecond * float64(m.beside.Options.Size) / 1e6
	}
	return v
}

// confirmedWithin reports whether any send was acknowledged in less than the given time.
func (r *result) confirmedWithin(limit time.Duration) bool {
	const rounding = 0.99 // The histogram rounds down.
	return slices.ContainsFunc(r.Latency, func(l percentiles) bool {
		return l.Step == "send" && l.Min < rounding*1e3*limit.Seconds()
	})
}

// outcome holds all runs of one workload. It is also the schema of the saved results.
type outcome struct {
	Name    string   `json:"name"`
	Title   string   `json:"title"`
	Section string   `json:"section"`
	Machine string   `json:"machine"`
	Date    string   `json:"date,omitempty"`
	Runs    int      `json:"runs"`
	Seconds float64  `json:"seconds"`
	Metrics []metric `json:"metrics"`
	Entries []entry  `json:"entries"` // The first entry is the one that the others are compared with.

	// These fields place the outcome in the documentation. They are not saved, but copied from the workload.
	headline, onlyLeaseMQWaits bool
}

// entry holds one contender's runs of a workload.
type entry struct {
	Name       string               `json:"name"`
	Version    string               `json:"version"`
	Durability string               `json:"durability,omitempty"`
	Failed     bool                 `json:"failed,omitempty"` // A run failed, so there are no samples.
	Early      bool                 `json:"early,omitempty"`  // See measurement.early.
	Samples    map[metric][]float64 `json:"samples"`          // One value per run.
	Warmup     *warmup              `json:"warmup,omitempty"`
}

// mark returns the suffix for a result that the server reached by confirming messages early.
func (e entry) mark() string {
	if e.Early {
		return " (confirms before the write)"
	}
	return ""
}

func (e entry) median(m metric) float64 { return median(e.Samples[m]) }

func median(values []float64) float64 {
	s := slices.Sorted(slices.Values(values))
	if len(s) == 0 {
		return 0
	}
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// advantage returns how many times better the first entry is than other, by the workload's main metric.
func (o outcome) advantage(other entry) float64 {
	m := o.Metrics[0]
	if m == metricRate {
		return o.Entries[0].median(m) / other.median(m)
	}
	return other.median(m) / o.Entries[0].median(m)
}

// others returns the entries after the first, from best to worst. Those that failed come last.
func (o outcome) others() []entry {
	rank := func(e entry) float64 {
		switch m := o.Metrics[0]; {
		case e.Failed:
			return math.Inf(1)
		case m == metricRate:
			return -e.median(m)
		default:
			return e.median(m)
		}
	}
	return slices.SortedStableFunc(slices.Values(o.Entries[1:]), func(a, b entry) int {
		return cmp.Compare(rank(a), rank(b))
	})
}

func today() string { return time.Now().UTC().Format(time.DateOnly) }

func describeMachine() string {
	return fmt.Sprintf("%s/%s with %d cores", runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
}

// formatNumber rounds to three significant digits and adds thousands separators. It returns "-" for a missing value.
func formatNumber(v float64) string {
	if !(v > 0) || math.IsInf(v, 0) {
		return "-"
	}
	v, _ = strconv.ParseFloat(strconv.FormatFloat(v, 'e', 2, 64), 64)
	if v < 1000 {
		return strconv.FormatFloat(v, 'f', max(0, 2-int(math.Floor(math.Log10(max(v, 1))))), 64)
	}
	return formatCount(int(v))
}

// formatCount adds thousands separators.
func formatCount(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// printOutcomes prints each median, and the first contender's median divided by each of the others. If a
// workload ran both beside a durable producer and alone, it also prints the ratio of those two rates.
func printOutcomes(out io.Writer, outcomes []outcome) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "WORKLOAD\tMETRIC\tA\tMEDIAN\tB\tMEDIAN\tA/B")
	for _, o := range outcomes {
		a := o.Entries[0]
		others := o.Entries[1:]
		if len(others) == 0 {
			others = []entry{{Name: "-"}}
		}
		base, beside := strings.CutSuffix(o.Name, besideSuffix)
		alone := slices.IndexFunc(outcomes, func(other outcome) bool { return other.Name == base })
		for i, b := range others {
			row := func(m metric, x, y float64) {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
					o.Name, m, a.Name+a.mark(), formatNumber(x), b.Name+b.mark(), formatNumber(y), formatNumber(x/y))
			}
			for _, m := range o.Metrics {
				row(m, a.median(m), b.median(m))
			}
			if beside && alone >= 0 {
				share := func(i int) float64 {
					return o.Entries[i].median(metricRate) / outcomes[alone].Entries[i].median(metricRate)
				}
				row("Rate beside / rate alone", share(0), share(i+1))
			}
		}
	}
}
