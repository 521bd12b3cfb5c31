// Package first tries several ways at once, and takes the first that succeeds.
package first

import (
	"context"
	"time"
)

// A Race tries several ways to get a T: routes to a peer, addresses of a group, transports of a
// link. Its zero value lets all ways begin at once.
type Race[T any] struct {
	Pause time.Duration    // until the next way begins, unless the one before has failed
	Drop  func(T)          // releases the results of ways that succeed too late; may be nil
	Ends  func(error) bool // whether no other way is worth trying after this error; may be nil
}

// Run returns what the first way gives that succeeds, or why each has failed: nil for one that was
// not begun. The other ways are cancelled then, and Run returns when all have ended.
func (r Race[T]) Run(ctx context.Context, ways ...func(context.Context) (T, error)) (first T, errs []error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		way int
		got T
		err error
	}
	results, errs := make(chan result), make([]error, len(ways))
	next := time.NewTimer(0)
	defer next.Stop()
	won, over, started, running := false, false, 0, 0
	for running > 0 || !over && started < len(ways) {
		begin := next.C
		if over || started == len(ways) {
			begin = nil
		}
		select {
		case <-begin:
			way := started
			go func() {
				got, err := ways[way](ctx)
				results <- result{way, got, err}
			}()
			started++
			running++
			next.Reset(r.Pause)
		case got := <-results:
			running--
			errs[got.way] = got.err
			switch {
			case got.err == nil && !won:
				first, won, over = got.got, true, true
			case got.err == nil && r.Drop != nil:
				r.Drop(got.got)
			case got.err != nil && r.Ends != nil && r.Ends(got.err):
				over = true
			}
			if over {
				cancel()
			}
			next.Reset(0)
		}
	}
	if won {
		return first, nil
	}
	return first, errs
}
