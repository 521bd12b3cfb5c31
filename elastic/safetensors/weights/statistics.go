package weights

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"regexp"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// The running statistics of batch norm have no names in a graph, so they are numbered: norm0.running_mean,
// norm0.running_var, norm1.running_mean and so on. A graph with only one of two networks has other numbers than a graph with
// both. So Write records the name of each layer's scale, and Read matches the layers by it.

// Norm is for adapters: it describes a layer of batch norm in the graph of a model.
type Norm struct {
	// Scale is the weight by which the layer multiplies. It is nil if the scale is not a variable.
	Scale *Tensor

	// IsInLaterNetwork is set if the layer follows weights that are not the model's, and those follow the model's.
	IsInLaterNetwork bool

	// Loaded is called after Read has filled the statistics.
	Loaded func()

	// WasLoaded reports whether the layer already has statistics from a file.
	WasLoaded func() bool
}

const meanSuffix, varianceSuffix = ".running_mean", ".running_var"

// Statistics returns the running mean and variance of the layer, with the names for its number.
func (n *Norm) Statistics(number int, mean, variance Tensor) []Tensor {
	named := func(t Tensor, suffix string) Tensor {
		t.Name = fmt.Sprint("norm", number, suffix)
		t.statistic = &statistic{n, suffix}
		return t
	}
	return []Tensor{named(mean, meanSuffix), named(variance, varianceSuffix)}
}

// A statistic is the role of a tensor in a layer of batch norm.
type statistic struct {
	*Norm
	suffix string
}

// address identifies the memory of a tensor. It is nil for an empty one.
func (t Tensor) address() *byte {
	if b := t.memory.Bytes(); len(b) > 0 {
		return &b[0]
	}
	return nil
}

// withoutRepeats returns the positions of a model's tensors, without the statistics that it lists a second time. That
// happens if a program joins two lists of one graph, or adds the statistics under its own names, which take precedence.
// roles has the role of each statistic by its address.
func withoutRepeats(model []Tensor) (positions []int, roles map[*byte]*statistic) {
	isListed := make(map[*byte]bool)
	for _, t := range model {
		if t.statistic == nil {
			isListed[t.address()] = true
		}
	}

	roles = make(map[*byte]*statistic)
	for i, t := range model {
		if t.statistic != nil {
			if isListed[t.address()] {
				roles[t.address()] = t.statistic
				continue
			}
			isListed[t.address()] = true
		}
		positions = append(positions, i)
	}
	return positions, roles
}

// statisticsKey is the entry of a file's metadata that has a statisticRecord for each statistic, in JSON.
const statisticsKey = "ringrun.statistics"

// A statisticRecord describes a statistic in a file.
type statisticRecord struct {
	Name   string `json:"name"`
	Suffix string `json:"kind"`
	// Scale is the name of the layer's scale, or empty if that is unknown.
	Scale string `json:"scale,omitempty"`
	// ScaleHash is set if the file lacks the scale. The layer then belongs to weights that are saved elsewhere.
	ScaleHash string `json:"scale_hash,omitempty"`
}

// A layerStatistic is a statistic of a model, with what the model has of its layer.
type layerStatistic struct {
	*placed
	// scale is nil if the model does not list the layer's scale.
	scale *placed
}

// statisticsOf returns the means or the variances of a model.
func statisticsOf(all []placed, suffix string) (statistics []layerStatistic) {
	byAddress := make(map[*byte]*placed)
	for i, p := range all {
		byAddress[p.address()] = &all[i]
	}

	for i, p := range all {
		if p.statistic == nil || p.statistic.suffix != suffix {
			continue
		}
		s := layerStatistic{placed: &all[i]}
		if scale := p.statistic.Scale; scale != nil {
			s.scale = byAddress[scale.address()]
		}
		statistics = append(statistics, s)
	}
	return statistics
}

// scaleName returns the name that the scale has, or would have, in the file.
func (s layerStatistic) scaleName() string {
	switch {
	case s.scale != nil:
		return s.scale.Name
	case s.statistic.Scale != nil:
		return s.statistic.Scale.Name
	}
	return ""
}

// scaleHash returns a hash of the scale's values, or "" if there is no scale.
func (s layerStatistic) scaleHash() string {
	if s.statistic.Scale == nil {
		return ""
	}
	return hashOf(s.statistic.Scale.memory)
}

// hashOf returns a hash that is the same in float32 and float64.
func hashOf(values allreduce.Vector) string {
	h := fnv.New64a()
	h.Write(appendAs(nil, safetensors.F32, values))
	return fmt.Sprintf("%x", h.Sum64())
}

// noteStatistics sets the entry statisticsKey of o.notes.
func (o options) noteStatistics(all []placed) error {
	var records []statisticRecord
	for _, s := range slices.Concat(statisticsOf(all, meanSuffix), statisticsOf(all, varianceSuffix)) {
		if s.except {
			continue
		}
		r := statisticRecord{Name: s.Name, Suffix: s.statistic.suffix, Scale: s.scaleName()}
		if s.scale == nil || s.scale.except {
			r.ScaleHash = s.scaleHash()
		}
		records = append(records, r)
	}

	delete(o.notes, statisticsKey) // the program may have copied the metadata of another file
	if len(records) == 0 {
		return nil
	}
	text, err := json.Marshal(records)
	o.notes[statisticsKey] = string(text)
	return err
}

var numberedStatistic = regexp.MustCompile(`^norm\d+(\.running_(?:mean|var))$`)

// statisticsIn returns the statistics of a file in their order. An exported checkpoint has no records, and neither has a
// file of version 0.7.0 or earlier. Only the names are known then.
func statisticsIn(f *safetensors.File) (records []statisticRecord, isRecorded bool) {
	if json.Unmarshal([]byte(f.Metadata()[statisticsKey]), &records) == nil {
		// Another program may have removed or renamed tensors, and kept the metadata.
		return slices.DeleteFunc(records, func(r statisticRecord) bool { return tensorsOf(f, r.Name) == nil }), true
	}

	records = nil
	for _, t := range f.Tensors() {
		if match := numberedStatistic.FindStringSubmatch(t.Name); match != nil {
			records = append(records, statisticRecord{Name: t.Name, Suffix: match[1]})
		}
	}

	// Other writers sort the tensors by name, which puts norm10 before norm2.
	slices.SortStableFunc(records, func(a, b statisticRecord) int { return numberOf(a.Name) - numberOf(b.Name) })
	return records, false
}

// numberOf returns the number in a name that numberedStatistic matches.
func numberOf(name string) (n int) {
	_, _ = fmt.Sscanf(name, "norm%d", &n) // a number that overflows counts as 0
	return n
}
