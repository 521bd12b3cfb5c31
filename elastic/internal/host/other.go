//go:build !linux

package host

import (
	"errors"
	"os"
	"time"
)

// Only Linux has teams. Elsewhere a peer has no key, and attends meetings as the only one of its host.

type mailbox struct{ address }

func openMailbox() (mailbox, error)        { return mailbox{}, errors.ErrUnsupported }
func (mailbox) close()                     {}
func (mailbox) receive() (*os.File, error) { return nil, errors.ErrUnsupported }
func sendFile(*os.File, address) error     { return errors.ErrUnsupported }

func checkSystem() error                      { return errors.ErrUnsupported }
func createFile(int) (*os.File, error)        { return nil, errors.ErrUnsupported }
func mapShared(*os.File, int) ([]byte, error) { return nil, errors.ErrUnsupported }
func unmap([]byte)                            {}
func mapOver([]byte, *os.File, int) error     { return errors.ErrUnsupported }
func makeAnonymous([]byte) error              { return errors.ErrUnsupported }
func anonymousMemory() ([]span, error)        { return nil, errors.ErrUnsupported }
func pageFaults() int64                       { return 0 }
func idle(time.Duration)                      {}

type pageTable struct{}

func (*pageTable) hasPrivate([]byte) bool { return true }
func (*pageTable) close()                 {}
