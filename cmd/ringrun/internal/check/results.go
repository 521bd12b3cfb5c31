package check

import (
	"maps"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
)

// results are the files that can be compared between runs: those that two undisturbed runs write alike, except logs.
type results struct {
	// stable has their paths in the first run.
	stable map[string]*result
	// logs and unstable are the paths of the others.
	logs, unstable []string
	// hasStableNames is set if both runs have the same paths for their files of tensors.
	hasStableNames bool
}

type result struct {
	*file
	// isDated is set if the numbers in the path differ from run to run.
	isDated bool
	// varies has the names of the entries that do.
	varies map[string]bool
	// isRewritten is set if it exists during training. Each peer may then write its own progress into it.
	isRewritten bool
}

var (
	logName = regexp.MustCompile(`(?i)(^|[^a-z])(logs?|logfile|tfevents|wandb|mlruns)([^a-z]|$)|\.(out|err)$`)
	numbers = regexp.MustCompile(`\d+`)
)

func findResults(first, again, resumed *run) *results {
	rs := &results{stable: map[string]*result{}, hasStableNames: true}
	for _, path := range slices.Sorted(maps.Keys(first.files)) {
		r := &result{file: first.files[path], isDated: again.files[path] == nil, varies: map[string]bool{}}
		if r.isDated && r.hasTensors {
			rs.hasStableNames = false
		}

		other := r.find(path, again.files)
		switch {
		case !r.hasTensors && (logName.MatchString(path) || r.grows(path, resumed)):
			rs.logs = append(rs.logs, path)
		case other == nil || other.hash != r.hash || r.find(path, first.files) != r.file:
			rs.unstable = append(rs.unstable, path)
		default:
			rs.stable[path] = r
			r.isRewritten = slices.ContainsFunc(resumed.filesAtStops, func(atStop files) bool { return r.find(path, atStop) != nil })
			for _, g := range compare.Snapshots(r.entries, other.entries) {
				r.varies[g.Name] = true
			}
		}
	}
	return rs
}

// find returns the counterpart of a result in another run, or nil. Of several with a date it returns the newest.
func (r *result) find(path string, all files) (found *file) {
	if !r.isDated {
		return all[path]
	}

	pattern := numbers.ReplaceAllString(path, "0")
	for other, f := range all {
		if numbers.ReplaceAllString(other, "0") == pattern && (found == nil || f.modified.After(found.modified)) {
			found = f
		}
	}
	return found
}

// grows reports whether the program appends to a file while it trains. Each start and each repeated step may add to that.
func (r *result) grows(path string, resumed *run) bool {
	return slices.ContainsFunc(resumed.filesAtStops, func(atStop files) bool {
		earlier := r.find(path, atStop)
		return r.extends(earlier) || r.find(path, resumed.files).extends(earlier)
	})
}

// A fileGap is a difference in one file.
type fileGap struct {
	path string
	// how completes a sentence that begins with the path. gap is set instead if an entry differs.
	how string
	gap *compare.Gap
}

// A fileRule says what can be expected of the files of two runs.
type fileRule struct {
	// expectsBits is set if both have had the same peers and the same bits in all weights. Otherwise only tensors count,
	// since a number or a text may belong to one peer's part of a batch.
	expectsBits bool
	// tolerance and rounding are the arguments of compare.Unexplained.
	tolerance float64
	rounding  *compare.Comparison
}

