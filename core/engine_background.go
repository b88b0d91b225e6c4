package core

// startBackgroundJobs starts the jobs that every engine has. Other jobs start when there is work for them, such as the
// scheduler, a move task or a queue's maintenance.
func (e *Engine) startBackgroundJobs() {
	life := e.life

	// These end by themselves.
	life.Background("warn of suspended expiry", e.warnOfGrace)
	life.Background("keep dead-letter queues", e.resolver.keepDeadLetterQueues) // the policies may have changed
	if p := e.resolver.current(); p != nil {                                    // the previous primary may have had other policies
		life.Background("log the losses of policies", func() { e.resolver.logLosses(nil, p) })
	}

	// Each scan of storage has a goroutine of its own, so that it delays no other work.
	scans := []func(){
		life.OnDemand("expire messages", e.expiry.sweepOnce),
		life.OnDemand("expire retained messages", e.retained.Sweep),
		life.OnDemand("collect shared bodies", e.reaper.CollectBodies),
	}
	life.Every("sweep", sweepInterval, func() { e.sweepOnce(scans) })
	life.OnSignal("evict queues", e.queues.overLimit, e.evictIdle) // so that very many queues cannot exhaust memory
	life.OnSignal("shrink message caches", e.budget.Cache.Pressure(), e.reclaimCacheOnce)
	life.OnSignal("list stopped subscriptions", e.stopped.wake, e.stopped.scanOnce)

	// Each of these chooses the time of its next pass.
	life.Background("delete job records", e.jobs.sweep)
	life.Background("forget ended failures", func() { e.failures.Run(life.Closing) })
	life.Background("finish broadcasts", e.broadcasts.run)
	life.Background("delete idle queues", e.idle.run)

	stopShrinking := e.budget.Pool.SetBacklogs(e.memoryBacklogs)
	life.Background("leave the memory pool", func() {
		<-life.Closing
		stopShrinking()
	})
}

// sweepOnce does the engine's periodic work, and starts the given scans.
func (e *Engine) sweepOnce(scans []func()) {
	e.seq.StoreClockState()
	e.evictIdle()
	for _, start := range scans {
		start()
	}
	e.delayedAges.Sweep()
	e.discards.LogSuppressed()
	e.quotas.Sweep()
}
