package datafiles

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// Inputs finds the files that the workers of a host read up to their first step. A checkpoint describes these, so that it
// is not resumed on others. All other files of the project may change.
//
// A program may read one file for each sample. So a whole Set in a subfolder counts once the program has listed one of its
// folders, or has opened two of its files. Where the system does not tell what is opened, all files count.
type Inputs struct {
	scope   Scope
	began   time.Time
	folders []string

	mu    sync.Mutex // guards the fields below
	watch *openWatch
	sums  *Sums
	files []input // nil until the first step

	// answers are by question, since all workers ask the same.
	answers map[string]elastic.InputsAnswer
}

// An input describes a file in a checkpoint.
type input struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	// Sum is empty for a file beyond hashedBytes, which Modified identifies, in Unix nanoseconds.
	Sum      string `json:"sum,omitempty"`
	Modified int64  `json:"modified,omitempty"`

	IsSettings bool `json:"is_settings,omitempty"`
	// Folder is set if the whole Set counts.
	Folder string `json:"folder,omitempty"`
}

func (in input) contents() string { return fmt.Sprint(in.Size, " ", in.Sum, " ", in.Modified) }

func (in input) set() Set { return Set{in.Folder, filepath.Ext(in.Name)} }

const (
	mostInputs  = 10_000 // the nearest count
	hashedBytes = 1e9    // the first step waits for that

	// queuePause is shorter than the time in which a program can fill the kernel's queue.
	queuePause = 50 * time.Millisecond
)

// WatchInputs is called before the first worker starts.
func WatchInputs(scope Scope) *Inputs {
	folders := scope.folders()
	in := &Inputs{scope: scope, began: time.Now(), folders: folders, watch: watchOpens(folders), answers: map[string]elastic.InputsAnswer{}}
	go func() {
		for in.emptyQueue() {
			time.Sleep(queuePause)
		}
	}()
	return in
}

// emptyQueue returns false once the watch has ended.
func (in *Inputs) emptyQueue() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	_, isKnown := in.watch.take()
	return isKnown
}

// unwatched calls read, and forgets the files that it opens.
func (in *Inputs) unwatched(read func()) {
	opened, _ := in.watch.take()
	before := maps.Clone(opened)
	read()
	in.watch.take()
	maps.DeleteFunc(opened, func(path string, _ bool) bool { return !before[path] })
}

// Close ends the watch.
func (in *Inputs) Close() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.watch.close()
	in.watch = nil
}

