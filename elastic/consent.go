package elastic

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/membership/input"
)

// This file decides whether the sums of a view are masked. All peers decide alike, from their statuses, before a state or a
// gradient is sent. A set is protected unless each of its peers has SecureOff:
//
//	no set is protected, or all peers hold the same set   the sums are open
//	otherwise, if a secure sum is possible                they are masked
//	otherwise                                             the run, or a newcomer, is refused

// SecureOff is the Config.Secure of a site that lets the other sites see its gradients.
const SecureOff = -1

// A demand is what the sites ask of each sum. The zero value allows open sums.
type demand struct {
	// Least is the number of sets that a sum must have.
	Least int `json:",omitempty"`
	// AllSets is set if it must also have every set that takes part in the epoch.
	AllSets bool `json:",omitempty"`
}

func (d demand) and(other demand) demand {
	return demand{Least: max(d.Least, other.Least), AllSets: d.AllSets || other.AllSets}
}

// setsOf returns the number of sets that a sum must have in an epoch with this layout.
func (d demand) setsOf(layout sampler.Layout) int {
	if d.AllSets {
		return max(d.Least, len(layout))
	}
	return d.Least
}

// demandOf returns the demand on the sums of a view, or an error if that cannot be met.
func demandOf(all []status) (d demand, err error) {
	for _, s := range all {
		d = d.and(s.Demand).and(demand{Least: s.Secure})
	}
	if slices.ContainsFunc(all, lacksSet) {
		return d, nil // the steps come later, and setSum.total decides for an evaluation
	}

	sets, isShared := countSets(all)
	if !isShared {
		return d, nil
	}
	if slices.ContainsFunc(all, func(s status) bool { return s.Holding.Count != 0 && s.Secure == 0 }) {
		d = d.and(demand{Least: leastSecure, AllSets: true})
	}
	if d.Least == 0 {
		return d, nil
	}

	if sets < leastSecure {
		return d, refuseOpenSums(tooFewSets(sets)+", and start with -min-n 3 to wait for them", protectedSets(all))
	}
	for _, s := range all {
		switch h := s.Holding; {
		case h.Obstacle != "":
			return d, refuseOpenSums(h.Obstacle, protectedSets(all))
		case d.AllSets && h.Enough > 0 && h.Enough < leastSecure:
			return d, refuseOpenSums(fmt.Sprintf("cannot go on with as few sets as -min-n %d allows: raise that option, or leave it out", h.Enough), protectedSets(all))
		}
	}
	return d, nil
}

// countSets returns the number of sets that the next step will have, counting those that it waits for. isShared reports
// whether its sum would reach a peer that does not hold all of them.
func countSets(all []status) (sets int, isShared bool) {
	names := map[string]bool{}
	awaited := 0
	for _, s := range all {
		h := s.Holding
		if h.Count != 0 {
			names[h.Name] = true
		}
		for _, set := range h.Joined {
			names[set.Name] = true
		}
		awaited = max(awaited, h.Least, h.Enough)
		isShared = isShared || h.Name != all[0].Holding.Name
	}

	// A set that comes after the first step has to wait for the next epoch, and hides nothing until then.
	furthest := slices.MaxFunc(all, func(a, b status) int { return cmp.Compare(a.Steps, b.Steps) })
	sets = max(cmp.Or(furthest.Holding.Training, len(names)), awaited)
	return sets, isShared || sets > 1
}

// checkedSteps bounds the work of checkSteps.
const checkedSteps = 1000

// checkSteps returns an error if full steps would be dropped, because some sets are too small to have a sample in each.
func (d demand) checkSteps(s *sampler.Sampler, all []status, layout sampler.Layout) error {
	st := s.State
	least := d.setsOf(layout)
	if least == 0 || st == nil || len(layout) < least || s.IsPrivate() { // then every set adds noise to every step
		return nil
	}

	batch := st.BatchSize()
	if st.Samples.Scale { // the state does not know the peers of this view yet
		batch = st.Samples.Batch * len(all)
	}

	size := batch * max(st.RoundLength(), 1)
	for step := range min(layout.Total()/size, checkedSteps) {
		before, after := layout.Taken(step*size), layout.Taken((step+1)*size)
		var empty []string
		for k, set := range layout {
			if before[k] == after[k] {
				empty = append(empty, set.Name)
			}
		}

		if len(layout)-len(empty) < least {
			const obstacle = "needs samples from %d sets in each step, but a step of %d samples may have none of %s: take a larger batch, or -local"
			return refuseOpenSums(fmt.Sprintf(obstacle, least, size, nameSets(empty)), protectedSets(all))
		}
	}
	return nil
}

// latecomerOf returns the rank of a peer without which a run that has trained may go on as before, or -1. That is a
// newcomer, and if possible one that brings another set.
func latecomerOf(all []status) int {
	if !slices.ContainsFunc(all, func(s status) bool { return s.WasShared && s.Steps > 0 }) {
		return -1
	}

	bringsSet := func(s status) bool {
		return !slices.ContainsFunc(all, func(t status) bool { return t.WasShared && t.Holding.Name == s.Holding.Name })
	}
	if rank := slices.IndexFunc(all, bringsSet); rank >= 0 {
		return rank
	}
	return slices.IndexFunc(all, func(s status) bool { return !s.WasShared })
}

// protectedSets returns the names of the sets of which some peer does not have SecureOff.
func protectedSets(all []status) (names []string) {
	for _, s := range all {
		if s.Holding.Count != 0 && s.Secure != SecureOff {
			names = append(names, s.Holding.Name)
		}
	}
	return names
}

func tooFewSets(sets int) string {
	return fmt.Sprintf("needs at least %d sets to hide each site's part, and would have %d: add sites", leastSecure, sets)
}

// refuseOpenSums returns the error of a run that cannot mask its sums. obstacle has the cause and its remedy, and continues
// "a secure sum, which".
func refuseOpenSums(obstacle string, protected []string) error {
	text := "elastic: named sets are protected by a secure sum, which " + obstacle +
		". Or let the sites see each other's gradients, with -secure off on the command line of each"
	if len(protected) > 0 {
		slices.Sort(protected)
		text += "; that is missing for " + nameSets(slices.Compact(protected))
	}
	return errors.New(text)
}

// secureOption is the flag value for Config.Secure: a number, or "off".
type secureOption int

func (n *secureOption) Set(text string) error {
	if strings.EqualFold(input.Trim(text), "off") {
		*n = SecureOff
		return nil
	}
	sets, err := input.Int(text)
	if err != nil || sets < 0 {
		return errors.New("expected a number of sets, or off")
	}
	*n = secureOption(sets)
	return nil
}

func (n *secureOption) String() string {
	switch *n {
	case 0:
		return ""
	case SecureOff:
		return "off"
	}
	return fmt.Sprint(int(*n))
}
