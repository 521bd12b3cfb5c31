//go:build !linux && !darwin

package scratch

import (
	"errors"
	"syscall"
)

var barriers []barrier

const remedy = "run the command on Linux or macOS"

func (barrier) prepare(*syscall.SysProcAttr) {}

func (layout) enter(string, []string) error { return errors.ErrUnsupported }

func (layout) needsCopy() bool { return true }

func (layout) writtenToOverlays() (map[string]string, error) { return map[string]string{}, nil }
