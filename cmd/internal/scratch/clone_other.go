//go:build !linux && !darwin

package scratch

import "errors"

func cloneFile(from, to string) error { return errors.ErrUnsupported }
