package push

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

type taskFunc func()

func (f taskFunc) run() { f() }

func TestBlockedTasksDoNotDelayOtherTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tasks = 3 * MaxIdleWorkers
		var p workerPool
		p.wake.L = &p.mu
		defer p.close()
		for round := range 2 { // the second round starts with idle workers
			var started atomic.Int32
			unblock := make(chan struct{})
			for range tasks {
				p.submit(taskFunc(func() { started.Add(1); <-unblock }))
			}
			synctest.Wait()
			if n := started.Load(); n != tasks {
				t.Errorf("round %d: %d tasks started, want %d", round, n, tasks)
			}
			close(unblock)
			synctest.Wait()
		}
	})
}
