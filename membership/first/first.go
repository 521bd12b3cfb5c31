// Package first races several attempts with staggered starts, and takes the first that succeeds.
//
// This package serves ringrun itself. Training programs do not need to import it.
package first

import (
	"context"
	"time"
)

// A Race runs alternative ways to get a T concurrently: routes to a peer, addresses of a group,
// transports of a link. Its zero value starts all of them at once.
type Race[T any] struct {
	Pause time.Duration    // delay before the next way starts; a failure starts it at once
	Drop  func(T)          // releases the results of ways that succeed too late; may be nil
	Ends  func(error) bool // reports whether an error ends the whole race; may be nil
}

// Run returns the result of the first way that succeeds, and cancels the others. If none does, it
// returns each way's error, nil for one that never started. It waits for all started ways to return.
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
