package weights

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// This file finds a model's statistics of batch norm in a file; see "Batch norm" in the documentation of the package.

// matchStatistics gives the statistics of a model the names that they have in a file, and marks those that Read skips.
// It returns the statistics of the file that the model need not have.
func (o options) matchStatistics(f *safetensors.File, all []placed) (optional []string, err error) {
	records, isRecorded := statisticsIn(f)
	for _, r := range records {
		if r.ScaleHash != "" {
			optional = append(optional, r.Name)
		}
	}

	for _, suffix := range []string{meanSuffix, varianceSuffix} {
		m := newMatching(f, statisticsOf(all, suffix))
		for _, r := range records {
			if r.Suffix == suffix {
				m.theirs = append(m.theirs, r)
			}
		}

		m.byName()
		if isRecorded {
			m.byScale()
		} else if err := m.byNumber(o.partly); err != nil {
			return nil, err
		}
		m.apply()
	}
	return optional, nil
}

// A matching pairs the means, or the variances, of a model with those of a file.
type matching struct {
	file   *safetensors.File
	ours   []layerStatistic
	theirs []statisticRecord

	pairs   map[*placed]statisticRecord
	isTaken map[string]bool // by the name in the file

	// isRequired is set for the layers of the weights that are read. The others are only in the same graph.
	isRequired map[*placed]bool
}

func newMatching(f *safetensors.File, ours []layerStatistic) *matching {
	m := &matching{file: f, ours: ours, pairs: map[*placed]statisticRecord{}, isTaken: map[string]bool{}, isRequired: map[*placed]bool{}}

	// A program that lists no scale at all may have fixed ones, so its layers cannot be recognised by them.
	listsScales := slices.ContainsFunc(ours, func(s layerStatistic) bool { return s.scale != nil })
	for _, s := range ours {
		switch {
		case s.hasFixedName:
			m.isRequired[s.placed] = true
		case s.scale != nil:
			m.isRequired[s.placed] = !s.scale.except && !s.scale.isAbsent && tensorsOf(f, s.scale.Name) != nil
		case !s.statistic.IsInLaterNetwork:
			m.isRequired[s.placed] = !listsScales || s.statistic.Scale == nil
		}
	}
	return m
}

func (m *matching) pair(s layerStatistic, r statisticRecord) {
	if _, isPaired := m.pairs[s.placed]; !isPaired && !m.isTaken[r.Name] {
		m.pairs[s.placed] = r
		m.isTaken[r.Name] = true
	}
}

// byName pairs the statistics that the program has named, and then those that have PyTorch's names: bn1.running_mean for
// the scale bn1.weight.
func (m *matching) byName() {
	for _, s := range m.ours {
		if s.hasFixedName {
			m.pair(s, statisticRecord{Name: s.Name})
		}
	}

	for _, s := range m.ours {
		layer, isWeight := strings.CutSuffix(s.scaleName(), ".weight")
		name := layer + s.statistic.suffix

		// A program may call its scales norm1.weight and so on, with other numbers than those of the statistics.
		isOurs := slices.ContainsFunc(m.theirs, func(r statisticRecord) bool { return r.Name == name })
		isFromPyTorch := tensorsOf(m.file, layer+".num_batches_tracked") != nil
		if isWeight && tensorsOf(m.file, name) != nil && (!isOurs || isFromPyTorch) {
			m.pair(s, statisticRecord{Name: name})
		}
	}
}

// byScale pairs the layers whose scales have one name, in their order if there are several. The rest are paired by their
// positions, if the graphs have equally many layers.
func (m *matching) byScale() {
	for _, s := range m.ours {
		for _, r := range m.theirs {
			if r.Scale != "" && r.Scale == s.scaleName() {
				m.pair(s, r)
			}
		}
	}

	if len(m.ours) == len(m.theirs) {
		m.inOrder(m.ours, m.theirs)
	}
}

