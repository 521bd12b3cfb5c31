//go:build !linux

package backup

import (
	"io/fs"
	"time"
)

// A Watch reports the writes of this process. Only Linux has one.
type Watch struct{}

// NewWatch returns nil, whose methods do nothing.
func NewWatch() *Watch { return nil }

// Start does nothing.
func (w *Watch) Start(*Record) {}

// Flush does nothing.
func (w *Watch) Flush() {}

// FollowSave is called before a save. The function that it returns is called after it, and completes the record.
func (w *Watch) FollowSave(r *Record) (finish func()) {
	began := time.Now()
	return func() { r.addPeriod(entryPeriod, period{began, time.Now()}) }
}

// End does nothing.
func (w *Watch) End(time.Time) {}

func changeTime(info fs.FileInfo) time.Time { return info.ModTime() }
