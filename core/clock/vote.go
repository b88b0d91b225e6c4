package clock

import "slices"

// Agree returns the median of the largest group of readings that are within Tolerance of each other. It reports whether that
// group is a majority of the given number of nodes. It sorts the readings, which must not be empty.
func Agree(readings []int64, nodes int) (wall int64, agreed bool) {
	slices.Sort(readings)
	var largest []int64
	for i, first := range readings {
		end, _ := slices.BinarySearch(readings, first+Tolerance+1)
		if end-i > len(largest) {
			largest = readings[i:end]
		}
	}
	return largest[(len(largest)-1)/2], 2*len(largest) > nodes
}
