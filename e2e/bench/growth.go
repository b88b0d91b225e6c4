package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
)

// growth is the state of the "growth" command.
type growth struct {
	broker   string
	pattern  string
	scale    float64
	patience time.Duration
	update   bool

	maxRSS int64      // A broker is killed if its resident set exceeds this many bytes.
	busy   sync.Mutex // Held by the trial that is generating load, so that only waiting trials overlap.
}

// A growthRow is a kind of work that is measured in two trials of different sizes.
type growthRow struct {
	name, title string
	sizes       [2]int
	// measure does the work and returns the figure that unit describes. An error means that the target was missed.
	measure      func(*trial, context.Context) (float64, error)
	unit, target string
	met          func(first, second float64) bool // Nil if completing the work meets the target.
}

// A growthResult is a row and its trials.
type growthResult struct {
	growthRow
	trials [2]trial
}

// growthCommand returns the "growth" command. See reconnectCommand for the exitCode argument.
func growthCommand(ctx context.Context, exitCode *int) *cobra.Command {
	g := &growth{maxRSS: growthMemoryLimit}
	var names []string
	for _, row := range growthRows() {
		names = append(names, row.name)
	}
	cmd := &cobra.Command{
		Use:   "growth",
		Short: "Measure capacity, and how costs grow with the stored state (Linux)",
		Long: "Run each row at two sizes against a broker with a memory limit of 1 GiB, one user and an ACL, and print a\n" +
			"Markdown table. A broker that exceeds the limit is killed. The exit code is 1 if a row misses its target.\n\n" +
			"Rows:\n  " + strings.Join(names, "\n  "),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			rows, err := g.selectRows()
			if err != nil {
				return err
			}
			*exitCode = exitError
			results := g.run(ctx, rows, cmd.ErrOrStderr())
			table, err := growthTable(results)
			table += fmt.Sprintf("\nEach figure comes from one run, measured on %s on %s.\n", today(), describeMachine())
			fmt.Fprint(cmd.OutOrStdout(), table)
			if g.update && ctx.Err() == nil {
				err = errors.Join(err, replaceSection(performancePage, "capacity", table))
			}
			return cmp.Or(ctx.Err(), err)
		},
	}
	f := cmd.Flags()
	f.StringVar(&g.broker, "broker", "",
		"LeaseMQ `BINARY` to measure (default: broker, next to this program or in PATH)")
	f.StringVar(&g.pattern, "rows", ".*", "run only the rows whose whole name matches this `REGEXP`")
	f.Float64Var(&g.scale, "scale", 1, "multiply all sizes by this `FACTOR`")
	f.DurationVar(&g.patience, "wait", 5*time.Minute,
		"maximum time to wait for background work, such as expiry or the release of disk space")
	f.BoolVar(&g.update, "update", false,
		"replace the capacity table in the documentation; run this in the root of the repository")
	for _, name := range []string{"rows", "scale", "wait"} {
		cmd.MarkFlagsMutuallyExclusive(name, "update")
	}
	return cmd
}

// selectRows checks the flags and returns the rows to run.
func (g *growth) selectRows() ([]growthRow, error) {
	pattern, err := regexp.Compile("^(?:" + g.pattern + ")$")
	switch {
	case err != nil:
		return nil, fmt.Errorf("invalid --rows: %w", err)
	case g.scale <= 0 || g.patience <= 0:
		return nil, errors.New("--scale and --wait must be positive")
	case runtime.GOOS != "linux":
		return nil, errors.New("measuring the broker's CPU time and memory requires Linux")
	}
	rows := slices.DeleteFunc(growthRows(), func(r growthRow) bool { return !pattern.MatchString(r.name) })
	if len(rows) == 0 {
		return nil, fmt.Errorf("no row matches %q: print the names with --help", g.pattern)
	}
	return rows, nil
}

// run starts the trials in order. Each starts when the previous one has ended or is waiting for background work.
func (g *growth) run(ctx context.Context, rows []growthRow, progress io.Writer) []growthResult {
	logger := log.New(progress, "", 0)
	results := make([]growthResult, len(rows))
	var running sync.WaitGroup
	for i, row := range rows {
		results[i].growthRow = row
		for j, size := range row.sizes {
			t := &results[i].trials[j]
			t.growth = g
			t.size = max(1, int(float64(size)*g.scale))
			g.busy.Lock()
			running.Go(func() {
				defer g.busy.Unlock()
				start := time.Now()
				t.err = t.run(ctx, row)
				logger.Printf("%s, trial %d (%.1f s): %s: %s %s",
					row.name, j+1, time.Since(start).Seconds(), row.unit, formatNumber(t.figure), t.failure())
			})
		}
	}
	running.Wait()
	return results
}

// verdict describes the result, and reports whether the row missed its target.
func (r *growthResult) verdict() (text string, missed bool) {
	first := &r.trials[0]
	second := &r.trials[1]
	switch failure := cmp.Or(second.failure(), first.failure()); {
	case failure != "":
		return failure, true
	case r.met != nil && !r.met(first.figure, second.figure):
		return "Missed", true
	case second.note != "":
		return "Met: " + second.note, false
	}
	return "Met", false
}

// growthTable formats the results. The error names the rows that missed their targets.
func growthTable(results []growthResult) (string, error) {
	text := tableHeader("Work", "Trials", "Measure", "First", "Second", "Ratio", "Peak RSS (MiB)", "Target", "Result")
	var misses []string
	for _, r := range results {
		first := &r.trials[0]
		second := &r.trials[1]
		trials := formatCount(first.size) + " and " + formatCount(second.size)
		verdict, missed := r.verdict()
		if missed {
			misses = append(misses, r.name)
		}
		text += tableRow(r.title, trials, r.unit, formatNumber(first.figure), formatNumber(second.figure),
			formatNumber(second.figure/first.figure), formatCount(int(second.peakRSS>>20)), r.target, verdict)
	}
	if len(misses) > 0 {
		return text, fmt.Errorf("missed targets: %s", strings.Join(misses, ", "))
	}
	return text, nil
}
