package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"
)

// maxSeries limits how often a workload's runs are repeated while it is below --min-ratio. Among a hundred workloads, a
// few would otherwise always fail by chance.
const maxSeries = 3

// baseline returns the entry of the binary in --baseline.
func (o outcome) baseline() entry { return o.Entries[len(o.Entries)-1] }

// below reports whether the current binary reaches less than the given share of the baseline's main result. It is false if
// one of them has failed.
func (o outcome) below(ratio float64) bool {
	return !o.Entries[0].Failed && !o.baseline().Failed && o.advantage(o.baseline()) < ratio
}

// addTailLatency adds the metrics that printRatios needs to the workloads that measure a rate.
func addTailLatency(list []workload) {
	for i, w := range list {
		if w.metrics[0] == metricRate {
			list[i].metrics = slices.Concat(w.metrics, []metric{metricSendP99, metricP99})
		}
	}
}

// printRatios prints how the current binary compares with the baseline in each workload, and the geometric means.
func printRatios(out io.Writer, outcomes []outcome) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "\nCURRENT / BASELINE\tRUNS\tRESULT (HIGHER IS BETTER)\tSEND P99 (LOWER IS BETTER)\tEND-TO-END P99")
	var results, sends, deliveries ratios
	for _, o := range outcomes {
		ratio := func(m metric) float64 { return o.Entries[0].median(m) / o.baseline().median(m) }
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\n", o.Name, o.Runs,
			results.add(o.advantage(o.baseline())), sends.add(ratio(metricSendP99)), deliveries.add(ratio(metricP99)))
	}
	fmt.Fprintf(w, "Geometric mean\t\t%s\t%s\t%s\n", results.mean(), sends.mean(), deliveries.mean())
}

// ratios is a column of printRatios.
type ratios struct{ count, logSum float64 }

// add includes a ratio in the mean, unless it is missing, and returns its text.
func (r *ratios) add(ratio float64) string {
	if !(ratio > 0) || math.IsInf(ratio, 0) {
		return "-"
	}
	r.count++
	r.logSum += math.Log(ratio)
	return fmt.Sprintf("%.3f", ratio)
}

func (r *ratios) mean() string {
	if r.count == 0 {
		return "-"
	}
	return fmt.Sprintf("%.3f", math.Exp(r.logSum/r.count))
}

// checkRatios returns an error for each workload that is below the given ratio.
func checkRatios(outcomes []outcome, minRatio float64) (err error) {
	for _, o := range outcomes {
		if o.below(minRatio) {
			err = errors.Join(err, fmt.Errorf("%s reaches %.3f of the baseline, less than %g",
				o.Name, o.advantage(o.baseline()), minRatio))
		}
	}
	return err
}
