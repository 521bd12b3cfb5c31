// Package weights saves the weights of a model to a safetensors file, and loads them from such a file,
// including files that other frameworks have written.
//
// Describe each parameter with [Of], and then call [Write] or [Read]:
//
//	model := []weights.Tensor{weights.Of("w", w, 784, 10), weights.Of("b", b, 10)}
//	err := weights.Write("m.safetensors", model)
//	…
//	found, err := weights.Read("m.safetensors", model, weights.Partly())
//
// Both functions take options:
//
//   - [Names], [Transposed] and [Vectors] convert between the program's names and layout and PyTorch's.
//   - [Except] and [Partly] omit some weights, for example for fine-tuning.
//   - [In] makes the file smaller, with 16-bit floats, quantisation or pruning.
//   - [Note] adds metadata.
//
// To read a model that is split over several files, pass its directory or its index file.
//
// # Batch norm
//
// The Gorgonia bridge lists the running statistics of batch norm after the weights, as norm0.running_mean,
// norm0.running_var, norm1.running_mean and so on. Read refuses a file that lacks them, unless [Partly] or [Except] allows it.
// The numbers count the layers of a graph, so Read finds a layer in the file in the first of these ways that applies:
//
//   - by the option [Names];
//   - by PyTorch's names: if the scale is bn1.weight in the file, the mean is bn1.running_mean;
//   - by the name of its scale, which Write records;
//   - by the order of the layers, as in an exported checkpoint.
//
// If the weights are only a part of their graph, the statistics of the other layers are optional in the file and in the model.
//
// # Preprocessing
//
// A file can carry the columns, categories, fill values, scaling, pixel range and class names of its training data, so
// that a server can apply them. They are metadata, which other readers ignore. [Preprocessed] stores them, and
// [PreprocessingOf] returns them. The methods Encode, Apply and Restore of the result convert rows of text, raw numbers
// and outputs.
//
// Without that option, [Write] stores the preprocessing of the data that the program has opened with package data, if
// that is scaled. It cannot if the program has opened sets that differ in it, if the data is private, or if the model
// came from a file with a scaling and has changed since. It then marks the file, so that a server refuses it, and reports
// that on standard error.
//
// Anyone who gets the file can read the categories and statistics, and differential privacy does not cover them.
// With the scale data.Unit they reveal each column's minimum and maximum.
//
// # Smaller forms
//
// F16 and BF16 are types of the format. Quantised (I8) and pruned weights are stored as several
// tensors, named as in the library compressed-tensors. Only matrices, tensors with at least two
// dimensions larger than 1, are quantised or pruned; vectors stay floats. A tensor keeps its own type
// if F16 or I8 cannot represent its values: infinities, NaN, and in F16 magnitudes from 65520 on.
// For a weight "w" of shape s:
//
//	I8       "w"        I8 s; each element is to be multiplied by its scale:
//	         "w_scale"  F32 [rows, groups]: one for up to 256 elements of a row, where the first
//	                    dimension counts the rows, and the others are flattened
//	pruned   "w.compressed"   the elements that are kept, in order
//	         "w.bitmask"      U8, a bit for each element, lowest first: 1 if it is kept; each row of the
//	                          last dimension begins with a new byte
//	         "w.row_offsets"  I64, the index in compressed at which each such row begins
//	         "w.shape"        I64, s
//
// A suffix ".weight" is dropped from the last four names. To decode both forms with numpy:
//
//	w = q.reshape(len(q), -1) * np.repeat(scale, 256, axis=1)[:, :q[0].size]  # then .reshape(q.shape)
//
//	w = np.zeros(shape, np.float32)
//	w[np.unpackbits(bitmask, axis=-1, count=shape[-1], bitorder="little").reshape(shape) == 1] = compressed
//
// In files from other programs, Read also accepts I8 with one scale for the whole tensor, for each row,
// for each column, or for equal groups within a row. It rejects zero points and block-wise scales. If the
// shape of the scales is ambiguous, such as [n] for a matrix [n, n], Read refuses the file, unless the option
// [UsualScales] declares that they follow the rows.
package weights
