package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Files that --update writes, relative to the root of the repository.
const (
	performancePage = "docs/reference/performance.md"
	resultsFile     = "docs/performance.json"
	chartFile       = "docs/images/comparison.svg"
	readmeFile      = "README.md"
)

// sectionBrokers is the section that compares LeaseMQ with other brokers.
const sectionBrokers = "brokers"

// updateDocumentation saves outcomes and regenerates the chart and the tables from the saved results. An outcome replaces
// all earlier results of its workload, so that no ratio mixes different measurements. Rows follow the order of the known
// workloads, and results of unknown ones are dropped.
func updateDocumentation(root string, known []workload, outcomes []outcome) error {
	var all []outcome
	text, err := os.ReadFile(filepath.Join(root, resultsFile))
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %w", resultsFile, err)
	}
	all = slices.Concat(outcomes, all)
	sections := map[string][]outcome{}
	lines := []string{}
	for _, w := range known {
		i := slices.IndexFunc(all, func(o outcome) bool { return o.Section == w.section && o.Name == w.name })
		if i < 0 {
			continue
		}
		o := all[i]
		o.headline = w.headline
		o.onlyLeaseMQWaits = w.onlyLeaseMQWaits()
		line, err := json.Marshal(o)
		if err != nil {
			return err
		}
		sections[o.Section] = append(sections[o.Section], o)
		lines = append(lines, string(line))
	}
	array := "[\n" + strings.Join(lines, ",\n") + "\n]\n"
	errs := []error{os.WriteFile(filepath.Join(root, resultsFile), []byte(array), 0o644)}
	for name, list := range sections {
		page := metricsTable(list)
		if name == sectionBrokers {
			page = brokersTables(list, true) + "\n" + versionsTable(list)
			headline := slices.DeleteFunc(slices.Clone(list), func(o outcome) bool { return !o.headline })
			readme := "![LeaseMQ relative to other brokers; the tables below have the same data](" + chartFile + ")\n\n" +
				brokersTables(headline, false) + describeRuns(headline) + describeLosses(list)
			errs = append(errs, os.WriteFile(filepath.Join(root, chartFile), []byte(chart(headline)), 0o644),
				replaceSection(filepath.Join(root, readmeFile), name, readme))
		}
		errs = append(errs, replaceSection(filepath.Join(root, performancePage), name, page+describeRuns(list)))
	}
	return errors.Join(errs...)
}

// replaceSection replaces the text between a section's two marker comments in a Markdown file.
func replaceSection(file, section, text string) error {
	old, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	begin := "<!-- begin generated: " + section + " -->\n"
	end := "<!-- end generated: " + section + " -->"
	head, rest, _ := strings.Cut(string(old), begin)
	_, tail, ok := strings.Cut(rest, end)
	if !ok {
		return fmt.Errorf("%s lacks the markers %q and %q", file, begin, end)
	}
	return os.WriteFile(file, []byte(head+begin+"\n"+text+"\n"+end+tail), 0o644)
}

