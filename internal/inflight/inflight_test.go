package inflight

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOldestFollowsTheRunningOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set
		first, simultaneous := s.Begin(), s.Begin()
		time.Sleep(time.Second)
		middle := s.Begin()
		time.Sleep(time.Second)
		last := s.Begin()
		time.Sleep(time.Second)
		for i, step := range []struct {
			ended time.Time
			want  time.Duration
		}{{middle, 3 * time.Second}, {first, 3 * time.Second}, {simultaneous, time.Second}, {last, 0}} {
			s.End(step.ended)
			if got := s.Oldest(); got != step.want {
				t.Errorf("step %d: Oldest = %v, want %v", i, got, step.want)
			}
		}
	})
}
