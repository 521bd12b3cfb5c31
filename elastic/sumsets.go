package elastic

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/secure"
)

// A setSum is one peer's side of a Group.Sum over named sets. The peers of each set divide its batches evenly, and one
// all-reduce adds up the results. The zero value is a peer that has not asked for the sum, and adds nothing.
type setSum struct {
	samples Samples
	compute func(from, to int) (Summand, error)

	// result is that of the last call of part, which had these arguments. Another view may need it again.
	result       Summand
	index, peers int
	isSpent      bool // the result has been in a masked sum
}

// A setOffer is what the other peers must know of a setSum. It has no results.
type setOffer struct {
	Set          string
	Count, Batch int
	Numbers      int
	Shape        string
	Spent        bool
	IsOpen       bool // its peer has SecureOff
}

// sumOwn computes all batches on this peer.
func sumOwn(s Samples, compute func(from, to int) (Summand, error)) (Summand, error) {
	return (&setSum{samples: s, compute: compute}).part(0, 1)
}

// maxSummand bounds the numbers that a peer without samples allocates on the word of another.
const maxSummand = 1 << 27

// total returns the sum over all sets of a generation.
func (s *setSum) total(ctx context.Context, m *member, gen *generation) (Summand, error) {
	mine := setOffer{Set: s.samples.Set, Count: s.samples.Count, Batch: s.samples.Batch, Spent: s.isSpent, IsOpen: m.cfg.Secure == SecureOff}
	offers, err := gatherJSON(ctx, gen.comm, mine)
	if err != nil {
		return Summand{}, err
	}
	holders, err := holdersOf(offers, ids(gen.view))
	if err != nil {
		return Summand{}, cmp.Or[error](dismissUnlikeOffers(ctx, m, gen, offers), incompatible{err})
	}

	isSpent := slices.ContainsFunc(offers, func(o setOffer) bool { return o.Spent })
	masks := gen.masks
	if masks == nil && !isSpent {
		if masks, err = masksForOffers(ctx, m, gen, offers, len(holders)); err != nil {
			return Summand{}, err
		}
	}

	var own Summand
	if ranks := holders[mine.Set]; mine.Count > 0 {
		before := m.setPhase(Computing)
		own, err = s.part(slices.Index(ranks, gen.rank), len(ranks))
		m.setPhase(before)
	}
	if err != nil {
		return Summand{}, err
	}

	mine.Numbers, mine.Shape = len(own.Sums), own.Shape
	offers, err = gatherJSON(ctx, gen.comm, mine)
	if err != nil {
		return Summand{}, err
	}
	total, err := emptyTotal(offers)
	if err != nil {
		return Summand{}, cmp.Or[error](dismissUnlikeOffers(ctx, m, gen, offers), incompatible{err})
	}

	warnOfUnevaluated(m, offers)
	if len(holders) < gen.leastSets || isSpent {
		m.warnOfSets(fmt.Sprintf("the evaluation after step %d gives NaN: the secure sum needs %d sets in it, and allows no second attempt", m.sampler.Steps, max(gen.leastSets, leastSecure)))
		total.Sums = slices.Repeat([]float64{math.NaN()}, len(total.Sums))
		return total, nil
	}

	s.isSpent = masks != nil
	copy(total.Sums, own.Sums)
	return total, masks.SumPrecisely(ctx, gen.comm, allreduce.Of(total.Sums))
}

// masksForOffers applies the rule of consent.go to a sum in a generation without masks, as before the program has named the
// set that it trains on. It returns nil if the sum may be open.
func masksForOffers(ctx context.Context, m *member, gen *generation, offers []setOffer, sets int) (*secure.Masks, error) {
	var protected []string
	for _, o := range offers {
		if o.Count > 0 && !o.IsOpen {
			protected = append(protected, o.Set)
		}
	}
	if len(protected) == 0 || !slices.ContainsFunc(offers, func(o setOffer) bool { return o.Set != "" && o.Set != protected[0] }) {
		return nil, nil
	}

	if sets < leastSecure {
		lastBarrier(ctx, gen.comm)
		return nil, incompatible{refuseOpenSums(tooFewSets(sets), protected)}
	}

	// The states are not part of the keys, since a program may have changed its own since they were made equal.
	return exchangeKeys(ctx, m, gen, func(io.Writer) error { return nil })
}

