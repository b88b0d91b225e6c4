package cluster

// AcceptAll makes a member apply every log record, even those from a primary that has been replaced.
func AcceptAll(o *Options) { o.acceptAll = true }

// NoPads stops a new primary from writing pad records. These empty records occupy the sequence numbers that the old
// primary's in-flight appends could otherwise use.
func NoPads(o *Options) { o.noPads = true }

// SmallParts limits each log record to n bytes of changes. The primary splits a larger batch across several records.
func SmallParts(o *Options, n int) { o.partBytes = n }

// EarlyFailover injects a bug: a standby takes over while the primary's lease is still valid. It also applies
// NoCover, so the old primary keeps responding to clients without checking the log.
func EarlyFailover(o *Options) {
	NoCover(o)
	o.failoverPerMille = 200
}

// NoCover makes a primary announce no cover to the standbys (see Cover). It responds to clients during its whole lease
// without waiting for the log.
func NoCover(o *Options) { o.coverPerMille, o.statedPerMille = validityPerMille, -1 }

// Cover sets how long a primary may respond without another confirmed log write (its "cover"). The unit is a thousandth
// of the lease duration.
func Cover(perMille int) func(*Options) { return func(o *Options) { o.coverPerMille = perMille } }

// UnderstatedCover injects a bug: the primary responds without waiting for the log for longer than the standbys expect.
// It uses the given cover (see Cover), but announces the default cover.
func UnderstatedCover(perMille int) func(*Options) {
	return func(o *Options) { o.coverPerMille, o.statedPerMille = perMille, coverPerMille }
}

// ConfirmEarly injects a bug: Confirm accepts a log record that was sent before Confirm was called.
func ConfirmEarly(o *Options) { o.confirmEarly = true }
