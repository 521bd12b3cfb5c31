package checkpoint

import (
	"io"
	"sync"
	"testing"

	"go.uber.org/zap"
)

// The writers of several hosts share a folder, and run at different speeds. None reports an error.
func TestWritersShareAFolder(t *testing.T) {
	const steps = 60
	dir := t.TempDir()

	var hosts sync.WaitGroup
	for range 4 {
		hosts.Go(func() {
			writer := NewWriter(Config{Dir: dir, Keep: 2}, zap.NewNop(), func(step uint64, _ string, err error) {
				if err != nil {
					t.Errorf("step %d: %v", step, err)
				}
			})
			for step := range uint64(steps) {
				if err := writer.Begin(Header{Steps: step + 1}, func(io.Writer) error { return nil }); err != nil {
					t.Error(err)
				}
				if err := writer.Wait(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	hosts.Wait()

	if kept, err := list(dir); err != nil || len(kept) != 2 || kept[0].steps != steps {
		t.Errorf("the folder has %v, error %v; want the last two", kept, err)
	}
}
