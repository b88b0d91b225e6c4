package cluster

// AcceptAll makes a member apply every log record, even those from a primary that has been replaced.
func AcceptAll(o *Options) { o.acceptAll = true }

// NoPads stops a new primary from writing pad records. These empty records occupy the sequence numbers that the old
// primary's in-flight appends could otherwise use.
func NoPads(o *Options) { o.noPads = true }

// SmallParts limits each log record to n bytes of changes. The primary splits a larger batch across several records.
func SmallParts(o *Options, n int) { o.partBytes = n }

// EarlyFailover promotes a standby while the primary's lease is still valid.
func EarlyFailover(o *Options) { o.failoverPerMille = 200 }

// LateExpiry makes a primary trust its lease for too long, so it may still serve clients after a standby has been
// promoted.
func LateExpiry(o *Options) { o.validityPerMille = 3000 }
