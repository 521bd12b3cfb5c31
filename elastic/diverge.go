package elastic

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/membership"
)

// This file explains a divergence that checksums.go has detected: which peers differ, since which step, and the
// likely cause.

// ErrDiverged reports that data which must be equal on all peers differed.
var ErrDiverged = errors.New("elastic: peers have diverged")

// A DivergedError describes where peers differed. It wraps ErrDiverged.
type DivergedError struct {
	// Step is the first step after which a difference was seen.
	Step uint64
	// Part names the part of the reduced result or of the state that differed; see Check.
	Part string
	// Peers are the IDs of the peers that differ from the trusted peers or, if no peer is trusted, from each other.
	Peers []string
	// Most reports that a majority of the peers agrees, and is trusted.
	Most bool
	// Elder reports that there is no majority, and that the senior peers are trusted: the owner's peers, then peers
	// whose state was verified before, then the peers that joined first.
	Elder bool
	// Why describes the likely cause and a remedy.
	Why string

	right string // a trusted peer; "": there is none
	heals bool   // the others get its state, and the run continues
}

// Error names the peers, the step and the likely cause.
func (e *DivergedError) Error() string {
	who, verb := strings.Join(e.Peers, ", "), "differs"
	if len(e.Peers) > 1 {
		verb = "differ"
	}
	text := fmt.Sprintf("%v: %s of %s %s ", ErrDiverged, e.Part, who, verb)
	switch {
	case e.Most:
		text += fmt.Sprintf("from that of the others after step %d", e.Step)
	case e.Elder && membership.GuestOf(e.right) == "" && !slices.ContainsFunc(e.Peers, func(id string) bool { return membership.GuestOf(id) == "" }):
		text += fmt.Sprintf("from that of %s, which is the owner's, after step %d", e.right, e.Step)
	case e.Elder:
		text += fmt.Sprintf("from that of %s, which has been in the run longer, after step %d", e.right, e.Step)
	case e.right != "":
		text += fmt.Sprintf("from that of %s after step %d", e.right, e.Step)
	default:
		text += fmt.Sprintf("after step %d, and there is no majority to decide which is right", e.Step)
	}
	if e.Why != "" {
		text += ". " + e.Why
	}
	if e.heals {
		text += ". The run continues with the state of " + e.right
	}
	return text
}

// Unwrap returns ErrDiverged.
func (e *DivergedError) Unwrap() error { return ErrDiverged }

// withoutGuests returns the statuses with those of guests as newcomers, whom diverged does not compare.
func withoutGuests(all []status) []status {
	all = slices.Clone(all)
	for i := range all {
		all[i].WasShared = all[i].WasShared && !all[i].guest
	}
	return all
}

// diverged compares the peers that are equally far with the source of the state. It returns nil if
// all are equal. inexact is Check.Inexact.
func diverged(all []status, source int, mine []stepHashes, inexact string) *DivergedError {
	right := all[source]
	equals := slices.DeleteFunc(slices.Clone(all), func(s status) bool {
		return !s.WasShared || s.Unsettled || right.Unsettled || s.compareProgress(&right) != 0
	})
	e, reduced := firstDifference(equals, mine)
	odd := slices.DeleteFunc(slices.Clone(equals), func(s status) bool { return s.Sum == right.Sum })
	if e == nil && len(odd) == 0 {
		return nil
	}
	if e == nil {
		e = &DivergedError{Step: right.Steps, Part: "state"}
	}
	if reduced {
		inexact = "" // that explains no difference before the update
	}
	if len(odd) > 0 { // the states as they are now decide which peers are right
		e.Most = 2*len(odd) < len(equals)
		e.Elder = !e.Most && !slices.ContainsFunc(odd, func(s status) bool { return !right.outranks(&s.seniority) })
		if !e.Most && !e.Elder && inexact == "" {
			odd = equals
		}
		e.Peers = nil
		for _, s := range odd {
			e.Peers = append(e.Peers, s.ID)
		}
	}
	e.Why = cause(right, odd, reduced, inexact)
	if e.Most || e.Elder || inexact != "" {
		e.right, e.heals = right.ID, true
	}
	for _, s := range odd {
		if s.Healed > 0 {
			e.Why += fmt.Sprintf(". This has happened %d times, and between repairs %s trains with different weights, which makes its gradients less useful", s.Healed+1, s.ID)
			break
		}
	}
	return e
}

