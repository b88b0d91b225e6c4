package match

// Empty reports whether every node has been pruned.
func (t *Tree[V]) Empty() bool {
	return t.root.empty()
}
