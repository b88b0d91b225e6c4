package cluster

// AcceptAll makes a member apply every record, even stale ones.
func Lax(o *Options) { o.lax = true }

// NoPads omits the pad records on promotion.
func Padless(o *Options) { o.padless = true }

// SmallParts splits batches into parts of n bytes.
func SmallParts(o *Options, n int) { o.partBytes = n }

// EarlyFailover promotes a standby while the primary's lease is still valid.
func Hasty(o *Options) { o.silencePerMille = 200 }

// LateExpiry lets a primary keep responding after a standby may have been promoted.
func Overstaying(o *Options) { o.coverPerMille = 3000 }
