package data

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/membership/input"
)

// A model fits only the reading of the table that it was trained with: the first rules keep a column "id", say, which
// today's leave out. A program opens its table before it loads a model or resumes, so Open itself looks at the
// checkpoints and model files that the program is about to use. It takes the first rules if one of these fits their
// reading, and none fits today's as well.

// The values of Options.Rules.
const (
	firstRules  = 1
	todaysRules = 2
)

// keepsFirstRules is set to the stored file that has made Open take the first rules. The other tables of this process,
// such as a test set, then get them too, as they did when that file was made.
var keepsFirstRules atomic.Pointer[string]

// openWithRules opens a table by the rules that the options, the environment or a stored file ask for.
func openWithRules(name string, o Options) (*Set, error) {
	today := func() (*Set, error) {
		return newSet(name, o, 4, func(o Options) (source, schema, error) { return openTable(name, o) })
	}
	first := func(why string) (*Set, error) {
		return newSet(name, o, 4, func(o Options) (source, schema, error) { return openByFirstRules(name, o, why) })
	}
	madeWith := func(file string) string { return ", with which " + file + " was made" }

	rules, err := o.rules()
	switch {
	case err != nil:
		return nil, err
	case rules == firstRules:
		return first("")
	case rules == todaysRules || o.saysHowSaved():
		return today()
	}
	if file := keepsFirstRules.Load(); file != nil {
		if s, err := first(madeWith(*file)); err == nil {
			return s, nil
		}
	}

	now, err := today()
	stored := findStored()
	fitsNow, _ := stored.bestFit(now)
	if stored.empty() || fitsNow >= fitsInput || (len(stored.checkpoints) == 0 && now.hasPlainShape()) {
		return now, err
	}

	then, errThen := first("")
	if errThen != nil {
		return now, err
	}
	fitsThen, file := stored.bestFit(then)
	if fitsThen <= fitsNow {
		then.Close()
		return now, err
	}

	if now != nil {
		now.Close()
	}
	then.about = then.source.(*firstTable).schema(madeWith(file)).about
	keepsFirstRules.Store(&file)
	return then, nil
}

// hasPlainShape reports whether a table has only bare numbers as features, no index and no numbers as names. Both
// rules then give it the same shape, so a model cannot tell them apart, and a second reading would only take time.
func (s *Set) hasPlainShape() bool {
	if s == nil {
		return false
	}
	used := len(s.columns) + len(s.options.Without)
	if s.label.field >= 0 {
		used++
	}

	isPlain := func(c column) bool { return c.texts == nil && c.unit == "" && !(s.header && isNumber(c.name)) }
	return used == s.fields && !slices.ContainsFunc(s.columns, func(c column) bool { return !isPlain(c) })
}

// rules returns the rules that are asked for, or 0.
func (o Options) rules() (int, error) {
	if o.Like != nil {
		if _, first := o.Like.source.(*firstTable); first {
			return firstRules, nil
		}
		return todaysRules, nil
	}
	if o.Rules != 0 {
		return o.Rules, nil
	}

	text := input.Trim(os.Getenv("RINGRUN_TABLE_RULES"))
	rules, known := map[string]int{"": 0, "auto": 0, "1": firstRules, "2": todaysRules}[text]
	if !known {
		return 0, fmt.Errorf("data: RINGRUN_TABLE_RULES is %q, expected auto, 1 or 2", text)
	}
	return rules, nil
}

// saysHowSaved reports whether an option is set that the first rules do not know.
func (o Options) saysHowSaved() bool {
	return o.Comma != 0 || o.Decimal != 0 || o.Header != 0 || o.Footer != 0
}

// storedFiles are the checkpoints and model files that this process may load.
type storedFiles struct {
	checkpoints map[string]checkpoint.Header // by path
	models      map[string][][]int           // the shapes of the tensors, by path
}

func (f storedFiles) empty() bool { return len(f.checkpoints)+len(f.models) == 0 }

// findStored looks in the checkpoint folder of the run, and at the folders and model files that the command line
// names. If there are none, it takes the model files of the working directory whose names are in the executable.
func findStored() storedFiles {
	named := namedFiles()
	f := storedFiles{checkpoints: map[string]checkpoint.Header{}, models: maps.Clone(named.models)}

	if anew, _ := strconv.ParseBool(os.Getenv("RINGRUN_CHECKPOINT_ANEW")); !anew {
		maps.Copy(f.checkpoints, named.checkpoints)
		if dir, err := input.Path(os.Getenv("RINGRUN_CHECKPOINT_DIR")); err == nil {
			maps.Copy(f.checkpoints, checkpoint.Headers(dir))
		}
	}

	if f.empty() {
		for _, path := range modelsInExecutable() {
			f.addModel(path)
		}
	}
	return f
}

// namedFiles looks at the command line only once, since that may name thousands of tables.
var namedFiles = sync.OnceValue(readCommandLine)

