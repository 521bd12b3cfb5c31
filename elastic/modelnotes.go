package elastic

// ModelNotes is for adapters: it passes the preprocessing of the training data from package data to the adapter that
// writes a model file. The notes are not sent to other peers, and are not part of a checkpoint.
type ModelNotes struct {
	// Preprocessing describes the training data, in the stored form of package weights. It is empty if unknown.
	Preprocessing string

	// Withheld, if not empty, is the reason why a model file must not get a preprocessing by default.
	Withheld string

	// Loaded has the preprocessing of each model file that was read, by the hash of its parameters.
	Loaded map[string]string

	// Warned is set once the user has been warned that a model file lacks its preprocessing.
	Warned bool
}

// ModelNotesOf is for adapters: it returns the notes of a group. They are not safe for concurrent use.
func ModelNotesOf(g *Group) *ModelNotes { return &g.modelNotes }
