package batches

import (
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A kept variable may be a setting as well as progress, like a rate that decays, and a checkpoint replaces it in any
// case. So the state also has the values with which the run began. A resumed program that begins with another value, and
// loses that value in the load, has had a setting replaced.

// keptNumbers has the numbers in a variable as text, by their paths in it. A slice is one entry, with spaces.
type keptNumbers map[string]string

const (
	// maxStored limits the elements of a slice that may hold settings, and maxShown the items of a list in a message.
	maxStored = 1024
	maxShown  = 16
)

// numbersIn returns the numbers in an argument of Keep.
func numbersIn(what any) keptNumbers {
	numbers := keptNumbers{}
	numbers.collect("", reflect.Indirect(reflect.ValueOf(what)))
	return numbers
}

func (n keptNumbers) collect(path string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			return
		}
		for i := range v.NumField() {
			n.collect(path+"."+v.Type().Field(i).Name, v.Field(i))
		}

	case reflect.Slice, reflect.Array:
		// Integers in a slice are an order or a generator's state, and longer slices are weights or data.
		if v.Len() == 0 || v.Len() > maxStored || !v.Index(0).CanFloat() {
			return
		}
		elements := make([]string, v.Len())
		for i := range elements {
			elements[i] = formatNumber(v.Index(i))
		}
		n[path] = strings.Join(elements, " ")

	default:
		if text := formatNumber(v); text != "" {
			n[path] = text
		}
	}
}

// formatNumber returns "" for another kind of value.
func formatNumber(v reflect.Value) string {
	switch {
	case v.CanFloat():
		return strconv.FormatFloat(v.Float(), 'g', -1, v.Type().Bits())
	case v.CanInt():
		return strconv.FormatInt(v.Int(), 10)
	case v.CanUint():
		return strconv.FormatUint(v.Uint(), 10)
	}
	return ""
}

// replaced describes the numbers of a variable that the program has changed since the run began, and that a load has
// replaced. n has those with which the program began.
func (n keptNumbers) replaced(name string, first, loaded keptNumbers) (texts []string) {
	for _, path := range slices.Sorted(maps.Keys(n)) {
		own, old := n[path], first[path]
		if old == "" || own == old || own == loaded[path] || !isDeliberate(parseNumbers(own), parseNumbers(old)) {
			continue
		}

		switch elements := strings.Count(own, " ") + 1; {
		case elements == 1:
			texts = append(texts, fmt.Sprintf("%s%s is %s instead of %s", name, path, own, old))
		case elements <= maxShown:
			texts = append(texts, fmt.Sprintf("%s%s is [%s] instead of [%s]", name, path, own, old))
		default:
			texts = append(texts, name+path+" has other values")
		}
	}
	return texts
}

func parseNumbers(text string) (numbers []float64) {
	for _, field := range strings.Fields(text) {
		x, _ := strconv.ParseFloat(field, 64) // formatNumber has written it
		numbers = append(numbers, x)
	}
	return numbers
}

// isDeliberate reports whether a difference is unlikely to come from the clock or from chance. Nothing records where a
// number came from, so its form decides, as in chance.py of the Python package.
func isDeliberate(own, old []float64) bool {
	return areRound(own) || areRound(old) || areWeightedAlike(own, old)
}

// areRound reports whether a person may have written all the numbers.
func areRound(numbers []float64) bool {
	return !slices.ContainsFunc(numbers, func(x float64) bool {
		rounded, _ := strconv.ParseFloat(strconv.FormatFloat(x, 'g', 4, 64), 64)
		isCount := x == math.Trunc(x) && math.Abs(x) < 1e5
		return !isCount && math.Abs(x-rounded) > 1e-14*math.Abs(x)
	})
}

// areWeightedAlike reports whether two slices are positive and in the same order, as class weights from two formulas are.
func areWeightedAlike(a, b []float64) bool {
	if len(a) < 2 || len(a) != len(b) || slices.Min(a) <= 0 || slices.Min(b) <= 0 {
		return false
	}
	for i := range a {
		for j := range i {
			if (a[i]-a[j])*(b[i]-b[j]) < 0 {
				return false
			}
		}
	}
	return true
}

// noteFirst records the variables that were registered since its last call. No state has changed them yet.
func (k *keptVariables) noteFirst() {
	for name, v := range k.all {
		if _, isKnown := k.own[name]; !isKnown {
			k.own[name] = numbersIn(v.given)
		}
	}
}

// firstOf returns the numbers with which the run began a variable.
func (k *keptVariables) firstOf(name string) keptNumbers {
	if numbers, isLoaded := k.first[name]; isLoaded {
		return numbers
	}
	return k.own[name]
}

// reportReplaced names the settings that the installed state of a checkpoint has replaced.
func (r *Ring) reportReplaced() {
	k := &r.state.variables
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(k.first)) {
		texts = append(texts, k.own[name].replaced(name, k.first[name], numbersIn(k.all[name].given))...)
	}

	if len(texts) > 0 {
		r.warnOnce("the checkpoint replaces kept variables that this program has changed since the run began: %s. "+
			"To train with the new values, keep only what training changes, such as a factor of the rate, or start a new run", listNames(texts, ", "))
	}
}

// listNames joins the items of a message, up to maxShown of them.
func listNames(items []string, separator string) string {
	if len(items) > maxShown {
		return fmt.Sprintf("%s and %d more", strings.Join(items[:maxShown], separator), len(items)-maxShown)
	}
	return strings.Join(items, separator)
}
