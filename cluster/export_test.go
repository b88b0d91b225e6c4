package cluster

// AcceptAll makes a member apply every record, even stale ones.
func AcceptAll(o *Options) { o.acceptAll = true }

// NoPads omits the pad records on promotion.
func NoPads(o *Options) { o.noPads = true }

// SmallParts splits batches into parts of n bytes.
func SmallParts(o *Options, n int) { o.partBytes = n }

// EarlyFailover promotes a standby while the primary's lease is still valid.
func EarlyFailover(o *Options) { o.failoverPerMille = 200 }

// LateExpiry lets a primary keep responding after a standby may have been promoted.
func LateExpiry(o *Options) { o.validityPerMille = 3000 }
