//go:build !linux

package scratch

import (
	"context"
	"errors"
)

var errNoOverlay = errors.New("overlays need Linux")

func openOverlay(context.Context, layout) (method, error) { return nil, errNoOverlay }

func isShared(places) bool { return false }

func enter([]string) error { return errNoOverlay }
