package record

import (
	"fmt"
	"strconv"

	"github.com/leasemq/broker/core/change"
)

// A source record states that one queue (the source) uses another as its dead-letter queue. These records let the
// engine list a dead-letter queue's sources without reading every queue at startup.
//
// A record is updated in the same Change that creates, configures or deletes the source. It identifies the dead-letter
// queue by name, so it stays valid if that queue is deleted and created again.

// sourceVersion is the format version of a source record. The record's value contains nothing else.
const sourceVersion = 1

// SourceRecords is the name prefix of the stored records that link a dead-letter queue to the queues that use it.
const SourceRecords = "source/"

// SourcePrefix returns the prefix of the records that list a dead-letter queue's source queues. The prefix includes the
// length of the dead-letter queue's name. Without the length, a scan for queue "a" would also find the records of queue
// "a/b".
func SourcePrefix(deadLetter string) string {
	return fmt.Sprintf(SourceRecords+"%03x/%s/", len(deadLetter), deadLetter)
}

// AfterSources returns a key that sorts after all source records of a dead-letter queue. The key ends in 0xff, which is
// greater than any byte of a UTF-8 queue name.
func AfterSources(deadLetter string) string { return SourcePrefix(deadLetter) + "\xff" }

// DeadLetterOf extracts the dead-letter queue's name from a key that starts with SourcePrefix. It returns "" if the key
// is malformed.
func DeadLetterOf(key string) string {
	const digits = 3
	rest := key[len(SourceRecords):]
	if len(rest) <= digits {
		return ""
	}
	n, err := strconv.ParseUint(rest[:digits], 16, 16)
	if rest = rest[digits+1:]; err != nil || int(n) > len(rest) {
		return ""
	}
	return rest[:n]
}

// PutSource returns the edit that stores a source record.
func PutSource(deadLetter, source string) change.Edit {
	return change.Edit{
		Kind:  change.EditPutRecord,
		Key:   []byte(SourcePrefix(deadLetter) + source),
		Value: []byte{sourceVersion},
	}
}
