package adapter

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestSpool(t *testing.T) {
	want := make([]byte, 2*chunkBytes+5)
	rand.NewChaCha8([32]byte{}).Read(want)
	got := make([]byte, len(want)+1)
	folder := t.TempDir()

	for _, disk := range []string{"works", "fails later", "is missing"} {
		t.Setenv("TMPDIR", folder)
		if disk == "is missing" {
			t.Setenv("TMPDIR", filepath.Join(folder, "missing"))
		}

		var s spool
		for piece := range slices.Chunk(want, chunkBytes/2+1) {
			s.Write(piece)
			if disk == "fails later" && s.file != nil {
				readOnly, err := os.Open(fmt.Sprint("/proc/self/fd/", s.file.Fd()))
				if err != nil {
					t.Fatal(err)
				}
				s.file.Close()
				s.file = readOnly
			}
		}

		n, _ := io.ReadFull(s.reader(), got)
		if !bytes.Equal(got[:n], want) || s.length != int64(n) {
			t.Errorf("with a disk that %s, %d of %d bytes were read, or other ones", disk, n, s.length)
		}
		s.reset()
	}
}
