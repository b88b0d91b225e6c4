package lanes

// minHeap is a binary min-heap. Every push and pop on one heap must use the same comparison function.
type minHeap[T any] []T

func (h *minHeap[T]) push(x T, before func(a, b T) bool) {
	*h = append(*h, x)
	a := *h
	for i := len(a) - 1; i > 0; {
		up := (i - 1) / 2
		if !before(a[i], a[up]) {
			return
		}
		a[up], a[i] = a[i], a[up]
		i = up
	}
}

func (h *minHeap[T]) pop(before func(a, b T) bool) T {
	a := *h
	n := len(a) - 1
	first := a[0]
	a[0] = a[n]
	clear(a[n:])
	a = a[:n]
	*h = a
	for i := 0; ; {
		c := 2*i + 1
		if c >= n {
			break
		}
		if c+1 < n && before(a[c+1], a[c]) {
			c++
		}
		if !before(a[c], a[i]) {
			break
		}
		a[i], a[c] = a[c], a[i]
		i = c
	}
	if n == 0 && cap(a) > 1024 {
		*h = nil
	}
	return first
}
