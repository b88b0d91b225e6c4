package main

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

const (
	// defaultJVMWarmup outlasts the plateaus of a JVM's rate. ElasticMQ's still doubles between 75 and 150 s on two cores.
	defaultJVMWarmup = 3 * time.Minute
	// warmupRuns is the number of runs into which --jvm-warmup is divided.
	warmupRuns = 90
	// warmupTolerance limits both the rise of a stable JVM's rate and its JIT compiler's share of the CPU time.
	warmupTolerance = 0.05
)

// warmup records how a JVM was prepared for a workload.
type warmup struct {
	Seconds   float64   `json:"seconds"`
	Rates     []float64 `json:"rates"`     // Messages per second in each run.
	Compiling []float64 `json:"compiling"` // The JIT compiler's share of the JVM's CPU time in each run.
}

// stable reports whether the rate has stopped rising and the JIT compiler is nearly idle. The rate alone is not enough:
// on few cores, it stays low and level for as long as the compiler has work left.
func (w *warmup) stable() bool {
	n := len(w.Rates)
	span := min(n/2, 5)
	if span < 2 {
		return false
	}
	earlier := median(w.Rates[n-2*span : n-span])
	latest := median(w.Rates[n-span:])
	return latest <= earlier*(1+warmupTolerance) && median(w.Compiling[n-3:]) <= warmupTolerance
}

// warmUp repeats a workload until the JVM is stable. A JVM's first workload runs for one to two times --jvm-warmup.
// Later ones share most of their code with it, and run for a ninth to a half of --jvm-warmup.
func (c *comparison) warmUp(ctx context.Context, w *workload, k *contender) (*warmup, error) {
	server := c.running[k]
	least := c.jvmWarmup
	most := 2 * c.jvmWarmup
	if server.warm {
		least = c.jvmWarmup / 9
		most = c.jvmWarmup / 2
	}
	server.warm = true
	var record warmup
	var compiler, total time.Duration
	compilerShare := func() float64 { // Since the previous call. It is zero where threads cannot be inspected.
		oldCompiler := compiler
		oldTotal := total
		compiler, _ = threadCPU(server.PIDs[0], "CompilerThre") // The kernel truncates "C2 CompilerThread0".
		u, _ := readUsage(server.PIDs[0])
		total = time.Duration(u.cpuSeconds * float64(time.Second))
		return float64(compiler-oldCompiler) / float64(cmp.Or(total-oldTotal, time.Second))
	}
	compilerShare()
	for start := time.Now(); ; {
		res, err := server.run(ctx, w.args, k, c.jvmWarmup/warmupRuns)
		if err != nil {
			return nil, fmt.Errorf("warm up: %w", err)
		}
		elapsed := time.Since(start)
		share := compilerShare()
		record = warmup{elapsed.Seconds(), append(record.Rates, res.PerSecond), append(record.Compiling, share)}
		warm := elapsed >= least && record.stable()
		if warm || elapsed >= most {
			fmt.Fprintf(c.progress, "%s, %s, warmup (%.0f s): stable: %t, compiler: %.0f%%, rates: %.0f\n",
				w.name, k.name, record.Seconds, record.stable(), 100*share, record.Rates)
			return &record, nil
		}
	}
}
