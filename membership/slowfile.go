package membership

import (
	"fmt"
	"os"
	"sync"
	"time"
)

// The join file and the ledger are usually in the user's home folder, whose file server may hang. These are the times
// for which a node waits for them.
const (
	joinFileWait = 300 * time.Millisecond
	ledgerWait   = 5 * time.Second
)

// A slowFile runs one operation at a time on a file, so a file system that hangs blocks one thread.
type slowFile struct {
	name string

	mu       sync.Mutex
	running  chan struct{} // closed when the operation ends; nil if there is none
	deadline time.Time     // of that operation
	text     []byte        // the last result of read
}

// slowFiles has a *slowFile for each name. An operation that hangs outlives its node, so they belong to the process.
var slowFiles sync.Map

func slowFileOf(name string) *slowFile {
	f, _ := slowFiles.LoadOrStore(name, &slowFile{name: name})
	return f.(*slowFile)
}

// read returns the contents of the file, or those of the last read if it hangs.
func (f *slowFile) read(wait time.Duration) []byte {
	_ = f.do(wait, func() error { // the file may not exist yet
		text, err := os.ReadFile(f.name)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.text = text
		return err
	})

	f.mu.Lock()
	defer f.mu.Unlock()
	return f.text
}

// do runs an operation, and waits for it for a limited time. It fails at once while an earlier one is overdue.
func (f *slowFile) do(wait time.Duration, operation func() error) error {
	if f.name == "" {
		return nil
	}

	var err error
	for isStarted := false; !isStarted; {
		f.mu.Lock()
		if f.running == nil {
			isStarted = true
			f.running = make(chan struct{})
			f.deadline = time.Now().Add(wait)
			go func() {
				err = operation()
				f.finish()
			}()
		}
		running, deadline := f.running, f.deadline
		f.mu.Unlock()

		select {
		case <-running:
		case <-time.After(time.Until(deadline)):
			return fmt.Errorf("%s: the file system has not answered for %v", f.name, wait)
		}
	}
	return err
}

func (f *slowFile) finish() {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.running)
	f.running = nil
}