func tableRow(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

func tableHeader(cells ...string) string {
	return tableRow(cells...) + tableRow(slices.Repeat([]string{"---"}, len(cells))...)
}

// A durabilityGroup holds the outcomes that share a table.
type durabilityGroup struct {
	title    string
	outcomes []outcome
}

// groupByDurability separates the outcomes with equal durability from the others. It returns no empty group.
func groupByDurability(list []outcome) []durabilityGroup {
	equal := durabilityGroup{title: "Equal durability"}
	unequal := durabilityGroup{title: "Only LeaseMQ waits for the disk"}
	for _, o := range list {
		if o.onlyLeaseMQWaits {
			unequal.outcomes = append(unequal.outcomes, o)
		} else {
			equal.outcomes = append(equal.outcomes, o)
		}
	}
	return slices.DeleteFunc([]durabilityGroup{equal, unequal}, func(g durabilityGroup) bool { return g.outcomes == nil })
}

// brokersTables returns a brokersTable for each durabilityGroup.
func brokersTables(list []outcome, full bool) string {
	var tables []string
	for _, group := range groupByDurability(list) {
		tables = append(tables, brokersTable(group, full))
	}
	return strings.Join(tables, "\n")
}

// brokersTable has a row for each workload, which compares LeaseMQ with the best other broker. The full table adds CPU
// times and the remaining brokers.
func brokersTable(group durabilityGroup, full bool) string {
	header := []string{group.title, "LeaseMQ", "Best other broker", "Ratio"}
	if full {
		header = append(header, "CPU per message (µs), LeaseMQ and best other", "Remaining brokers")
	}
	text := tableHeader(header...)
	for _, o := range group.outcomes {
		result := func(e entry) string {
			switch m := o.Metrics[0]; {
			case e.Failed:
				return "failed"
			case m == metricIdle:
				return formatNumber(e.median(m)) + " KiB"
			case e.median(m) == 0:
				return "no delivery within a run"
			case e.Warmup != nil && !e.Warmup.stable():
				return formatNumber(e.median(m)) + "/s (still warming up)" + e.mark()
			default:
				return formatNumber(e.median(m)) + "/s" + e.mark()
			}
		}
		lease := o.Entries[0]
		others := o.others()
		var named []string
		for _, e := range others {
			named = append(named, e.Name+": "+result(e))
		}
		cells := []string{
			o.Title, result(lease), named[0], formatNumber(o.advantage(others[0])),
			formatNumber(lease.median(metricCPU)) + " and " + formatNumber(others[0].median(metricCPU)),
			strings.Join(named[1:], "; "),
		}
		text += tableRow(cells[:len(header)]...)
	}
	return text
}

// describeLosses returns a sentence that counts the workloads in which LeaseMQ failed or was behind another broker.
func describeLosses(list []outcome) string {
	losses := 0
	for _, o := range list {
		best := o.others()[0]
		failed := o.Entries[0].Failed
		behind := !failed && !best.Failed && o.advantage(best) < 1
		if failed || behind {
			losses++
		}
	}
	return fmt.Sprintf("In the [full comparison](%s#comparison-with-other-brokers), "+
		"another broker is ahead in %d of %d workloads.\n",
		performancePage, losses, len(list))
}

func versionsTable(list []outcome) string {
	text := tableHeader("Broker", "Version", "Durability")
	for _, o := range list {
		for _, e := range o.Entries {
			if row := tableRow(e.Name, e.Version, e.Durability); !e.Failed && !strings.Contains(text, row) {
				text += row
			}
		}
	}
	return text
}

// metricsTable has a row for each pair of a workload and a contender. All workloads must have the same metrics.
func metricsTable(list []outcome) string {
	header := []string{"Workload", "Setup"}
	for _, m := range list[0].Metrics {
		header = append(header, string(m))
	}
	text := tableHeader(header...)
	for _, o := range list {
		for _, e := range o.Entries {
			cells := []string{o.Title, e.Name}
			for _, m := range list[0].Metrics {
				cells = append(cells, formatNumber(e.median(m)))
			}
			text += tableRow(cells...)
		}
	}
	return text
}

// describeRuns returns a paragraph that says how the results were measured. If they differ in date or machine,
// it has a sentence for each range of rows.
func describeRuns(outcomes []outcome) string {
	var list []outcome // In the order of the rows.
	for _, group := range groupByDurability(outcomes) {
		list = append(list, group.outcomes...)
	}
	origin := func(o outcome) string { return fmt.Sprint(o.Date, o.Machine, o.Runs) }
	text := "\n"
	for from, to := 0, 0; from < len(list); from = to {
		for to < len(list) && origin(list[to]) == origin(list[from]) {
			to++
		}
		switch to - from {
		case len(list):
		case 1:
			text += fmt.Sprintf("%q: ", list[from].Title)
		default:
			text += fmt.Sprintf("%q to %q: ", list[from].Title, list[to-1].Title)
		}
		text += describeOrigin(list[from:to])
	}
	return text
}

// describeOrigin returns a sentence about results that were measured together.
func describeOrigin(list []outcome) string {
	first := list[0]
	runs := fmt.Sprintf("Each figure is the median of %d runs", first.Runs)
	if first.Runs == 1 {
		runs = "Each figure comes from one run"
	}
	shortest := first.Seconds
	longest := first.Seconds
	for _, o := range list {
		shortest = min(shortest, o.Seconds)
		longest = max(longest, o.Seconds)
	}
	switch {
	case first.Section == "backlog": // That workload ends after a fixed number of messages.
	case shortest == longest:
		runs += fmt.Sprintf(" of %g s", longest)
	default:
		runs += fmt.Sprintf(" of %g to %g s", shortest, longest)
	}
	return fmt.Sprintf("%s, measured on %s on %s.\n", runs, first.Date, first.Machine)
}

// chart draws each ratio of brokersTable as a bar on a logarithmic scale. The background is transparent, and the colors
// are midtones that are readable on both white and black.
func chart(list []outcome) string {
	const (
		left, right, top, rowHeight = 490.0, 770.0, 40, 24
		gray, blue, orange          = "#737b85", "#2f81d6", "#cf6a1d"
	)
	var labels []string
	var ratios []float64   // Zero for the heading of a group.
	low, high := -1.0, 1.0 // The range of the axis, as powers of two.
	for _, group := range groupByDurability(list) {
		labels = append(labels, group.title)
		ratios = append(ratios, 0)
		for _, o := range group.outcomes {
			best := o.others()[0]
			if r := o.advantage(best); r > 0 && !math.IsInf(r, 0) {
				labels = append(labels, o.Title+" vs. "+best.Name)
				ratios = append(ratios, r)
				low, high = min(low, math.Log2(r)), max(high, math.Log2(r))
			}
		}
	}
	x := func(ratio float64) float64 { return left + (right-left)*(math.Log2(ratio)-low)/(high-low) }
	height := top + rowHeight*len(ratios) + 8
	center := x(1)
	var b strings.Builder
	fmt.Fprintf(&b,
		`<svg xmlns="http://www.w3.org/2000/svg" width="830" height="%d" viewBox="0 0 830 %[1]d" role="img" `+
			`font-family="Helvetica, Arial, sans-serif" font-size="13" fill="%s">`+"\n", height, gray)
	b.WriteString("<title>LeaseMQ relative to other brokers, on a logarithmic scale</title>\n")
	text := func(x float64, y int, anchor, color, s string) {
		fmt.Fprintf(&b, `<text x="%.1f" y="%d" text-anchor="%s" fill="%s">%s</text>`+"\n",
			x, y, anchor, color, html.EscapeString(s))
	}
	text(0, 22, "start", gray, "Ratio to the best other broker (logarithmic scale)")
	text(center-8, 22, "end", orange, "LeaseMQ is worse")
	text(center+8, 22, "start", blue, "LeaseMQ is better")
	for i, r := range ratios {
		y := top + rowHeight*i
		if r == 0 {
			fmt.Fprintf(&b, `<text y="%d" font-weight="bold">%s</text>`+"\n", y+13, labels[i])
			continue
		}
		color := blue
		anchor := "start"
		gap := 6.0
		if r < 1 {
			color = orange
			anchor = "end"
			gap = -6
		}
		text(0, y+13, "start", gray, labels[i])
		fmt.Fprintf(&b, `<rect x="%.1f" y="%d" width="%.1f" height="16" fill="%s"/>`+"\n",
			min(center, x(r)), y, math.Abs(x(r)-center), color)
		text(x(r)+gap, y+13, anchor, gray, formatNumber(r)+"×")
	}
	fmt.Fprintf(&b, `<path d="M%.1f 8V%d" stroke="%s"/>`+"\n</svg>\n", center, height-8, gray)
	return b.String()
}
