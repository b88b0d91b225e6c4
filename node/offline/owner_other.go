//go:build !unix

package offline

func checkOwner(string) error { return nil }
