package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Files that --update writes, relative to the root of the repository.
const (
	performancePage = "docs/reference/performance.md"
	resultsFile     = "docs/performance.json"
	readmeFile      = "README.md"
)

// sectionBrokers is the section that compares LeaseMQ with other brokers.
const sectionBrokers = "brokers"

// updateDocumentation saves outcomes and regenerates the tables from the saved results. An outcome replaces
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
		page := metricsTable(list) + describeRuns(list)
		if name == sectionBrokers {
			page = brokersTables(list, true) + describeRuns(list) + "\n" + versionsTable(list)
			headline := slices.DeleteFunc(slices.Clone(list), func(o outcome) bool { return !o.headline })
			readme := brokersTables(headline, false) + describeRuns(headline) + describeLosses(list)
			errs = append(errs, replaceSection(filepath.Join(root, readmeFile), name, readme))
		}
		errs = append(errs, replaceSection(filepath.Join(root, performancePage), name, page))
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

// versionsTable has a row for each broker, with all of its versions that were measured.
func versionsTable(list []outcome) string {
	type broker struct{ name, durability string }
	var brokers []broker
	versions := map[broker][]string{}
	for _, o := range list {
		for _, e := range o.Entries {
			if e.Failed {
				continue
			}
			b := broker{e.Name, e.Durability}
			if !slices.Contains(brokers, b) {
				brokers = append(brokers, b)
			}
			versions[b] = appendDistinct(versions[b], e.Version)
		}
	}
	text := tableHeader("Broker", "Version", "Durability")
	for _, b := range brokers {
		text += tableRow(b.name, strings.Join(versions[b], ", "), b.durability)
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

// describeRuns returns a paragraph that says once, for a whole table, how its results were measured.
func describeRuns(list []outcome) string {
	var runs []int
	var seconds []float64
	var versions, dates, machines []string
	for _, o := range list {
		runs = append(runs, o.Runs)
		seconds = append(seconds, o.Seconds)
		dates = append(dates, o.Date)
		versions = appendDistinct(versions, o.Entries[0].Version)
		machines = appendDistinct(machines, o.Machine)
	}
	method := "Each figure is the median of " + formatRange(runs) + " runs"
	if slices.Max(runs) == 1 {
		method = "Each figure comes from one run"
	}
	if list[0].Section != "backlog" { // That workload ends after a fixed number of messages.
		method += " of " + formatRange(seconds) + " s"
	}
	return fmt.Sprintf("\n%s on %s (LeaseMQ %s; %s).\n",
		method, strings.Join(machines, " or "), strings.Join(versions, ", "), formatRange(dates))
}

// formatRange returns "MIN to MAX", or a single value if all values are equal.
func formatRange[T cmp.Ordered](values []T) string {
	low := slices.Min(values)
	high := slices.Max(values)
	if low == high {
		return fmt.Sprint(low)
	}
	return fmt.Sprintf("%v to %v", low, high)
}

// appendDistinct appends s to list, unless s is empty or already in the list.
func appendDistinct(list []string, s string) []string {
	if s == "" || slices.Contains(list, s) {
		return list
	}
	return append(list, s)
}
