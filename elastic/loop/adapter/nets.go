package adapter

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/state"
)

// Nets lets a program train several models (nets) alternately, each with its own optimizer and Adapter,
// as in a GAN. All updates with the samples of one step form a single step of the group:
//
//	for shard := range Shards {
//		…; critic.Step     all-reduce and update of the critic
//		…; generator.Step  likewise, with the updated critic
//	}                      the group commits both
//
// Within that step a net may be updated several times or not at all, but equally often on all peers. If
// the ring breaks before the end, all nets are rolled back and the samples are assigned again, so every
// net uses each sample once.
type Nets struct {
	group *elastic.Group
	who   string
	bad   error
	all   []*Net
	sums  []elastic.Sum // hashes of the all-reduce results of this step
}

// A Net is the Group that the Adapter of one model sees.
type Net struct {
	nets    *Nets
	number  int // starting at 1
	state   elastic.State
	check   elastic.Check
	digest  []byte
	compare func(ids []string, all [][]byte) error

	stepped  bool         // the net was updated since the group's last step
	snapshot bytes.Buffer // the state before that, for rollback; empty if this peer is alone
}

// NewNets lets a group have several models. It is called before the first Shards. Errors begin with who,
// and errors about a saved state that does not match wrap bad.
func NewNets(g *elastic.Group, who string, bad error) (*Nets, error) {
	n := &Nets{group: g, who: who, bad: bad}
	if err := elastic.TakeTurns(g, n.commit); err != nil {
		return nil, err
	}
	g.SetState(n)
	g.SetCheck(elastic.Check{Reduced: n.reduced, State: n.state})
	return n, nil
}

// Add returns the group for one more model.
func (n *Nets) Add() *Net {
	n.all = append(n.all, &Net{nets: n, number: len(n.all) + 1})
	return n.all[len(n.all)-1]
}

// Group returns the group that all nets share.
func (t *Net) Group() *elastic.Group { return t.nets.group }

// Nets returns the Nets that t belongs to.
func (t *Net) Nets() *Nets { return t.nets }

// SetState sets this net's part of the group's State.
func (t *Net) SetState(s elastic.State) { t.state = s }

// SetCheck sets the hashes by which peers compare their copies of this net.
func (t *Net) SetCheck(c elastic.Check) { t.check = c }

// SetDigest is like elastic.Group.SetDigest, for this net only.
func (t *Net) SetDigest(mine []byte, compare func(ids []string, all [][]byte) error) {
	t.digest, t.compare = mine, compare
	var digests [][]byte
	for _, o := range t.nets.all {
		digests = append(digests, o.digest)
	}
	t.nets.group.SetDigest(Encode(digests), t.nets.compare)
}

func (t *Net) Alloc(bytes int) []byte { return t.nets.group.Alloc(bytes) }
func (t *Net) Free(b []byte)          { t.nets.group.Free(b) }
func (t *Net) Warn(text string)       { t.nets.group.Warn(text) }
func (t *Net) Accumulating() bool     { return t.nets.group.Accumulating() }

// Early calls elastic.Group.Early.
func (t *Net) Early() (*allreduce.Comm, elastic.Weights, bool) { return t.nets.group.Early() }

// Commit reduces and updates this net, within the step of the group. It returns false if the ring has
// broken, and so do all further calls until Shards yields the next samples.
func (t *Net) Commit(ctx context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error) {
	n := t.nets
	switch {
	case n.group.Local() > 1:
		return false, fmt.Errorf("%s: models that are updated alternately cannot take local steps: run them without -local", n.who)
	case n.group.OwnWeight() < 0:
		return false, fmt.Errorf("%s: a loop that updates several models alternately must take its samples from Group.Shards", n.who)
	}
	c, w, ok := n.group.Early()
	if !ok {
		return false, n.abort(ctx, elastic.ErrNoTurn)
	}
	if err := reduce(c, w); err != nil {
		return false, n.abort(ctx, err)
	}
	if t.check.Reduced != nil {
		n.sums = append(n.sums, t.named(t.check.Reduced())...)
	}
	if !t.stepped && c.Size() > 1 { // a single peer has no ring that could break
		t.snapshot.Reset()
		if err := t.state.Save(&t.snapshot); err != nil {
			return false, err
		}
	}
	t.stepped = true
	return true, apply()
}

// abort rolls back the group's step after an error. It returns nil if training can continue, as after a
// broken ring.
func (n *Nets) abort(ctx context.Context, err error) error {
	if e := n.restore(); e != nil {
		return e
	}
	if n.group.Again(ctx, err) || ctx.Err() == nil && n.group.Drained() {
		return nil
	}
	return fmt.Errorf("%s: %w", n.who, err)
}

// restore rolls all nets back to the beginning of the group's step.
func (n *Nets) restore() error {
	n.sums = n.sums[:0]
	for _, t := range n.all {
		if t.stepped && t.snapshot.Len() > 0 {
			if err := t.state.Load(&t.snapshot); err != nil {
				return err
			}
		}
	}
	n.dropSnapshots()
	return nil
}

