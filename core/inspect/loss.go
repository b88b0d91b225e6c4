package inspect

// Loss estimates how many stored messages of a queue a change would discard.
type Loss struct {
	Queue string `json:"queue"`
	// Setting is the key of the setting that discards the most. It is empty if no setting becomes stricter.
	Setting  string `json:"setting"`
	Messages int64  `json:"messages"`
}
