package local

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A crew is peers with an Outer each, on a network in memory.
type crew struct {
	t      *testing.T
	epoch  uint64
	comms  []*allreduce.Comm
	narrow [][]float32 // of each peer, one tensor,
	wide   [][]float64 // and another
	outers []*Outer
}

// A carrier has ordinary memory.
type carrier struct{ method compress.Method }

func (c carrier) Alloc(bytes int) []byte {
	return allreduce.Of(make([]float64, (bytes+7)/8)).Bytes()[:bytes]
}
func (c carrier) Method() compress.Method { return c.method }

const narrowLen, wideLen = 3*leastPart + 11, 5

func newCrew(t *testing.T, peers int, opts ...Option) *crew {
	return newCrewBy(t, peers, false, opts...)
}

// newCrewBy lets differences travel by a method.
func newCrewBy(t *testing.T, peers int, method bool, opts ...Option) *crew {
	c := &crew{t: t}
	for range peers {
		narrow, wide := make([]float32, narrowLen), make([]float64, wideLen)
		for i := range narrow {
			narrow[i] = float32(i%7) / 4
		}
		by := carrier{}
		if method {
			by.method = &plain{}
		}
		o, err := NewOuter(by, []Tensor{
			{"narrow", []int{narrowLen}, func() allreduce.Vector { return allreduce.Of(narrow) }},
			{"wide", []int{wideLen}, func() allreduce.Vector { return allreduce.Of(wide) }},
		}, opts...)
		if err != nil {
			t.Fatal(err)
		}
		c.narrow, c.wide, c.outers = append(c.narrow, narrow), append(c.wide, wide), append(c.outers, o)
	}
	c.open()
	return c
}

// open gives the peers a new ring; the old one breaks.
func (c *crew) open() {
	for _, old := range c.comms {
		old.Close()
	}
	ids := make([]string, len(c.outers))
	for i := range ids {
		ids[i] = fmt.Sprint("p", i)
	}
	c.epoch++
	net := ringtest.NewNet(ringtest.Options{})
	c.comms = make([]*allreduce.Comm, len(ids))
	c.each(func(i int) error {
		r, err := ring.Open(c.t.Context(), ring.Config{Self: ids[i], Peers: ids, Epoch: c.epoch, Transport: net.Transport(ids[i])})
		if err == nil {
			c.comms[i] = allreduce.New(r, allreduce.Config{})
			c.t.Cleanup(func() { c.comms[i].Close() })
		}
		return err
	})
}