// part returns the sum over the batches of one of a set's peers.
func (s *setSum) part(index, peers int) (Summand, error) {
	if s.index == index && s.peers == peers {
		return s.result, nil
	}

	var sum Summand
	count, batch := s.samples.Count, min(s.samples.Batch, max(s.samples.Count, 1))
	for from := index * batch; from < count; from += peers * batch {
		one, err := s.compute(from, min(from+batch, count))
		if err != nil {
			return Summand{}, err
		}

		if sum.Sums == nil {
			sum = Summand{Sums: make([]float64, len(one.Sums)), Shape: one.Shape}
		}
		if len(one.Sums) != len(sum.Sums) {
			return Summand{}, fmt.Errorf("elastic: Sum: one batch gives %d numbers, and another %d", len(sum.Sums), len(one.Sums))
		}
		for i, x := range one.Sums {
			sum.Sums[i] += x
		}
	}

	s.result = sum
	s.index, s.peers = index, peers
	return sum, nil
}

// dismissUnlikeOffers calls member.dismissUnlike for the samples of each set, and for the shapes of the results.
func dismissUnlikeOffers(ctx context.Context, m *member, gen *generation, offers []setOffer) error {
	shapes := make([]string, len(offers))
	samples := map[string][]string{}
	for rank, o := range offers {
		if o.Numbers != 0 {
			shapes[rank] = describeShape(o.Numbers, o.Shape)
		}
		if samples[o.Set] == nil {
			samples[o.Set] = make([]string, len(offers))
		}
		if o.Count > 0 {
			samples[o.Set][rank] = fmt.Sprintf("%d samples in batches of %d", o.Count, o.Batch)
		}
	}

	for _, set := range slices.Sorted(maps.Keys(samples)) {
		if err := m.dismissUnlike(ctx, gen, fmt.Sprintf("Sum: set %q has", set), samples[set]); err != nil {
			return err
		}
	}
	return m.dismissUnlike(ctx, gen, "Sum: a batch gives", shapes)
}

func describeShape(numbers int, shape string) string {
	return strings.TrimSpace(fmt.Sprintf("%d numbers %s", numbers, shape))
}

// holdersOf returns the ranks that have samples of each set.
func holdersOf(offers []setOffer, ids []string) (map[string][]int, error) {
	holders := map[string][]int{}
	for rank, o := range offers {
		if o.Count <= 0 {
			continue
		}

		holders[o.Set] = append(holders[o.Set], rank)
		if first := holders[o.Set][0]; o.Count != offers[first].Count || o.Batch != offers[first].Batch {
			return nil, fmt.Errorf("elastic: Sum: set %q has %d samples in batches of %d on %s, and %d in batches of %d on %s: give other data another name",
				o.Set, offers[first].Count, offers[first].Batch, ids[first], o.Count, o.Batch, ids[rank])
		}
	}
	return holders, nil
}

// emptyTotal returns zeros in the shape that the results of all sets must have.
func emptyTotal(offers []setOffer) (Summand, error) {
	longest := slices.MaxFunc(offers, func(a, b setOffer) int { return a.Numbers - b.Numbers })
	for _, o := range offers {
		if o.Numbers < 0 || o.Numbers > maxSummand {
			return Summand{}, fmt.Errorf("elastic: Sum: set %q gives %d numbers, but the limit is %d", o.Set, o.Numbers, maxSummand)
		}
		if o.Numbers > 0 && (o.Numbers != longest.Numbers || o.Shape != longest.Shape) {
			return Summand{}, fmt.Errorf("elastic: Sum: the results of sets %q and %q have different shapes", o.Set, longest.Set)
		}
	}
	return Summand{Sums: make([]float64, longest.Numbers), Shape: longest.Shape}, nil
}

// warnOfUnevaluated names the sets of the run of which no peer takes part in a sum.
func warnOfUnevaluated(m *member, offers []setOffer) {
	var absent []string
	for _, set := range m.monitor.knownSets() {
		takesPart := func(rank int) bool { return rank < len(offers) && offers[rank].Set != "" }
		if !slices.ContainsFunc(m.sampler.Holders(set.Name), takesPart) {
			absent = append(absent, set.Name)
		}
	}

	if len(absent) > 0 {
		m.warnOfSets(fmt.Sprintf("the evaluation after step %d lacks %s", m.sampler.Steps, nameSets(absent)))
	}
}

// gatherJSON returns a value of each peer, by rank.
func gatherJSON[T any](ctx context.Context, c *allreduce.Comm, mine T) ([]T, error) {
	text, err := json.Marshal(mine)
	if err != nil {
		return nil, err
	}
	texts, err := c.Gather(ctx, text)
	if err != nil {
		return nil, err
	}

	all := make([]T, len(texts))
	for rank, text := range texts {
		if err := json.Unmarshal(text, &all[rank]); err != nil {
			return nil, fmt.Errorf("elastic: the message of rank %d: %w", rank, err)
		}
	}
	return all, nil
}
