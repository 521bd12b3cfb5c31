package weights

import "github.com/ringrun/ringrun/elastic/internal/preprocessing"

// PreprocessingKey is the entry of a file's metadata that holds its [Preprocessing].
const PreprocessingKey = preprocessing.Key

type (
	// Preprocessing describes how a raw sample becomes the input of a model, and what the outputs mean. See
	// [preprocessing.Preprocessing] for its fields and methods.
	Preprocessing = preprocessing.Preprocessing

	// A Column is a feature of a table.
	Column = preprocessing.Column

	// A Scaling maps x to (x - Shift) / Divisor.
	Scaling = preprocessing.Scaling

	// A PixelRange maps raw pixels linearly to the range 0 to 1.
	PixelRange = preprocessing.PixelRange
)

// PreprocessingOf returns the preprocessing in the metadata of a file, such as Found.Metadata, or nil if there is none.
func PreprocessingOf(metadata map[string]string) (*Preprocessing, error) {
	preprocessing.Process.NoteDecoded()
	return preprocessing.Of(metadata)
}
