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
				p.submit(taskFunc(func() { started.Add(1); <-unblock }), 0)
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

func TestUsersTakeTurnsInTheTaskQueue(t *testing.T) {
	var q taskQueue
	var order string
	for _, user := range "aaaab?c" {
		q.push(taskFunc(func() { order += string(user) }), uint8(user)%64)
	}
	for next, ok := q.pop(); ok; next, ok = q.pop() {
		next.run()
	}
	if want := "abc?aaa"; order != want || q.occupied != 0 {
		t.Errorf("the tasks ran in the order %s, want %s; occupied is %b", order, want, q.occupied)
	}
}