func (c *crew) each(f func(i int) error) {
	c.t.Helper()
	var wg sync.WaitGroup
	errs := make([]error, len(c.outers))
	for i := range errs {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
}

// learn changes the weights of one peer and returns by how much.
func (c *crew) learn(i int, rng *rand.Rand) float64 {
	by := float64(rng.IntN(64)-32) / 64 // sums of these are exact
	for j := range c.narrow[i] {
		c.narrow[i][j] += float32(by)
	}
	for j := range c.wide[i] {
		c.wide[i][j] += by
	}
	return by
}

// reduce ends a round in which each peer has one of the weights.
func (c *crew) reduce(whole bool, mine ...float64) {
	c.t.Helper()
	c.each(func(i int) error {
		err := c.outers[i].Reduce(c.t.Context(), c.comms[i], weightsOf(whole, mine, i))
		if err == nil {
			c.outers[i].Apply()
			if m := c.outers[i].carrier.Method(); m != nil {
				m.Keep()
			}
		}
		return err
	})
}

func weightsOf(whole bool, mine []float64, i int) elastic.Weights {
	w := elastic.Weights{Mine: mine[i], Whole: whole}
	for _, m := range mine {
		w.Total += m
	}
	return w
}

// equal fails if the peers do not hold the same bits, of the weights or of what they share.
func (c *crew) equal(weights bool) {
	c.t.Helper()
	for i, o := range c.outers {
		var mine, first bytes.Buffer
		if err := errors.Join((&Model{outer: o}).Save(&mine), (&Model{outer: c.outers[0]}).Save(&first)); err != nil {
			c.t.Fatal(err)
		}
		if !bytes.Equal(mine.Bytes(), first.Bytes()) {
			c.t.Fatalf("peer %d does not share the state of peer 0", i)
		}
		if weights && !(slices.Equal(c.narrow[i], c.narrow[0]) && slices.Equal(c.wide[i], c.wide[0])) {
			c.t.Fatalf("peer %d has other weights than peer 0", i)
		}
	}
}

// The global weights moves as in DiLoCo, by the mean over samples; a peer without samples counts
// nothing, whatever it has made of its weights.
func TestNesterov(t *testing.T) {
	c := newCrew(t, 3, Nesterov(0.7, 0.9))
	anchor, velocity := 0.0, 0.0
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5 {
		a, b := c.learn(0, rng), c.learn(1, rng)
		c.wide[2][0], c.narrow[2][7] = math.NaN(), 1e30
		c.reduce(false, 3, 1, 0)
		c.equal(true)
		d := -(3*a + b) / 4
		velocity = 0.9*velocity + d
		anchor -= 0.7 * (d + 0.9*velocity)
		if got := c.wide[1][0]; math.Abs(got-anchor) > 1e-6 {
			t.Fatalf("the weight is %v, want %v", got, anchor)
		}
		if got := float64(c.narrow[1][0]); math.Abs(got-anchor) > 1e-6 {
			t.Fatalf("the weight is %v, want %v", got, anchor)
		}
	}
}

// Whatever is on its way when, and though rings break, nothing that was learned is lost, and
// nothing counts twice: with plain means, the end is the beginning and the mean of all that
// the peers have learned.
func TestDelayLosesNothing(t *testing.T) {
	for _, method := range []bool{false, true} {
		t.Run(fmt.Sprint("method=", method), func(t *testing.T) {
			const peers, steps, delay = 2, 8, 5
			c := newCrewBy(t, peers, method, Average(), Delay(delay))
			rng := rand.New(rand.NewPCG(3, 4))
			shares := []float64{1, 1}
			want, held := 0.0, false
			for round := range 12 {
				whole := round%4 == 3
				for left := steps - 1; left >= 0; left-- {
					for i, o := range c.outers {
						want += c.learn(i, rng) / peers
						o.Advance(left, func() (*allreduce.Comm, elastic.Weights, bool) {
							return c.comms[i], weightsOf(whole, shares, i), round != 5 || i == 0
						})
					}
					if round%3 == 1 && left == 2 {
						c.open()
					}
				}
				if got := c.outers[0].inFlight.early; (got > 0) == whole {
					t.Errorf("round %d: %d parts have left early", round, got)
				}
				if round == 2 {
					c.open()
				}
				c.reduce(whole, shares...)
				c.equal(whole)
				held = held || !slices.Equal(c.narrow[0], c.narrow[1])
				if whole && (math.Abs(c.wide[0][3]-want) > 1e-6 || math.Abs(float64(c.narrow[0][narrowLen-1]-c.narrow[0][narrowLen-1-7])) > 1e-6) {
					t.Fatalf("round %d: the weight is %v, want %v", round, c.wide[0][3], want)
				}
			}
			if !held {
				t.Errorf("no peer has ever held anything back")
			}
		})
	}
}

// A state may come while a method sums in the background, on a ring that has broken. When it is
// loaded that has ended, and the method can forget: with the race detector this fails if not.
func TestStateWhileAMethodSums(t *testing.T) {
	c := newCrewBy(t, 2, true, Delay(3))
	var saved bytes.Buffer
	if err := (&Model{outer: c.outers[1]}).Save(&saved); err != nil {
		t.Fatal(err)
	}
	o, p := c.outers[0], c.outers[0].carrier.Method().(*plain)
	o.Advance(1, func() (*allreduce.Comm, elastic.Weights, bool) {
		return c.comms[0], weightsOf(false, []float64{1, 1}, 0), true
	})
	if len(o.inFlight.works) != 1 {
		t.Fatalf("%d sums have begun, want 1", len(o.inFlight.works))
	}
	go c.comms[0].Close()
	if err := (&Model{outer: o}).Load(&saved); err != nil {
		t.Fatal(err)
	}
	if p.Forget(); p.sums != 0 {
		t.Errorf("%d sums go on", p.sums)
	}
}

// plain is a method that leaves nothing out.
type plain struct {
	kept int
	sums int // in progress
}

func (p *plain) Name() string { return "plain" }
func (p *plain) Keep()        { p.kept++ }
func (p *plain) Missed()      { p.kept++ }
func (p *plain) Forget()      { p.kept = 0 }
func (p *plain) Sum(ctx context.Context, c *allreduce.Comm, s compress.Step, tensors []compress.Tensor) error {
	p.sums++
	defer func() { p.sums-- }()
	if s.By != 1 || s.Number != uint64(p.kept) || len(tensors) != 2 || tensors[1].Name != "wide" || len(tensors[1].From) != wideLen {
		return fmt.Errorf("step %+v of %v", s, tensors)
	}
	for _, t := range tensors {
		if err := c.AllReduce(ctx, allreduce.Of(t.To), allreduce.Sum); err != nil {
			return err
		}
	}
	return nil
}

// A newcomer goes on from what the others share, and what it had learned is gone.
func TestState(t *testing.T) {
	c := newCrew(t, 2)
	rng := rand.New(rand.NewPCG(5, 6))
	c.learn(0, rng)
	c.learn(1, rng)
	c.reduce(false, 1, 1)
	var saved bytes.Buffer
	if err := (&Model{outer: c.outers[0]}).Save(&saved); err != nil {
		t.Fatal(err)
	}
	late := newCrew(t, 1)
	before := slices.Clone(late.narrow[0])
	for _, bad := range [][]byte{saved.Bytes()[:saved.Len()-1], saved.Bytes()[:9], append([]byte("RRST"), saved.Bytes()[4:]...)} {
		if err := (&Model{outer: late.outers[0]}).Load(bytes.NewReader(bad)); !errors.Is(err, ErrState) || !slices.Equal(late.narrow[0], before) {
			t.Errorf("%d bytes: error %v", len(bad), err)
		}
	}
	late.learn(0, rng)
	if err := (&Model{outer: late.outers[0]}).Load(&saved); err != nil {
		t.Fatal(err)
	}
	c.narrow, c.wide, c.outers = append(c.narrow, late.narrow...), append(c.wide, late.wide...), append(c.outers, late.outers...)
	c.equal(true)
	c.open()
	c.learn(2, rng)
	c.reduce(true, 1, 1, 2)
	c.equal(true)
}

func TestOptionsAreChecked(t *testing.T) {
	w := []float32{1}
	tensors := []Tensor{{"w", []int{1}, func() allreduce.Vector { return allreduce.Of(w) }}}
	for _, o := range []Option{Nesterov(0, 0.9), Nesterov(1, 1), Nesterov(1, -1), Nesterov(math.NaN(), 0), Delay(-1)} {
		if _, err := NewOuter(carrier{}, tensors, o); err == nil {
			t.Errorf("no error")
		}
	}
	if _, err := NewOuter(carrier{}, nil); err == nil {
		t.Errorf("no error without weights")
	}
	if s := Describe(Delay(5)); s != "rate 0.7, momentum 0.9, delay 5" {
		t.Errorf("the options are %q", s)
	}
}

// A round that was cut short moves the weights by its own differences alone, and leaves the velocity to the next.
func TestShortRound(t *testing.T) {
	c := newCrew(t, 1, Nesterov(0.5, 0.5))
	o, wide := c.outers[0], c.wide[0]
	for i, tt := range []struct {
		short         bool
		learned, want float64
	}{{false, 8, 6}, {true, 2, 7}, {true, 0, 7}, {false, 0, 8}} {
		wide[0] += tt.learned
		if err := o.Reduce(t.Context(), c.comms[0], elastic.Weights{Mine: 1, Total: 1, Short: tt.short}); err != nil {
			t.Fatal(err)
		}
		if o.Apply(); wide[0] != tt.want {
			t.Errorf("round %d: the weight is %v, want %v", i+1, wide[0], tt.want)
		}
	}
}

// TestStateOfVersion1 checks that a state of the first releases continues with the rule that it had there.
func TestStateOfVersion1(t *testing.T) {
	const state = "RRLO\x01\x00\x00\x00" + "\x01\x00\x00\x00\x00\x00\x00\x00" + "\x07\x00\x00\x00\x00\x00\x00\x00" +
		"\x00\x00\x80\x3f" + "\x00\x00\x00\x40" // the velocity 1 and the weight 2
	for want, opts := range map[rule][]Option{{rate: 0.7, momentum: 0.9}: nil, {rate: 1}: {Average()}} {
		w := []float32{0}
		o, err := NewOuter(carrier{}, []Tensor{{"w", []int{1}, func() allreduce.Vector { return allreduce.Of(w) }}}, opts...)
		if err == nil {
			err = (&Model{outer: o}).Load(bytes.NewBufferString(state))
		}
		if err != nil {
			t.Fatal(err)
		}
		if o.rule != want || o.rounds != 7 || o.velocity[0] != 1 || w[0] != 2 {
			t.Errorf("rule %#v, %d rounds, velocity %v, weight %v", o.rule, o.rounds, o.velocity, w)
		}
	}
}

// A new run averages. A checkpoint that was written with the default of release 8131332e keeps its momentum.
func TestDefaultRule(t *testing.T) {
	w := []float32{0}
	o, err := NewOuter(carrier{}, []Tensor{{"w", []int{1}, func() allreduce.Vector { return allreduce.Of(w) }}})
	if err != nil {
		t.Fatal(err)
	}
	save := func() []byte {
		var b bytes.Buffer
		if err := o.Save(&b); err != nil {
			t.Fatal(err)
		}
		return b.Bytes()
	}
	load := func(name string, state []byte, want rule) {
		if err := o.Load(bytes.NewReader(state), func() error { return nil }); err != nil || o.rule != want {
			t.Errorf("%s: rule %#v, want %#v; error %v", name, o.rule, want, err)
		}
	}

	load("no state", nil, rule{rate: 1, usual: true})
	load("the state of a new run", save(), rule{rate: 1})

	stored := save()
	clear(stored[len(stored)-binary.Size(tail{}):])
	inherited := rule{rate: 0.7, momentum: 0.9, usual: true}
	load("a stored state", stored, inherited)
	load("that state, saved again", save(), inherited)
}