func (m *matching) inOrder(ours []layerStatistic, theirs []statisticRecord) {
	for i := range min(len(ours), len(theirs)) {
		m.pair(ours[i], theirs[i])
	}
}

// byNumber pairs the layers with those of a file that has only numbers. If the file has more layers than are required,
// their widths must show which ones are meant.
func (m *matching) byNumber(isPartial bool) error {
	if len(m.ours) == len(m.theirs) {
		m.inOrder(m.ours, m.theirs)
		return nil
	}

	required := slices.DeleteFunc(slices.Clone(m.ours), func(s layerStatistic) bool {
		_, isPaired := m.pairs[s.placed]
		return isPaired || s.except || !m.isRequired[s.placed]
	})
	if len(required) == 0 {
		return nil
	}

	free := slices.DeleteFunc(slices.Clone(m.theirs), func(r statisticRecord) bool { return m.isTaken[r.Name] })
	var starts []int
	for start := 0; start+len(required) <= len(free); start++ {
		if slices.EqualFunc(required, free[start:][:len(required)], m.fits) {
			starts = append(starts, start)
		}
	}
	switch {
	case len(starts) == 0: // Read reports the tensors that are missing or have other shapes
		m.inOrder(required, free)
	case len(starts) == 1 || !isPartial: // without Partly, Read reports the others as unused
		m.inOrder(required, free[starts[0]:])
	default:
		return fmt.Errorf("%s has %d layers of batch norm and the model %d, so %q may be %q or %q in the file: name each running mean and variance with the option Names",
			m.file.Name(), len(m.theirs), len(m.ours), required[0].own.Name, free[starts[0]].Name, free[starts[1]].Name)
	}
	return nil
}

func (m *matching) fits(s layerStatistic, r statisticRecord) bool {
	t, ok := m.file.Tensor(r.Name)
	return ok && t.Len() == s.Len()
}

// apply changes the model's tensors according to the pairs.
func (m *matching) apply() {
	for _, s := range m.ours {
		r, isPaired := m.pairs[s.placed]
		if isPaired {
			s.Name = r.Name
		}
		s.isAbsent = !isPaired
		if m.isRequired[s.placed] {
			continue
		}

		// The file of one network must not undo what the file of another has loaded. But if the other weights are still
		// those that it was saved with, as a frozen base is, its statistics are the newer ones.
		if !isPaired || !m.fits(s, r) || (s.statistic.WasLoaded() && m.hadOtherScale(s, r)) {
			s.except = true
		}
	}
}

// hadOtherScale reports whether a statistic is known to have been saved when its layer's scale had other values.
func (m *matching) hadOtherScale(s layerStatistic, r statisticRecord) bool {
	if r.ScaleHash != "" {
		return r.ScaleHash != s.scaleHash()
	}

	t, ok := m.file.Tensor(s.scaleName())
	if !ok {
		return false
	}
	saved, err := readNumbers(m.file, t)
	return err == nil && hashOf(allreduce.Of(saved)) != s.scaleHash()
}

// missingStatistics returns the error for a file that has all weights but lacks statistics, and nil for any other.
func missingStatistics(f *safetensors.File, all []placed, found Found) error {
	lacksWeight := slices.ContainsFunc(all, func(p placed) bool { return p.statistic == nil && slices.Contains(found.Missing, p.own.Name) })
	if len(found.Missing) == 0 || lacksWeight {
		return nil
	}

	remedy := "Model files of version 0.7.0 or earlier may lack them: export the run's checkpoint with ringrun model -export"
	if len(found.Unused) > 0 {
		remedy = "If they are among " + quoteFirst(found.Unused) + ", use the option Names"
	}
	return fmt.Errorf("%s lacks running statistics of batch norm, without which the model evaluates wrongly: %s. %s. "+
		"Or read the file with the option Partly, and train before you evaluate, which estimates them anew", f.Name(), quoteFirst(found.Missing), remedy)
}
