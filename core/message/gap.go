package message

// GapReason says why a history lacks entries. The values are stored, and are the names that the REST API uses.
type GapReason string

// Reasons for a Gap.
const (
	GapOff       GapReason = "disabled" // the history was turned off, or did not exist yet
	GapAgedOut   GapReason = "aged_out"
	GapYielded   GapReason = "yielded" // live messages needed the space
	GapSkipped   GapReason = "skipped" // the store was full, or data was damaged
	GapNoContent GapReason = "no_content"
	GapErased    GapReason = "erased"  // or purged
	GapSharded   GapReason = "sharded" // the queue had messages on another shard
	GapUnknown   GapReason = "unknown" // an earlier release or a salvage may have lost entries without a record
	GapSeveral   GapReason = "several" // gaps with different reasons have been joined
)

// A Gap is a period [From, Until), in Unix milliseconds, in which a queue has finished messages that cannot be replayed.
// Other messages of that period may have their entries.
type Gap struct {
	From   int64     `json:"from"`
	Until  int64     `json:"until"`
	Reason GapReason `json:"reason"`
}
