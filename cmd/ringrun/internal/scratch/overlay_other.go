//go:build !linux

package scratch

import (
	"context"
	"errors"
)

var errNoOverlay = errors.New("overlays need Linux")

func openOverlay(context.Context, string, string) (method, error) { return nil, errNoOverlay }

func enter([]string) error { return errNoOverlay }
