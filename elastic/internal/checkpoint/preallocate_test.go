package checkpoint

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"

	"go.uber.org/zap"
)

func TestFirstCopyUsesReservedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := bytes.Repeat([]byte("state"), pieceBytes/2)
		saves := 0
		save := func(w io.Writer) error {
			saves++
			_, err := w.Write(state)
			return err
		}

		var written *Copy
		k := NewWriter(Config{Dir: t.TempDir(), Keep: 1}, zap.NewNop(), func(uint64, string, error) {})
		k.Write = func(c *Copy, _ string) (string, error) {
			written = c
			return "", nil
		}

		for i, initialBytes := range []int64{leastReserved - 1, leastReserved, leastReserved} {
			k.Preallocate(initialBytes, save)
			if saves != min(i, 1) {
				t.Fatalf("after %d calls of Preallocate the state was saved %d times", i+1, saves)
			}
		}
		synctest.Wait()
		k.takeReserved()
		if len(k.spare) != 3 {
			t.Fatalf("%d pieces are reserved, want 3", len(k.spare))
		}
		reserved := &k.spare[0][0]

		if err := k.Begin(Header{Steps: 1}, save); err != nil || k.Wait() != nil {
			t.Fatal("no checkpoint was written: ", err)
		}
		if !bytes.Equal(bytes.Join(written.pieces, nil), state) || &written.pieces[2][0] != reserved {
			t.Error("the copy differs from the state, or lies in other memory")
		}
	})
}
