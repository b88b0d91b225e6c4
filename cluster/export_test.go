package cluster

// AcceptAll makes a member apply every log record, even those from a primary that has been replaced.
func AcceptAll(o *Options) { o.acceptAll = true }

// NoPads stops a new primary from writing pad records. These empty records occupy the sequence numbers that the old
// primary's in-flight appends could otherwise use.
func NoPads(o *Options) { o.noPads = true }

// SmallParts limits each log record to n bytes of changes. The primary splits a larger batch across several records.
func SmallParts(o *Options, n int) { o.partBytes = n }

// EarlyFailover promotes a standby too early after a primary that has stated no cover.
func EarlyFailover(o *Options) {
	EarlierVersion(o)
	o.failoverPerMille = 200
}

// EarlierVersion makes a primary state no cover, and respond without waiting for as long as its lease is valid.
func EarlierVersion(o *Options) { o.coverPerMille, o.statedPerMille = validityPerMille, -1 }

// Cover sets a primary's cover, in thousandths of the lease duration.
func Cover(perMille int) func(*Options) { return func(o *Options) { o.coverPerMille = perMille } }

// UnderstatedCover makes a primary use the given cover, although standbys allow only for the default.
func UnderstatedCover(perMille int) func(*Options) {
	return func(o *Options) { o.coverPerMille, o.statedPerMille = perMille, coverPerMille }
}

// ConfirmEarly lets a record confirm a response that was decided after the record was sent.
func ConfirmEarly(o *Options) { o.confirmEarly = true }
