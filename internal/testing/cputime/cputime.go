//go:build unix

// Package cputime measures the processor time of benchmarks, which depends far less on a machine's load than elapsed time.
package cputime

import (
	"syscall"
	"testing"
	"time"
)

// Measure returns a function that reports the process's CPU time per operation since the call of Measure.
func Measure(b *testing.B) (report func()) {
	start := used(b)
	return func() { b.ReportMetric(float64(used(b)-start)/float64(b.N), "cpu-ns/op") }
}

func used(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
