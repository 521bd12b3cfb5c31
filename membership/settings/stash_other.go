//go:build !linux

package settings

// A stash keeps nothing on systems other than Linux: see stash_linux.go.
type stash struct{}

func (*stash) write([]byte) (where string, ok bool) { return "", false }

func readStash(string) []byte { return nil }
