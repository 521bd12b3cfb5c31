package ownfiles

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestQueueHangs checks that callers wait once, and that a bounded number of operations runs later, in order.
func TestQueueHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q Queue
		var ran []int
		answers := make(chan struct{})
		began := time.Now()
		for i := range 2 * mostQueued {
			err := q.Do("folder", func() error {
				<-answers
				ran = append(ran, i)
				return nil
			})
			if !errors.Is(err, ErrHangs) {
				t.Fatalf("operation %d: %v", i, err)
			}
		}
		if waited := time.Since(began); waited != patience {
			t.Errorf("the callers have waited for %v", waited)
		}

		close(answers)
		synctest.Wait()
		if len(ran) != mostQueued || !slices.IsSorted(ran) {
			t.Errorf("%d operations have run; in order: %t", len(ran), slices.IsSorted(ran))
		}
		if err := q.Try("folder", func() error { return io.EOF }); err != io.EOF {
			t.Errorf("after the hang an operation returns %v", err)
		}
	})
}

func TestWriterKeepsWhatFits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, file := io.Pipe()
		w := NewWriter(file, "log")
		began := time.Now()

		var accepted []byte
		for i := range mostBacklog>>20 + 5 {
			line := bytes.Repeat([]byte{byte(i)}, 1<<20)
			n, _ := w.Write(line)
			accepted = append(accepted, line[:n]...)
		}
		if waited := time.Since(began); waited != writeWait || len(accepted) != mostBacklog {
			t.Errorf("%d bytes were accepted in %v", len(accepted), waited)
		}
		if err := w.Close(); !errors.Is(err, ErrHangs) {
			t.Errorf("Close: %v", err)
		}

		if got, _ := io.ReadAll(disk); !bytes.Equal(got, accepted) {
			t.Errorf("the file has %d bytes, which are not the accepted ones", len(got))
		}
	})
}

func TestWriterReturnsErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, file := io.Pipe()
		w := NewWriter(file, "log")
		if _, err := w.Write([]byte("slow")); err != nil {
			t.Fatal(err)
		}
		disk.Close()
		synctest.Wait()

		for _, write := range []string{"the slow one", "its own"} {
			if _, err := w.Write([]byte("more")); !errors.Is(err, io.ErrClosedPipe) {
				t.Errorf("a write returns %v, want the error of %s", err, write)
			}
		}
	})
}
