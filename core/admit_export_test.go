package core

// DeferCopies defers the subscriptions of a user until end is called.
func DeferCopies(e *Engine, user string) (end func()) {
	b := e.deferred.join(userQueueName(copyQueueBase, user), true)
	return func() { e.deferred.leave(b) }
}

// SkipSeqs uses up n sequence numbers without a commit, as messages for memory queues do.
func SkipSeqs(e *Engine, n int) {
	batch, err := e.seq.Begin()
	if err != nil {
		panic(err)
	}
	defer e.seq.End()
	for range n {
		batch.TakeSeq()
	}
}