func readCommandLine() storedFiles {
	f := storedFiles{checkpoints: map[string]checkpoint.Header{}, models: map[string][][]int{}}
	for _, arg := range os.Args[min(1, len(os.Args)):] {
		if _, value, found := strings.Cut(arg, "="); found && strings.HasPrefix(arg, "-") {
			arg = value
		}
		path, err := input.Path(arg)
		if err != nil {
			continue
		}

		info, err := os.Stat(path)
		switch {
		case err != nil:
		case info.IsDir():
			maps.Copy(f.checkpoints, checkpoint.Headers(path))
		case info.Mode().IsRegular():
			f.addModel(path)
		}
	}
	return f
}

// addModel adds a file if it is a model.
func (f storedFiles) addModel(path string) {
	model, err := safetensors.Open(path)
	if err != nil {
		return
	}
	defer model.Close()

	for _, t := range model.Tensors() {
		f.models[path] = append(f.models[path], t.Shape)
	}
}

// modelsInExecutable returns the model files of the working directory whose names the program has as constants.
func modelsInExecutable() []string {
	names, _ := filepath.Glob("*.safetensors") // the pattern is valid
	if len(names) == 0 {
		return nil
	}
	path, err := os.Executable()
	if err != nil {
		return nil
	}
	program, _ := os.ReadFile(path) // without it no name is found
	return slices.DeleteFunc(names, func(name string) bool { return !bytes.Contains(program, []byte(name)) })
}

// A fit says how certain it is that a stored file was made with a reading.
type fit int

const (
	fitsNot    fit = iota
	fitsLength     // some tensor has as many elements in a dimension as a sample has numbers
	fitsInput      // the input of a chain of matrices has
	fitsOrder      // a checkpoint has the fingerprint of the reading
)

// bestFit returns the best fit of a stored file with a set, which may be nil, and that file.
func (f storedFiles) bestFit(s *Set) (best fit, file string) {
	if s == nil {
		return fitsNot, ""
	}
	consider := func(path string, how fit) {
		if how > best || (how == best && path > file) {
			best, file = how, path
		}
	}

	for path, h := range f.checkpoints {
		consider(path, s.fitOfCheckpoint(h))
	}
	for path, shapes := range f.models {
		consider(path, s.fitOfShapes(shapes))
	}
	return best, file
}

// fitOfCheckpoint compares the fingerprint, which Set.Shards has mixed into the seed and which is in a Digest. Only a
// checkpoint that has neither is judged by the shapes of its parameters.
func (s *Set) fitOfCheckpoint(h checkpoint.Header) fit {
	const seedBits = 32 // the seeds that programs choose are smaller; a fingerprint has 64 bits
	digest, err := parseDigest(h.Data)
	hasDigest := err == nil

	for _, p := range s.partsOf(h.Count) {
		trained := *s
		trained.part = p
		print, err := trained.fingerprint()
		if err == nil && ((h.Seed^print)>>seedBits == 0 || (hasDigest && digest.form == print)) {
			return fitsOrder
		}
	}

	var model struct{ Params []struct{ Shape []int } }
	if hasDigest || json.Unmarshal(h.Digest, &model) != nil {
		return fitsNot
	}
	var shapes [][]int
	for _, p := range model.Params {
		shapes = append(shapes, p.Shape)
	}
	if h.Seed>>seedBits != 0 { // it seems to have the fingerprint of another reading
		return min(s.fitOfShapes(shapes), fitsLength)
	}
	return s.fitOfShapes(shapes)
}

// partsOf returns the whole set, and the results of Split that have a number of samples.
func (s *Set) partsOf(samples int) []part {
	const mostEvery = 1000
	all := []part{{}}
	for every := 2; every <= min(s.count, mostEvery); every++ {
		for _, p := range []part{{every: every}, {every: every, test: true}} {
			if p.size(s.count) == samples {
				all = append(all, p)
			}
		}
	}
	return all
}

// fitOfShapes looks for the width of the set in the tensors of a model. In a chain of matrices each hidden width comes
// twice, so the input and the output are the lengths that come an odd number of times.
func (s *Set) fitOfShapes(shapes [][]int) fit {
	inMatrices := map[int]int{}
	anywhere := false
	for _, shape := range shapes {
		anywhere = anywhere || slices.Contains(shape, s.Width()) || slices.Equal(shape, []int{s.Width() * s.outputs})
		if len(shape) == 2 && min(shape[0], shape[1]) > 1 {
			inMatrices[shape[0]]++
			inMatrices[shape[1]]++
		}
	}

	hasOutput := s.outputs <= 1 || inMatrices[s.outputs] > 0
	if hasOutput {
		inMatrices[s.outputs]--
	}
	switch {
	case hasOutput && inMatrices[s.Width()]%2 == 1:
		return fitsInput
	case anywhere:
		return fitsLength
	}
	return fitsNot
}