// cause guesses why the odd peers differ from the right one. reduced is true if the results of their
// all-reduce differed already.
func cause(right status, odd []status, reduced bool, inexact string) string {
	if reduced {
		return "The all-reduce gives all peers the same result, so the result was changed on that peer before the program used it: by faulty memory, or by a goroutine that still writes to gradients"
	}
	for _, s := range odd {
		if here, there := difference(hyperparameters(s.Told), hyperparameters(right.Told)); here+there != "" {
			return fmt.Sprintf("%s was started with %s, %s with %s: start all peers with the same options", s.ID, cmp.Or(here, "no such option"), right.ID, cmp.Or(there, "no such option"))
		}
	}
	if inexact != "" {
		return inexact
	}
	for _, s := range odd {
		if why := s.architecture().explainDifference(right.architecture()); why != "" {
			return why
		}
	}
	const write = "take the number of steps from Group.Steps, or register the program's counters and random number generators with Keep"
	for _, s := range odd {
		if s.Joined > right.Joined {
			return fmt.Sprintf("%s came after step %d, so the program seems to count steps itself, and its learning rate schedule restarted on that peer: %s", s.ID, s.Joined, write)
		}
	}
	other := ""
	for _, s := range odd {
		if here, there := difference(s.Told, right.Told); here+there != "" {
			other = fmt.Sprintf(". The numeric options differ between %s (%s) and %s (%s)", s.ID, cmp.Or(here, "none"), right.ID, cmp.Or(there, "none"))
		}
	}
	return "All peers had the same gradients but applied them differently, for example with a learning rate that follows each peer's own loss or clock, or with different random numbers: " + write + other
}

// worthReporting is true the 1st, 10th, 100th … time that a peer differs, and whenever that ends the run.
func (e *DivergedError) worthReporting(all []status) bool {
	if !e.heals {
		return true
	}
	for _, s := range all {
		if slices.Contains(e.Peers, s.ID) && isPowerOfTen(s.Healed+1) {
			return true
		}
	}
	return false
}

// hyperparameter matches the names of numbers that all peers should have alike: learning rates and the like.
var hyperparameter = regexp.MustCompile(`(?i)^-(.*[-_.])?(lr|eta|alpha|beta\d?|gamma|momentum|decay|wd|warmup|clip|eps|.*rate) `)

func hyperparameters(told []string) []string {
	return slices.DeleteFunc(slices.Clone(told), func(s string) bool { return !hyperparameter.MatchString(s) })
}

// hyperparameterWarning returns a warning if this peer is new and was started with other hyperparameters than the
// source of the state.
func hyperparameterWarning(mine, source status) string {
	if here, there := difference(hyperparameters(mine.Told), hyperparameters(source.Told)); !mine.WasShared && here != "" && there != "" {
		return fmt.Sprintf("this peer was started with %s, %s with %s: all peers should use the same hyperparameters", here, source.ID, there)
	}
	return ""
}

// firstDifference finds the first step and part in which the hashes of the peers differ. reduced is true if it
// is a part of a reduced result, not of the state. The names of the parts come from mine.
func firstDifference(all []status, mine []stepHashes) (e *DivergedError, reduced bool) {
	if len(all) == 0 {
		return nil, false
	}
	apart := distinctHistories(all)
	if len(apart) < 2 {
		return nil, false
	}
	kinds := []func(*stepHashes) ([]uint64, []string){
		func(f *stepHashes) ([]uint64, []string) { return f.Reduced, f.reducedParts },
		func(f *stepHashes) ([]uint64, []string) { return f.State, f.stateParts },
	}
	for _, f := range all[0].Hashes {
		for k, kind := range kinds {
			hashes, _ := kind(&f)
			for i := range hashes {
				hash := func(s status) (uint64, bool) {
					hashes, _ := kind(find(s.Hashes, f.Step))
					if len(hashes) <= i {
						return 0, false
					}
					return hashes[i], true
				}
				if odd, _ := minority(apart, hash); len(odd) == 0 {
					continue
				}
				odd, most := minority(all, hash)
				part := fmt.Sprintf("part %d", i)
				if _, parts := kind(find(mine, f.Step)); i < len(parts) {
					part = parts[i]
				}
				return &DivergedError{Step: f.Step, Part: part, Peers: odd, Most: most}, k == 0
			}
		}
	}
	return nil, false
}

// distinctHistories returns one status for each different history. Equal histories share their memory; see
// assemble.
func distinctHistories(all []status) (some []status) {
	seen := map[*stepHashes]bool{}
	for _, s := range all {
		var first *stepHashes
		if len(s.Hashes) > 0 {
			first = &s.Hashes[0]
		}
		if !seen[first] {
			seen[first] = true
			some = append(some, s)
		}
	}
	return some
}

// find returns the hashes of a step, empty ones if there are none.
func find(trail []stepHashes, step uint64) *stepHashes {
	i := slices.IndexFunc(trail, func(f stepHashes) bool { return f.Step == step })
	if i < 0 {
		return &stepHashes{}
	}
	return &trail[i]
}

// minority returns the peers that lack the value which more than half have, among those that have one.
// Without such a majority it returns all of these.
func minority(all []status, value func(status) (uint64, bool)) (odd []string, most bool) {
	votes := make(map[uint64]int)
	n := 0
	for _, s := range all {
		if v, ok := value(s); ok {
			votes[v]++
			n++
		}
	}
	if len(votes) < 2 {
		return nil, true
	}
	for _, s := range all {
		v, ok := value(s)
		if ok && 2*votes[v] > n {
			most = true
		} else if ok {
			odd = append(odd, s.ID)
		}
	}
	return odd, most
}
