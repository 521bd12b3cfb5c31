package torchfile

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"
)

// How deep the name of a key, and the digest of a member of a set, look into objects.
const (
	keyDepth    = 4
	digestDepth = 16
)

type namedValue struct {
	name  string
	rank  uint64 // orders values with equal names
	value any
}

func sortByName(values []namedValue) {
	slices.SortStableFunc(values, func(a, b namedValue) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.rank, b.rank))
	})
}

// namedEntries sorts the entries of a dict, so that the order of insertion decides no name. Only a key without a text, such
// as a parameter in the state of an optimizer, is named by its position.
func (w *walker) namedEntries(o *object) []namedValue {
	var named []namedValue
	for i, e := range o.entries {
		if w.err != nil {
			return nil
		}

		if name, ok := w.keyText(e.key, keyDepth); ok {
			named = append(named, namedValue{name, w.digest(e.key, keyDepth), e.value})
			continue
		}
		name := "#" + strconv.Itoa(i)
		named = append(named, namedValue{name: name, value: e.value}, namedValue{name: join(name, "__key__"), value: e.key})
	}

	sortByName(named)
	return named
}

// sortedMembers orders a set by content. Python's order depends on addresses, and on the hash seed of the process.
func (w *walker) sortedMembers(set *object) []any {
	var named []namedValue
	for _, member := range membersOf(set) {
		name, _ := w.keyText(member, keyDepth)
		named = append(named, namedValue{name, w.digest(member, digestDepth), member})
	}
	sortByName(named)

	members := make([]any, len(named))
	for i, n := range named {
		members[i] = n.value
	}
	return members
}

// membersOf returns the members of a set, which protocols 2 and 3 pass as an argument.
func membersOf(set *object) []any {
	if len(set.args) > 0 {
		return itemsOf(set.args[0])
	}
	return set.items
}

// keyText spells a scalar, or a tuple, set or call of such values.
func (w *walker) keyText(key any, depth int) (text string, ok bool) {
	if depth == 0 || w.err != nil {
		return "", false
	}

	ok = true
	switch key := plain(key).(type) {
	case nil:
		text = "None"
	case blob:
		text = "b" + strconv.Quote(string(key))
	case *storage:
		ok = false
	case *object:
		text, ok = w.objectText(key, depth)
	default:
		text = fmt.Sprint(key)
	}
	return text, w.spend(len(text)) && ok
}

func (w *walker) objectText(o *object, depth int) (string, bool) {
	if o.state != nil || len(o.entries) > 0 {
		return "", false
	}

	parts := slices.Concat(o.args, o.items)
	w.spend(len(parts))
	if o.class == setClass {
		parts = membersOf(o)
	}

	var texts []string
	for _, part := range parts {
		text, ok := w.keyText(part, depth-1)
		if !ok {
			return "", false
		}
		texts = append(texts, text)
	}
	if o.class == setClass {
		slices.Sort(texts)
	}
	return string(o.className()) + "(" + strings.Join(texts, ",") + ")", true
}

type digestKey struct {
	value any
	depth int
}

// digest hashes the content of a value down to the given depth, which ends cycles.
func (w *walker) digest(value any, depth int) uint64 {
	if depth == 0 || !w.spend(0) {
		return 0
	}
	key := digestKey{value, depth}
	if sum, ok := w.digests[key]; ok {
		return sum
	}

	hash := fnv.New64a()
	switch value := value.(type) {
	case *storage:
		w.err = value.tensor().write(hash)
	case *object:
		fmt.Fprint(hash, w.partDigests(value, depth-1))
	default:
		n, _ := fmt.Fprintf(hash, "%T %v", value, value)
		w.spend(n)
		return hash.Sum64()
	}

	w.digests[key] = hash.Sum64()
	return hash.Sum64()
}

// partDigests returns the digests of the parts of an object. Those of unordered parts are added up.
func (w *walker) partDigests(o *object, depth int) []uint64 {
	var unordered uint64
	if o.class == setClass {
		for _, member := range membersOf(o) {
			unordered += w.digest(member, depth)
		}
		return []uint64{unordered}
	}

	for _, e := range o.entries {
		unordered += (w.digest(e.key, depth) | 1) * w.digest(e.value, depth)
	}
	digests := []uint64{unordered}
	for _, part := range slices.Concat([]any{o.class, o.state}, o.args, o.items) {
		digests = append(digests, w.digest(part, depth))
	}
	return digests
}
