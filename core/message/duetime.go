package message

import "strconv"

// HeaderDueTime names the user attribute in which each run of a schedule carries the time at which it was due.
const HeaderDueTime = "scheduledDueTime"

const (
	dueTimeType   = "Number.long"
	dueTimeDigits = 13 // enough until the year 2286
)

// DueTime returns the attribute HeaderDueTime for a time in Unix milliseconds.
func DueTime(due int64) Attribute {
	return Attribute{Name: HeaderDueTime, Type: dueTimeType, Value: strconv.AppendInt(nil, due, 10)}
}

// isDueTime reports whether a could be a result of DueTime. A sender cannot hide data from size limits under its name.
func (a *Attribute) isDueTime() bool {
	return a.Name == HeaderDueTime && a.Type == dueTimeType && len(a.Value) <= dueTimeDigits
}
