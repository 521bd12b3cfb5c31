package adapter

import (
	"context"

	"github.com/ringrun/ringrun/elastic"
)

// Join wraps elastic.Run for a program that runs its loop in the calling function, not in a callback.
// The program calls leave once, after its loop, with the loop's error; leave returns the error of the
// run. inside is the context for the loop.
func Join(ctx context.Context, cfg elastic.Config) (inside context.Context, g *elastic.Group, leave func(error) error, err error) {
	joined := make(chan struct{})
	loopResult := make(chan error, 1)
	runResult := make(chan error, 1)

	// The callback stands in for the caller's loop: it blocks until leave is called.
	go func() {
		runResult <- elastic.Run(ctx, cfg, func(ctx context.Context, group *elastic.Group) error {
			inside = ctx
			g = group
			close(joined)
			return <-loopResult
		})
	}()

	// Run returns without calling the callback if this peer cannot join.
	select {
	case err := <-runResult:
		return nil, nil, nil, err
	case <-joined:
	}

	leave = func(err error) error {
		loopResult <- err
		return <-runResult
	}
	return inside, g, leave, nil
}
