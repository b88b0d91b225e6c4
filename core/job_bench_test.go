package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

// BenchmarkJobs measures listing all jobs, removing each by its ID, and removing them all at once.
func BenchmarkJobs(b *testing.B) {
	actions := []struct {
		name string
		do   func(b *testing.B, c *core.Client, total int) error
	}{
		{"list", func(b *testing.B, c *core.Client, _ int) error {
			return c.VisitJobs(b.Context(), core.AllJobs(), func(core.Job) error { return nil })
		}},
		{"remove", func(b *testing.B, c *core.Client, total int) (err error) {
			for i := 0; i < total && err == nil; i++ {
				err = c.RemoveJob(b.Context(), fmt.Sprint("ID:", i))
			}
			return err
		}},
		{"remove-all", func(b *testing.B, c *core.Client, _ int) error { return c.RemoveJobs(b.Context(), core.AllJobs()) }},
	}
	for _, kind := range []string{"delayed", "repeating"} {
		for _, action := range actions {
			for _, total := range []int{1000, 10_000} {
				b.Run(fmt.Sprintf("%s/%s/%d", kind, action.name, total), func(b *testing.B) {
					b.ReportAllocs()
					for range b.N {
						b.StopTimer()
						c, stop := openNode(b, storage.Options{Memory: true})
						storeJobs(b, c, total, kind == "repeating")
						b.StartTimer()
						err := action.do(b, c, total)
						b.StopTimer()
						stop()
						if err != nil {
							b.Fatal(err)
						}
					}
				})
			}
		}
	}
}

func storeJobs(b *testing.B, c *core.Client, total int, repeating bool) {
	_, _, err := c.Declare(b.Context(), "q", settings.QueueConfig{})
	tx := c.Begin()
	for i := 0; i < total && err == nil; i++ {
		id := fmt.Sprint("ID:", i)
		if repeating {
			err = tx.AddSchedule(everySecond(id, "q"), delayedJob(id, time.Hour))
		} else {
			err = tx.Publish("q", delayedJob(id, time.Hour))
		}
	}
	if err == nil {
		_, err = tx.Commit(b.Context())
	}
	if err != nil {
		b.Fatal(err)
	}
}