// dropSnapshots discards the states that were saved for rollback.
func (n *Nets) dropSnapshots() {
	for _, t := range n.all {
		t.stepped = false
		t.snapshot.Reset()
	}
}

// commit ends the step of the group, if any net has stepped.
func (n *Nets) commit(ctx context.Context) error {
	if !slices.ContainsFunc(n.all, func(t *Net) bool { return t.stepped }) {
		return nil
	}
	counted, err := n.group.Commit(ctx, func(c *allreduce.Comm, _ elastic.Weights) error {
		return c.Barrier(ctx) // proves that all peers have made their updates
	}, func() error { n.dropSnapshots(); return nil })
	n.sums = n.sums[:0]
	if err == nil && !counted {
		err = n.restore()
	}
	return err
}

func (n *Nets) reduced() []elastic.Sum { return n.sums }

func (n *Nets) state() (all []elastic.Sum) {
	for _, t := range n.all {
		if t.check.State != nil {
			all = append(all, t.named(t.check.State())...)
		}
	}
	return all
}

// named adds the number of the net to the names of hashes.
func (t *Net) named(sums []elastic.Sum) []elastic.Sum {
	all := make([]elastic.Sum, len(sums))
	for i, s := range sums {
		all[i] = elastic.Sum{Part: fmt.Sprintf("%s in net %d", s.Part, t.number), Hash: s.Hash}
	}
	return all
}

// compare returns the first difference between the nets of peers.
func (n *Nets) compare(ids []string, all [][]byte) error {
	each := make([][][]byte, len(n.all))
	for i, b := range all {
		var digests [][]byte
		if err := json.Unmarshal(b, &digests); err != nil || len(digests) != len(n.all) {
			return fmt.Errorf("%s: this program trains %d models alternately, but the program of %s does not: start all peers with the same program", n.who, len(n.all), ids[i])
		}
		for k, d := range digests {
			each[k] = append(each[k], d)
		}
	}
	for k, t := range n.all {
		if err := t.compare(ids, each[k]); err != nil {
			return err
		}
	}
	return nil
}

const (
	netsMagic   = "RRSN"
	netsVersion = 1
)

// Save writes the states of all nets as of the group's last step. The format is "RRSN", a version, the
// number of nets, and each net's state as state.Encoder.Pieces writes it.
func (n *Nets) Save(w io.Writer) error {
	e := state.NewEncoder(w, netsMagic, netsVersion)
	e.Uint(4, uint64(len(n.all)))
	for _, t := range n.all {
		save := t.state.Save
		if t.stepped && t.snapshot.Len() > 0 {
			save = func(w io.Writer) error { _, err := w.Write(t.snapshot.Bytes()); return err }
		}
		if err := e.Pieces(save); err != nil {
			return err
		}
	}
	return e.Close()
}

// Load restores the state that Save wrote.
func (n *Nets) Load(r io.Reader) error {
	return n.load(r, func(t *Net, r io.Reader) error { return t.state.Load(r) })
}

func (n *Nets) load(r io.Reader, load func(*Net, io.Reader) error) error {
	d := state.NewDecoder(r, n.who, n.bad)
	d.Begin(netsMagic, netsVersion, ": it was saved by a program with only one model")
	if k := d.Uint(4); k != uint64(len(n.all)) {
		d.Fail("it has %d models, but this program has %d", k, len(n.all))
	}
	saved := make([][]byte, len(n.all))
	for i := range saved {
		saved[i] = d.Pieces()
	}
	if err := d.Close(); err != nil {
		return err
	}
	n.dropSnapshots()
	for i, t := range n.all {
		if err := load(t, bytes.NewReader(saved[i])); err != nil {
			return err
		}
	}
	return nil
}

// Resumable returns an error if training cannot resume from the state of a program with digest was.
func (n *Nets) Resumable(was []byte) error {
	var then [][]byte
	if err := json.Unmarshal(was, &then); err != nil || len(then) != len(n.all) {
		return fmt.Errorf("%s: the checkpoint has a different number of models than this program, which trains %d alternately", n.who, len(n.all))
	}
	for i, t := range n.all {
		var err error
		if s, ok := t.state.(elastic.Resumer); ok {
			err = s.Resumable(then[i])
		} else {
			err = t.compare([]string{"the checkpoint", "this peer"}, [][]byte{then[i], t.digest})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Resume is like Load, but calls Resume on each net that is an elastic.Resumer.
func (n *Nets) Resume(r io.Reader, was []byte) (changed string, err error) {
	var then [][]byte
	if err := json.Unmarshal(was, &then); was != nil && (err != nil || len(then) != len(n.all)) {
		return "", n.Resumable(was)
	}
	err = n.load(r, func(t *Net, r io.Reader) error {
		s, ok := t.state.(elastic.Resumer)
		if !ok {
			return t.state.Load(r)
		}
		var digest []byte
		if was != nil {
			digest = then[t.number-1]
		}
		other, err := s.Resume(r, digest)
		if other != "" && changed != "" {
			other = ", " + other
		}
		changed += other
		return err
	})
	return changed, err
}
