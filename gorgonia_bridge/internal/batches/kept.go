package batches

import (
	"bytes"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
)

// keptVariables are the variables given to Ring.Keep and Ring.Total.
type keptVariables struct {
	all map[keptID]*keptVariable
	// own has the numbers with which this process began each variable, and first those of the last installed state.
	own, first map[string]keptNumbers
}

// A keptID allows for a program that gives one variable to both methods, under the same name.
type keptID struct {
	Name    string `json:"name"`
	IsTotal bool   `json:"total,omitempty"`
}

type keptVariable struct {
	// given is the argument of Keep or Total.
	given any
	// state saves it. plain is the same if that is not a gob; older states may have that form in any case.
	state, plain elastic.State
	// epoch is the last one in which the program has declared it.
	epoch epochID
}

// A savedKept is a kept variable in a state.
type savedKept struct {
	keptID
	IsGob bool    `json:"gob,omitempty"`
	Epoch epochID `json:"epoch,omitzero"`
	// First has the numbers with which the run began it.
	First keptNumbers `json:"first,omitempty"`

	encoded []byte
}

func encodingsOf(kept []savedKept) map[keptID][]byte {
	encodings := make(map[keptID][]byte, len(kept))
	for _, k := range kept {
		encodings[k.keptID] = k.encoded
	}
	return encodings
}

// Keep implements the method of bridge.Ring.
func (r *Ring) Keep(name string, what any) {
	if err := r.state.kept.add(keptID{Name: name}, what, r.origin().Epoch); err != nil {
		r.Fail(refuse("Keep(%q): %w", name, err))
	}
}

// KeepAll implements the method of bridge.Ring.
func (r *Ring) KeepAll(variables map[string]any) {
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		r.Keep(name, variables[name])
	}
}

// Total implements the method of bridge.Ring.
func (r *Ring) Total(name string, number any) {
	if _, isNumber := numberAt(number); !isNumber {
		r.Fail(refuse("Total(%q) got a %T: pass a pointer to an int, an int64, a float32 or a float64", name, number))
		return
	}

	// Under two names, -local would add it up twice.
	maps.DeleteFunc(r.state.kept.all, func(id keptID, v *keptVariable) bool { return id.IsTotal && v.given == number })
	r.Fail(r.state.kept.add(keptID{Name: name, IsTotal: true}, number, r.origin().Epoch))
}

func (k *keptVariables) add(id keptID, what any, epoch epochID) error {
	state, plain, err := statesOf(what)
	if err == nil {
		k.all[id] = &keptVariable{given: what, state: state, plain: plain, epoch: epoch}
	}
	return err
}

func (k *keptVariables) ids() []keptID {
	return slices.SortedFunc(maps.Keys(k.all), func(a, b keptID) int {
		if a.Name == b.Name && a.IsTotal != b.IsTotal {
			if a.IsTotal {
				return 1
			}
			return -1
		}
		return strings.Compare(a.Name, b.Name)
	})
}

func (k *keptVariables) capture() (all []savedKept, err error) {
	k.noteFirst()
	for _, id := range k.ids() {
		v := k.all[id]
		var b bytes.Buffer
		if err := v.state.Save(&b); err != nil {
			return nil, refuse("save the kept variable %q: %w", id.Name, err)
		}

		_, isGob := v.state.(gobState)
		saved := savedKept{keptID: id, IsGob: isGob, Epoch: v.epoch, encoded: b.Bytes()}
		if !id.IsTotal {
			saved.First = k.firstOf(id.Name)
		}
		all = append(all, saved)
	}
	return all, nil
}

// restore sets those of the variables that the program has declared so far.
func (k *keptVariables) restore(saved []savedKept) error {
	k.noteFirst()
	for _, s := range saved {
		v := k.all[s.keptID]
		if v == nil {
			continue
		}

		state := v.plain
		if s.IsGob || state == nil {
			state = v.state
		}
		if err := state.Load(bytes.NewReader(s.encoded)); err != nil {
			return refuse("load the kept variable %q: %w", s.Name, err)
		}
	}
	return nil
}

// install makes the variables those of a state. A total that the program lacks is of a loop that has ended.
func (k *keptVariables) install(saved []savedKept) error {
	k.noteFirst()
	k.first = map[string]keptNumbers{}
	for _, s := range saved {
		switch v := k.all[s.keptID]; {
		case v == nil && !s.IsTotal:
			return refuse("this program has not called Keep(%q), as has happened %s", s.Name, elsewhere)
		case v == nil:
		case s.IsTotal:
			v.epoch = s.Epoch
		default:
			v.epoch = s.Epoch
			k.first[s.Name] = s.First
		}
	}
	return k.restore(saved)
}

// hasTotalsBeyond reports whether the program has a total that a state lacks.
func (k *keptVariables) hasTotalsBeyond(saved *savedState) bool {
	return slices.ContainsFunc(k.ids(), func(id keptID) bool {
		if saved.old != nil {
			_, isSaved := saved.old.Totals[id.Name]
			return id.IsTotal && !isSaved
		}
		return id.IsTotal && !slices.ContainsFunc(saved.kept, func(s savedKept) bool { return s.keptID == id })
	})
}

// totals returns the variables of Total, in the same order on all peers.
func (k *keptVariables) totals() (all []number) {
	for _, id := range k.ids() {
		if total, _ := numberAt(k.all[id].given); id.IsTotal {
			all = append(all, total)
		}
	}
	return all
}

// A number is a variable of the program, of any type that Total accepts.
type number struct {
	get func() float64
	set func(float64)
}

func numberAt(pointer any) (n number, ok bool) {
	switch at := pointer.(type) {
	case *int:
		return integerAt(at), true
	case *int64:
		return integerAt(at), true
	case *float32:
		return number{func() float64 { return float64(*at) }, func(x float64) { *at = float32(x) }}, true
	case *float64:
		return number{func() float64 { return *at }, func(x float64) { *at = x }}, true
	}
	return number{}, false
}

func integerAt[T int | int64](at *T) number {
	return number{func() float64 { return float64(*at) }, func(x float64) { *at = T(math.Round(x)) }}
}
