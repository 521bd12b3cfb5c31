package host

import (
	"testing"

	"golang.org/x/sys/unix"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestMailboxPassesOverOtherTokens(t *testing.T) {
	box := must(openMailbox())
	defer box.close()

	for pages, token := range []string{"", box.Token + "x", box.Token} {
		file := must(createFile(pages * pageBytes))
		defer file.Close()
		if err := sendFile(file, address{box.Socket, token}); err != nil {
			t.Fatal(err)
		}
	}

	file := must(box.receive())
	defer file.Close()
	unmap(must(mapShared(file, 2*pageBytes)))
	if _, err := mapShared(file, 3*pageBytes); err == nil {
		t.Error("a file that is too short was mapped")
	}
	if _, err := box.receive(); err == nil {
		t.Error("a second file was received")
	}
}

// A program that has mapped its weights from a file expects the updates there.
func TestOnlyOrdinaryPagesAreCovered(t *testing.T) {
	file := must(createFile(pageBytes))
	defer file.Close()
	mapped := must(mapShared(file, pageBytes))
	defer unmap(mapped)
	ordinary := must(mmap(-1, 0, 2*pageBytes, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS))
	defer unmap(ordinary)

	mayCover := must(new(overlays).coverable())
	got := [3]bool{mayCover(ordinary), mayCover(ordinary[4:][:pageBytes]), mayCover(mapped)}
	if got != [3]bool{true, false, false} {
		t.Errorf("whole pages, a part of two, and a file may be covered: %v", got)
	}
}
