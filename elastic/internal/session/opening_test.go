package session

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// fickle is a transport whose peers are named for what a dial to them does.
type fickle struct{ ring.Transport }

func (fickle) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	switch e.Peer {
	case "opens":
		return nil, nil
	case "refuses":
		return nil, errors.New("that view is over")
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestWhichLinksAreBroken(t *testing.T) {
	const patience = 4 * time.Second
	for name, tt := range map[string]struct {
		lasts        time.Duration
		blamesErrors bool
		want         []string
	}{
		"another view comes soon": {lasts: patience / 2},
		"the time is up":          {lasts: 2 * patience, want: []string{"hangs"}},
		"rings keep failing":      {lasts: patience / 2, blamesErrors: true, want: []string{"refuses"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			peers := map[string]meta{"self": {Place: "a"}, "neighbour": {Place: "a"}, "opens": {Place: "b"}, "refuses": {Place: "c"}, "hangs": {Place: "d"}}
			s := &Session{Links: fickle{}, book: &addressBook{peers: peers}}
			o := s.BeginOpening(membership.View{Epoch: 7}, "self", OpeningConfig{patience, tt.blamesErrors, func() bool { return true }})

			ctx, cancel := context.WithTimeout(t.Context(), tt.lasts)
			defer cancel()
			for _, peer := range []string{"neighbour", "opens", "refuses", "hangs"} {
				go o.Dial(ctx, ring.Edge{Self: "self", Peer: peer})
			}
			<-ctx.Done()
			synctest.Wait()

			if got, _ := s.unreached(7); !slices.Equal(got, tt.want) {
				t.Errorf("%s: %v are unreached, want %v", name, got, tt.want)
			}
			if got, _ := s.unreached(8); got != nil {
				t.Errorf("%s: %v are unreached in a later view", name, got)
			}
		})
	}
}