// Answer answers a worker.
func (in *Inputs) Answer(q elastic.InputsQuestion) (answer elastic.InputsAnswer, err error) {
	var earlier []input
	if q.Earlier != nil {
		if err := json.Unmarshal(q.Earlier, &earlier); err != nil {
			return answer, fmt.Errorf("the checkpoint's list of files is damaged: %w", err)
		}
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	key := fmt.Sprint(q.HasStep, q.IsOtherCommand, string(q.Earlier))
	if answer, isKnown := in.answers[key]; isKnown {
		return answer, nil
	}
	if in.sums == nil {
		in.sums = OpenSums("inputs of " + in.scope.Dir)
	}
	defer in.sums.Save()

	if q.HasStep && in.files == nil {
		in.files = in.describe(in.choose())
		in.watch.close()
		in.watch = nil
	}
	if q.HasStep {
		answer.Files, _ = json.Marshal(in.files) // they have only strings and numbers
	}

	if len(earlier) > 0 {
		written := ReadWritten()
		var data Difference
		var settings []string
		in.unwatched(func() { data, settings = in.compareInPlace(earlier, written) })
		if q.HasStep && data.IsEmpty() {
			data = in.compareChoice(earlier, written, q.IsOtherCommand || len(settings) > 0)
		}
		answer.OtherData = data.Describe("new")
		if len(settings) > 0 {
			answer.OtherSettings = settings[0] + " has changed"
		}
	}
	in.answers[key] = answer
	return answer, nil
}

// choose returns the paths that count as read, each with the folder of its Set if all of that counts.
func (in *Inputs) choose() map[string]string {
	opened, isKnown := in.watch.take()
	chosen := map[string]string{}
	isListed := map[string]bool{} // by Set.Folder
	count := map[Set]int{}
	for path := range opened {
		if name, set, isIn := in.scope.name(path); !isIn || name == "." {
			continue
		} else if isFolder(path) {
			_, inner, _ := in.scope.name(filepath.Join(path, "any"))
			isListed[inner.Folder] = true
		} else {
			chosen[path] = ""
			count[set]++
		}
	}

	room := mostInputs
	for _, folder := range in.folders {
		if room <= 0 || (isKnown && len(isListed) == 0 && len(count) == len(chosen)) {
			break
		}
		for path, entry := range in.scope.entries(folder) {
			_, set, isIn := in.scope.name(path)
			isWhole := set.Folder != "." && (count[set] > 1 || (count[set] > 0 && isListed[set.Folder]))
			switch {
			case !isIn || entry.IsDir() || room <= 0:
			case isWhole:
				chosen[path] = set.Folder
				room--
			case !isKnown:
				chosen[path] = ""
				room--
			}
		}
	}

	// A list that was cut short does not show which files are new.
	for path := range chosen {
		if room <= 0 {
			chosen[path] = ""
		}
	}
	return chosen
}

// describe leaves out the files that have changed since the workers started, such as their logs.
func (in *Inputs) describe(chosen map[string]string) []input {
	files := []input{}
	byDepth := func(a, b string) int {
		return cmp.Or(cmp.Compare(strings.Count(a, "/"), strings.Count(b, "/")), cmp.Compare(a, b))
	}
	for _, path := range slices.SortedFunc(maps.Keys(chosen), byDepth) {
		if len(files) == mostInputs {
			break
		}
		info, err := os.Stat(path)
		if err != nil || !info.Mode().IsRegular() || (info.ModTime().After(in.began) && info.ModTime().Before(time.Now())) {
			continue
		}
		if kind := KindOf(path, info.Mode()); kind != Other {
			name, _, _ := in.scope.name(path)
			files = append(files, input{Name: name, Size: info.Size(), Modified: info.ModTime().UnixNano(), IsSettings: kind == Settings, Folder: chosen[path]})
		}
	}

	slices.SortStableFunc(files, func(a, b input) int { return cmp.Compare(a.Size, b.Size) })
	read := int64(0)
	for i := range files {
		file := &files[i]
		if read += file.Size; read <= hashedBytes {
			file.Sum = in.sums.Of(in.scope.path(file.Name))
			file.Modified = 0
		}
	}
	return files
}

// compareInPlace returns the files of a checkpoint that now have other contents.
func (in *Inputs) compareInPlace(earlier []input, written Written) (data Difference, settings []string) {
	for _, old := range earlier {
		path := in.scope.path(old.Name)
		info, err := os.Stat(path)
		switch {
		case err != nil, !info.Mode().IsRegular(), written.Has(path, info.ModTime()):
		case info.Size() == old.Size && old.Sum == "" && info.ModTime().UnixNano() == old.Modified:
		case info.Size() == old.Size && old.Sum != "" && in.sums.Of(path) == old.Sum:
		case old.IsSettings:
			settings = append(settings, old.Name)
		default:
			data.Changed = append(data.Changed, old.Name)
		}
	}
	return data, settings
}

// compareChoice returns how the program reads other files than for a checkpoint. The same data may have moved. A program
// may also read less than before, such as its first weights, or more, such as a validation set; but not both.
func (in *Inputs) compareChoice(earlier []input, written Written, isOtherCommand bool) Difference {
	dropped := in.lacking(earlier, in.files, written)
	added := in.lacking(in.files, earlier, written)

	// With the same command, chance may decide which of several files a program opens first.
	isReplaced := isOtherCommand || slices.ContainsFunc(dropped, func(old input) bool {
		_, err := os.Stat(in.scope.path(old.Name))
		return err != nil
	})
	isReplaced = isReplaced && len(dropped) > 0 && len(added) > 0

	wasWhole, isWhole := wholeSets(earlier), wholeSets(in.files)
	names := func(files []input) (names []string) {
		for _, file := range files {
			if isReplaced || (wasWhole[file.set()] && isWhole[file.set()]) {
				names = append(names, file.Name)
			}
		}
		return names
	}
	if len(earlier) >= mostInputs && len(dropped) < len(earlier)/2 { // each run has opened other samples beyond the limit
		return Difference{}
	}
	return Difference{Missing: names(dropped), Extra: names(added)}
}

// lacking returns the data files whose contents are not among others, without the results of runs.
func (in *Inputs) lacking(files, others []input, written Written) []input {
	has := map[string]bool{}
	for _, other := range others {
		has[other.contents()] = true
		has[other.Name] = true // compareInPlace has accepted it
	}

	return slices.DeleteFunc(slices.Clone(files), func(file input) bool {
		_, isResult := written[in.scope.path(file.Name)]
		return file.IsSettings || isResult || has[file.contents()] || has[file.Name]
	})
}

func wholeSets(files []input) map[Set]bool {
	sets := map[Set]bool{}
	for _, file := range files {
		if file.Folder != "" {
			sets[file.set()] = true
		}
	}
	return sets
}
