package core

// DeferCopies defers the subscriptions of a user until end is called.
func DeferCopies(e *Engine, user string) (end func()) {
	b := e.deferred.join(userQueueName(copyQueueBase, user), true)
	return func() { e.deferred.leave(b) }
}
