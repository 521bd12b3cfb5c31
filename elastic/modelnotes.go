package elastic

// ModelNotes is for adapters: it passes the preprocessing of the training data from package data to the adapter that
// writes a model file. The notes are not sent to other peers, and are not part of a checkpoint.
type ModelNotes struct {
	// Preprocessing describes the training data, in the stored form of package weights. It is empty if unknown.
	Preprocessing string

	// IsWithheld is set if the data is private, or if the run has used sets with different preprocessing.
	IsWithheld bool

	// Loaded has the preprocessing of each model file that was read, by the hash of its parameters.
	Loaded map[string]string
}

// ModelNotesOf is for adapters: it returns the notes of a group. They are not safe for concurrent use.
func ModelNotesOf(g *Group) *ModelNotes { return &g.modelNotes }