// differences compares the files of got with those of want.
func (rs *results) differences(want, got *run, rule fileRule) (gaps []fileGap) {
	isRenumbered := map[string]bool{}
	for _, path := range slices.Sorted(maps.Keys(rs.stable)) {
		r := rs.stable[path]
		wanted := r.find(path, want.files)
		if wanted == nil {
			continue
		}
		gap := r.difference(path, wanted, r.find(path, got.files), got.peers, rule)

		// Each start may take the next free number for its folder. Files often name their folder, so texts do not count.
		looseRule := rule
		looseRule.expectsBits = false
		for other, found := range got.files {
			if !r.isDated && want.files[other] == nil && differInFolderNumbers(path, other) &&
				r.difference(path, wanted, found, got.peers, looseRule) == nil {
				isRenumbered[other] = true
				gap = nil
			}
		}
		if gap != nil {
			gaps = append(gaps, *gap)
		}
	}

	// A stopped program may save what it has, and two peers may each write their own.
	for _, path := range slices.Sorted(maps.Keys(got.files)) {
		isFromStop := slices.ContainsFunc(got.filesAtStops, func(atStop files) bool { return atStop[path] != nil })
		isNew := want.files[path] == nil && !isFromStop && !isRenumbered[path]
		if rs.hasStableNames && rule.expectsBits && got.peers == 1 && got.files[path].hasTensors && isNew {
			gaps = append(gaps, fileGap{path: path, how: "is written only in this run"})
		}
	}
	return gaps
}

// differInFolderNumbers reports whether two paths are equal apart from the numbers in their folders.
func differInFolderNumbers(a, b string) bool {
	return filepath.Base(a) == filepath.Base(b) &&
		numbers.ReplaceAllString(filepath.Dir(a), "") == numbers.ReplaceAllString(filepath.Dir(b), "")
}

// difference compares a file with its counterpart in a run with some peers. That may be nil, and so is the result if they agree.
func (r *result) difference(path string, wanted, found *file, peers int, rule fileRule) *fileGap {
	var gap *compare.Gap
	switch {
	case found == nil && (r.hasTensors || !numbers.MatchString(path) || peers == 1):
		return &fileGap{path: path, how: "is missing"}
	case found == nil: // its name may have a rank
	case wanted.hasTensors && !found.hasTensors:
		return &fileGap{path: path, how: "is damaged"}
	case wanted.hasTensors:
		gap = r.widestGap(wanted, found, rule)
	case rule.expectsBits && (peers == 1 || !r.isRewritten) && wanted.hash == r.hash && found.hash != r.hash:
		return &fileGap{path: path, how: "differs"}
	default:
		gap = r.widestJSONGap(wanted, found, rule)
	}

	if gap == nil {
		return nil
	}
	return &fileGap{path: path, gap: gap}
}

// widestGap returns the entry of a file that is furthest off, or nil.
func (r *result) widestGap(wanted, found *file, rule fileRule) (widest *compare.Gap) {
	followsPeers := map[string]bool{}
	for _, g := range compare.Snapshots(r.entries, wanted.entries) {
		followsPeers[g.Name] = true
	}

	for _, g := range compare.Unexplained(compare.Snapshots(wanted.entries, found.entries), rule.tolerance, rule.rounding) {
		// Bytes are the states of random generators, or pickles.
		isArray := g.Kind != compare.Scalar && g.Len() > 1 && (g.IsFloat() || g.Type == "I64" || g.Type == "I32")
		if r.varies[g.Name] || (!isArray && (!rule.expectsBits || followsPeers[g.Name])) {
			continue
		}
		if widest == nil || isMoreTelling(g, *widest) {
			widest = &g
		}
	}
	return widest
}

// jsonTolerance allows for numbers that are written with few digits.
const jsonTolerance = 0.01

// widestJSONGap is widestGap for the numbers that two JSON files both have.
func (r *result) widestJSONGap(wanted, found *file, rule fileRule) (widest *compare.Gap) {
	for _, g := range compare.Unexplained(compare.Snapshots(wanted.entries, found.entries), max(rule.tolerance, jsonTolerance), nil) {
		// The loss of a model that has converged is only rounding.
		const negligible = 1e-6
		if g.Want == nil || g.Got == nil || g.Size < negligible || (r.isRewritten && g.Len() == 1) {
			continue
		}
		if widest == nil || g.Size > widest.Size {
			widest = &g
		}
	}
	return widest
}

// isMoreTelling reports whether the report should name one gap rather than another.
func isMoreTelling(a, b compare.Gap) bool {
	if a.IsFloat() != b.IsFloat() {
		return a.IsFloat()
	}
	return a.Size > b.Size
}
