package batches

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"gorgonia.org/tensor"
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
		if v.Type() == reflect.TypeFor[time.Time]() || v.Type() == reflect.TypeFor[tensor.Dense]() {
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

// replaced describes the numbers of a variable that differ from those with which the run began, and that a load has
// replaced. n has those with which the program began. Nothing tells a setting from a random number, so both are named.
func (n keptNumbers) replaced(name string, first, loaded keptNumbers) (texts []string) {
	for _, path := range slices.Sorted(maps.Keys(n)) {
		own, old, now := n[path], first[path], loaded[path]
		if old == "" || own == old || own == now {
			continue
		}

		switch elements := strings.Count(own, " ") + 1; {
		case elements == 1 && now != "":
			texts = append(texts, fmt.Sprintf("%s%s = %s (the program has %s)", name, path, now, own))
		case elements <= maxShown && now != "":
			texts = append(texts, fmt.Sprintf("%s%s = [%s] (the program has [%s])", name, path, now, own))
		default:
			texts = append(texts, "the checkpoint's "+name+path)
		}
	}
	return texts
}

// noteFirst records the variables that were registered since its last call. No state has changed them yet.
func (k *keptVariables) noteFirst() {
	for id, v := range k.all {
		if _, isKnown := k.own[id.Name]; !isKnown && !id.IsTotal {
			k.own[id.Name] = numbersIn(v.given)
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
	k := &r.state.kept
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(k.first)) {
		texts = append(texts, k.own[name].replaced(name, k.first[name], numbersIn(k.all[keptID{Name: name}].given))...)
	}

	if len(texts) > 0 {
		r.warnOnce("the checkpoint replaces kept variables whose first values differ from those with which the run began. "+
			"Training continues with %s. To train with the program's values, keep only what training changes, such as a factor of the rate, or start a new run", listNames(texts, ", "))
	}
}

// listNames joins the items of a message, up to maxShown of them.
func listNames(items []string, separator string) string {
	if len(items) > maxShown {
		return fmt.Sprintf("%s and %d more", strings.Join(items[:maxShown], separator), len(items)-maxShown)
	}
	return strings.Join(items, separator)
}
