package blackbox

import (
	"bytes"
	"testing"
	"testing/synctest"
)

// A hangingFile blocks writes until answers is closed.
type hangingFile struct {
	data            [Size]byte
	answers, closed chan struct{}
}

func (f *hangingFile) WriteAt(p []byte, at int64) (int, error) {
	<-f.answers
	return copy(f.data[at:], p), nil
}

func (f *hangingFile) Close() error {
	close(f.closed)
	return nil
}

// TestFileHangs checks that no call waits for the file, and that the file catches up.
func TestFileHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := &hangingFile{answers: make(chan struct{}), closed: make(chan struct{})}
		b := new(Box)
		b.mirrorTo(file)
		b.begin(header("p0"))
		synctest.Wait()

		for step := range uint64(5000) {
			b.Note(Event{Kind: Steps, Step: step})
			b.Pulse(Gauge{Step: step})
		}
		if b.Close() == nil {
			t.Error("Close reports no error")
		}

		close(file.answers)
		<-file.closed
		if !bytes.Equal(file.data[:], b.Bytes()) {
			t.Error("the file differs from the box")
		}
	})
}
