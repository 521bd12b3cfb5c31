package elastic

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A tally is a model that grows by its rate in each step.
type tally struct {
	rate  float64
	until func(g *Group) bool // the loop ends after the step for which this is true; nil: never

	sum, steps float64
	saved      bool
}

func (m *tally) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, m.sum) }
func (m *tally) Load(r io.Reader) error { return binary.Read(r, binary.LittleEndian, &m.sum) }

func (m *tally) train(ctx context.Context, g *Group) error {
	g.SetState(m)
	for _, err := range g.Shards(ctx, Samples{Count: 100, Batch: 20}) {
		if err == nil {
			err = Mean(ctx, g, []float64{1}, func([]float64) error { m.sum += m.rate; return nil })
		}
		if err != nil {
			return err
		}
		if m.until != nil && m.until(g) {
			break
		}
	}
	m.steps = float64(g.Steps())
	return g.Save(ctx, func() error { m.saved = true; return nil })
}

// A listening is a Config.Report that delivers the peer's address.
type listening chan string

func (l listening) Write(line []byte) (int, error) {
	var e event.Event
	if json.Unmarshal(line, &e) == nil && e.Kind == event.Listening {
		l <- e.Addr
	}
	return len(line), nil
}

// Whatever a guest's program does, the owner's program ends well and saves the owner's model.
//
// Promise: guests.
func TestOwnerPrevails(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	secret, foreign := []byte("the secret of the owner"), t.TempDir()
	solo := Config{Checkpoint: Checkpoint{Dir: foreign}, Membership: membership.Config{Secret: []byte("the secret of another run"), Found: true}}
	if err := Run(t.Context(), solo, (&tally{rate: 1000, until: func(g *Group) bool { return g.Steps() == 5000 }}).train); err != nil {
		t.Fatal(err)
	}
	trains := func(rate float64) func(context.Context, Config, func()) error {
		return func(ctx context.Context, c Config, done func()) error {
			together := 0
			return Run(ctx, c, (&tally{rate: rate, until: func(*Group) bool {
				if together++; together == 300 {
					done()
				}
				return false
			}}).train)
		}
	}
	for name, tt := range map[string]struct {
		size, peers int // that the run starts with, and of the guest
		guest       func(ctx context.Context, c Config, done func()) error
		want        string // in the guest's error
	}{
		"goes on for longer":        {1, 1, trains(1), "the owner's loop has ended"},
		"diverges, as the majority": {1, 2, trains(2), "the owner's loop has ended"},
		"brings a checkpoint": {2, 1, func(ctx context.Context, c Config, done func()) error {
			c.Size, c.Checkpoint.Dir = 2, foreign
			return trains(1)(ctx, c, done)
		}, "the owner's loop has ended"},
		"is no trainer": {1, 1, func(ctx context.Context, c Config, done func()) error {
			defer done()
			n, err := membership.Start(ctx, c.Membership)
			if err != nil {
				return err
			}
			v, err := n.Next(ctx, 0)
			n.Finish(membership.End{Group: v.Group, Epoch: v.Epoch})
			return errors.Join(err, n.Close(), errors.New("it was in"))
		}, "it was in"},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var ready atomic.Int32 // peers of the guest that have done what they are to do
			var peers sync.WaitGroup
			defer peers.Wait()
			at, owner := make(listening, 8), &tally{rate: 1, until: func(*Group) bool { return int(ready.Load()) == tt.peers }}
			peers.Go(func() {
				c := Config{Size: tt.size, Silence: time.Minute, OnDivergence: "stop", Report: at, Dealing: Dealing{Shares: "even"}}
				c.Membership = membership.Config{Run: "r", Secret: secret, Found: true}
				if err := Run(ctx, c, owner.train); err != nil || !owner.saved || owner.sum != owner.steps {
					t.Errorf("the owner: %v, %+v", err, owner)
				}
			})
			ticket, _ := membership.Invite(secret, "r", []string{<-at}, membership.Invitation{Expires: time.Now().Add(time.Hour)})
			credential, addr, err := ticket.Redeem(ctx)
			if err != nil {
				cancel()
				t.Fatal(err)
			}
			for range tt.peers {
				peers.Go(func() {
					c := Config{Silence: time.Minute, Membership: membership.Config{Run: "r", Secret: credential, Join: []string{addr}}}
					err := tt.guest(ctx, c, func() { ready.Add(1) })
					if err == nil || !strings.Contains(err.Error(), tt.want) {
						t.Errorf("the guest: %v, want %q", err, tt.want)
					}
				})
			}
		})
	}
}

// asGuest replaces the secret of a peer by a guest's credential, which a peer of an earlier run with that secret gives.
// It needs real time, since a ticket is redeemed through the sockets of this machine.
func asGuest(t *testing.T, m *membership.Config) {
	n, err := membership.Start(t.Context(), membership.Config{Run: m.Run, Secret: m.Secret, Found: true})
	if err == nil {
		defer n.Close()
		ticket, _ := membership.Invite(m.Secret, n.Run(), []string{n.Addr()}, membership.Invitation{Expires: time.Now().Add(time.Hour)})
		m.Secret, _, err = ticket.Redeem(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
}
