// This empty file allows elect.go to declare go:linkname functions without bodies.
