package fairshare

import "slices"

// Interleave reorders items so that their owners take turns: first the first item of each owner, then the second, and so on.
// Any prefix of the result thus gives each owner an equal share, and leaves to the others what an owner does not need.
func Interleave[T any, K comparable](items []T, owner func(T) K) {
	var rounds [][]T
	turns := map[K]int{}
	for _, item := range items {
		key := owner(item)
		turn := turns[key]
		turns[key]++
		if turn == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[turn] = append(rounds[turn], item)
	}
	copy(items, slices.Concat(rounds...))
}
