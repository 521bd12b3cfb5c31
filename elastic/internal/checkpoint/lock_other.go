//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package checkpoint

import (
	"errors"
	"os"
)

// These systems have no flock, so checkpoint folders are not locked.

func lockAlone(*os.File) (bool, error) { return false, errors.ErrUnsupported }
func lockTogether(*os.File) error      { return errors.ErrUnsupported }
