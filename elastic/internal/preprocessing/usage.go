package preprocessing

import "sync"

// MissingKey is the entry of a file's metadata that marks a model whose scaling the file lacks. Its value is the reason.
const MissingKey = "ringrun.preprocessing_missing"

// Process has what this process has done with preprocessing. A program passes nothing but weights from its data to its
// model file, and nothing but a forward function from that file to its server, so this is the only link between them.
var Process = new(Usage)

// A Usage records the data sets and model files of a program. It is safe for concurrent use.
type Usage struct {
	mu sync.Mutex

	// record describes the data set that was opened last.
	record string
	// isScaled is set once a data set has a scaling, and hasScaledModel once a model that needs one was loaded.
	isScaled, hasScaledModel bool
	// withheld is the reason why record must not be stored, or "".
	withheld string
	// decoded counts the preprocessings that the program has taken from files.
	decoded int
}

// NoteData records the preprocessing of a data set that the program has opened.
func (u *Usage) NoteData(p *Preprocessing) {
	record, err := p.encode(false)

	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.withheld != "":
	case err != nil:
		u.withheld = err.Error()
	case u.record != "" && u.record != record:
		u.withheld = "the program has opened data sets with different preprocessing"
	}
	u.record = record
	u.isScaled = u.isScaled || Scales(p)
}

// NoteModel records the metadata of a file from which the program has loaded a whole model.
func (u *Usage) NoteModel(metadata map[string]string) {
	p, _ := Of(metadata) // a damaged one is reported where it is used

	u.mu.Lock()
	defer u.mu.Unlock()
	u.hasScaledModel = u.hasScaledModel || Scales(p) || metadata[MissingKey] != ""
}

// NotePrivate keeps the statistics of all data sets out of the files that the program writes from now on.
func (u *Usage) NotePrivate() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.withheld = "the statistics of a named set, or of one with a privacy budget, may be private"
}

// NoteDecoded records that the program has taken the preprocessing from a file, which enables it to apply that.
func (u *Usage) NoteDecoded() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.decoded++
}

// Decoded returns the number of calls of NoteDecoded.
func (u *Usage) Decoded() int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.decoded
}

// Scaling returns the record for a model of this program, or else the reason why there is none. Both are empty if the
// program is not known to use scaled data. A server does not apply the record by default, since nothing shows that
// the model was trained on that data.
func (u *Usage) Scaling() (record, reason string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.isScaled && u.withheld == "":
		return u.record, ""
	case u.isScaled:
		return "", u.withheld
	case u.hasScaledModel:
		return "", "the program has loaded a model that needs scaling, and may have trained it on other data"
	}
	return "", ""
}

// MarkMissing adds MissingKey to the metadata of a model without preprocessing, if the program uses scaled data.
// It returns the metadata, which may be nil.
func (u *Usage) MarkMissing(metadata map[string]string, reason string) map[string]string {
	if record, withheld := u.Scaling(); metadata[Key] != "" || record+withheld == "" {
		return metadata
	}

	if metadata == nil {
		metadata = map[string]string{}
	}
	metadata[MissingKey] = reason
	return metadata
}
