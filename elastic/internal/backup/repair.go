package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
)

// ErrNoHost reports that there is no target for a copy.
var ErrNoHost = errors.New("the run has no other host now")

// Repair makes sure that one of the targets has each saved file and each copy that this host has, or a later version.
// All hosts call it when the run's peers have changed, so a file needs neither its writer nor its first two hosts.
func (r *Record) Repair(ctx context.Context, targets []Target) error {
	held := r.read().held
	newestFirst := slices.SortedFunc(maps.Values(held), func(a, b description) int { return cmp.Compare(b.saved, a.saved) })

	work := repair{targets: slices.Clone(targets), failure: ErrNoHost}
	var first error
	for _, d := range newestFirst {
		d.isRepair = true
		if d.isAt(d.path) && !work.secure(ctx, d) && first == nil {
			first = fmt.Errorf("%s: %w", d.path, work.failure)
		}
	}
	return first
}

// A repair is the state of one call of Repair.
type repair struct {
	targets []Target // without those that have failed
	failure error    // the last one
}

// secure reports whether a target has a file in the end.
func (r *repair) secure(ctx context.Context, d description) bool {
	has := func(t Target) error { return t.ask(ctx, http.MethodGet, d, nil) }
	takes := func(t Target) error { return t.send(ctx, d) }
	return r.tryEach(has) || r.tryEach(takes)
}

// tryEach stops at the first target for which request succeeds. That one is tried first for the next file.
func (r *repair) tryEach(request func(Target) error) bool {
	for i := 0; i < len(r.targets); {
		switch err := request(r.targets[i]); err {
		case nil:
			r.targets[0], r.targets[i] = r.targets[i], r.targets[0]
			return true
		case errLacks:
			i++
		default:
			r.failure = err
			r.targets = slices.Delete(r.targets, i, i+1)
		}
	}
	return false
}
